// Package retained is the index of retained MQTT messages: the last one of each topic. [Index] is
// the main type.
//
// Many devices set the retain flag on all their readings. To spare flash, a retained message is not
// written a second time when it is published. It is a record like any other, and the index has two
// parts:
//
//	log of a partition:  ─────────┬───────────────▶
//	                       table  │  recent
//	                              └ position
//
// The table has the last retained message of each topic up to a position in each partition. It is a
// table of the site, so all gateways have it on flash. Recent has the messages after the position,
// in memory. A gateway reads them from the log when its first subscriber comes, and follows the log
// while it has subscribers.
//
// The leader of a partition updates the table at intervals ([Index.Run]): after updateBytes were
// written to flash, or after updateInterval. It writes only the last message of each topic, and
// only if it differs from the one in the table. So a topic costs at most one write in an interval,
// and an unchanged topic costs none.
//
// If retention is about to delete records that the table does not cover yet, their messages are copied to memory and to files
// first: see [Index.Rescue], and gap.go for a new leader that lacks them. Messages that a full disk rejects have no records.
// Their gateway writes them to the table itself: see [Index.Keep].
//
// # Order
//
// Of two messages of one topic in one partition, the one with the higher offset is newer. Streams
// with partitioner = "gateway" may have them in two partitions. Then the one with the later time is
// newer. A command from upstream is in another stream too, but its [message.Barrier] gives the order
// without a clock.
//
// A leader may lose its connection to the site while it updates the table, and another gateway
// leads. If the old updates arrive late, they replace newer messages. But each update begins with
// the position from which the leader has read, and ends with the new one. So a late update also
// sets the position back, and the new leader reads all later records again.
//
// A gateway on its own that joins a site carries its messages there: [Index.Export] and [Index.Import]. They count as
// older than all records of the site, whatever the clocks say.
//
// # Limits
//
// When the table ([TableBytesMax]) or recent is full, the holder with the most gives way: see package share. For that, the
// record of a retained message has its holder in a header. Of a large message the table then keeps only the place of the
// record, and the message ends when retention deletes the record. A small one is not retained. Such messages are counted,
// and [Index.Problem] names the topic.
package retained
