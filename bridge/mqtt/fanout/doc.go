// Package fanout delivers messages to MQTT subscribers: from the logs of all partitions, and live, ahead of their commit.
//
// Each session has a [Reader], which tracks a position in every partition that its subscriptions may match.
// There is no queue that can overflow: a subscriber that cannot accept a message rejects it, and later
// receives it from the log. As a result, a burst of messages never disconnects a subscriber, and a client
// that was offline receives every message that is still within retention, except those at QoS 0 (see
// [Config.QueueQoS0]).
//
//	               ┌▶ live tail ────────▶ subscribers that keep up
//	log of a       │
//	partition ─────┤
//	               └▶ catch-up tails ───▶ subscribers that are behind or reconnecting
//
// A tail reads a partition sequentially from some offset. It looks up the matching subscriptions for each
// record in a single topic tree, and offers the message to those of its members that own one. The live tail
// runs as long as the partition has readers. A reader that is behind the live tail waits for a catch-up tail.
// Once the catch-up tail reaches the live tail, its members move to the live tail.
//
// Readers at nearly the same position share a catch-up tail, because thousands of sessions reconnect after a
// power failure. Only a few catch-up tails run concurrently, because each needs a buffer. If other readers
// are waiting, a catch-up tail stops after a number of reads, and its members queue for the next one.
//
// Replayed records are never offered to subscribers; see [record.IsCopy].
//
// While a log is unavailable, its subscribers wait. Records that have been deleted or permanently lost are
// skipped and counted. After an unclean leader election, new records may reuse offsets that subscribers have
// already passed. Those subscribers miss the records, and the loss is not counted.
//
// # Route changes
//
// A route change moves a topic to a partition that may still hold messages from an earlier route. Clocks can't
// tell whether those predate a subscription, and another gateway may apply the change before this one has heard
// of it. So the caller lets every subscription read all partitions ([Config.Routable]), not only those that the
// routes select ([Config.Routed]). A partition in which it has no position is then newer than it is, and is read
// from its start; see [Fanout.Extend]. The cost is that the tails read past the records of unrelated streams.
//
// There is no order between partitions. Publishers keep a moving topic in order with [Fanout.AwaitDelivered].
//
// # Live messages
//
// Package relay passes QoS 0 and 1 messages to [Fanout.Receive] as their records are queued, on any gateway. A partition's
// live tail offers them at once to its members, and skips these when it reads the records:
//
//	Receive ─▶ mailbox.go ─▶ feed.go ──────────▶ offers.go ─────▶ subscribers
//	                         in each publisher's    │
//	                         order                  ▼
//	log ─────────────────────────────────────▶ resolve.go ─▶ the subscribers that lack the message
//
// A checksum relates a message to its record; see [record.Sum]. Nothing depends on how long a commit takes. The publisher's
// gateway says which record a message must follow, and when records have their results. Whatever is in doubt comes from
// the log: a message that is dropped, held up or overtaken by its record, and the later ones until that record is read.
//
// A subscriber receives each message once, and in order per publisher. The exceptions take a failure, or two publishers on one topic:
//
//   - A partition that commits nothing for stallTime lets QoS 0 messages overtake what they wait for. An overtaken
//     QoS 0 message on the same topic is dropped.
//   - A retained message is repeated if that makes a subscriber's last message the retained one; see lastvalue.go.
//   - A resend is delivered again if its first try was stored too, or if its topic has moved on; see resolve.go.
//
// A message that has no record, for example because the disk is full, reaches only the subscribers that are caught up.
//
// A record that an outage has delayed is not delivered at QoS 0, unless it is retained; see
// [logreader.Batch.IsLate]. That is decided before any subscriber reads the record, so one that is merely slow
// misses nothing.
//
// # Shared subscriptions
//
// A [Share] is a subscriber with its own readers, one for each partition that this gateway serves. It
// delivers each message to one of the locally connected members. The gateways use the [Site] table to agree
// on who serves which partition, and to resume from each other's positions. A member that is allowed to
// receive only some of the topics cannot cause the others to miss messages; see shareacl.go.
//
// # Locking
//
// Fanout.mu guards the tree and all positions. Tails hold the read lock while they deliver a record, so they
// can run in parallel. A Subscriber may acquire its own lock in Deliver and Flush, and must not hold that
// lock when it calls any Reader method other than Resume.
package fanout
