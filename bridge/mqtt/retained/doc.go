// Package retained maintains the index of retained MQTT messages, which holds the latest one for each topic.
// [Index] is the main type.
//
// Many devices set the retain flag on every reading. To limit flash wear, a retained message is not written a
// second time when it is published. It is stored as an ordinary record, and the index consists of two parts:
//
//	log of a partition:  ─────────┬───────────────▶
//	                       table  │  recent
//	                              └ position
//
// The table holds the last retained message of each topic, up to a position in each partition. It is
// replicated across the site, so every gateway has it on disk. The recent set holds the messages after that
// position, in memory. A gateway reads them from the log when its first subscriber arrives, and keeps
// following the log as long as it has subscribers.
//
// Each partition's leader updates the table periodically ([Index.Run]), whenever updateBytes have been
// written to disk or updateInterval has passed. It writes only the last message of each topic, and only if it
// differs from the one in the table. A topic therefore costs at most one write per interval, and none if it
// has not changed.
//
// If retention is about to delete records that the table does not cover yet, their messages are first copied
// to memory and to files; see [Index.Rescue], and gap.go for the case of a leader that lacks them.
// Messages that are rejected because the disk is full have no records, so their gateway writes them to the
// table itself; see [Index.RetainUnstored].
//
// # Ordering
//
// If two messages on a topic are in the same partition, the one with the higher offset is newer. If their key
// is not the topic, or their route has changed, they may be in different partitions, and then the one with the later
// timestamp is newer. A command from the upstream is in a different stream altogether, but its [record.Barrier]
// establishes the order without relying on a clock.
//
// A leader may lose contact with the site in the middle of a table update, and another gateway may take over.
// If the old updates arrive late, they overwrite newer messages. To recover from this, each update starts
// with the position from which the leader read and ends with the new position. A late update therefore also
// moves the position back, and the new leader rereads all later records.
//
// A standalone gateway that joins a site migrates its messages with [Index.Export] and [Index.Import]. They
// are treated as older than all of the site's records, regardless of timestamps.
//
// # Limits
//
// When the table ([MaxTableBytes]) or the recent set is full, messages of the principal that uses the most
// space are evicted; see package quota. For this purpose, the record of a retained message names its
// principal in a header. When a large message is evicted, the table keeps only the location of its record, so
// the message lasts until retention deletes the record. A small message is no longer retained at all. Such
// messages are counted, and [Index.Problem] names the topic.
package retained
