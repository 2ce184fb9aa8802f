// Package fanout delivers the committed records of all partitions to MQTT subscribers.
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
// # QoS 0
//
// Subscribers on the publisher's gateway receive a QoS 0 message early, before it is committed; see
// [Fanout.PublishEarly]. The live tail skips these subscribers when it reads the message's record. A reader
// that falls behind keeps a list of the messages that it received early, and skips their records. After it
// catches up, early delivery resumes as soon as the live tail has read all older messages.
//
// A new subscriber waits in the same way, but only for maxHold, because the partition may have no leader. It
// doesn't receive the early messages from before it subscribed or reconnected. A retained one comes from
// the log, unless a newer message has overtaken it.
//
// A record that an outage has delayed is not delivered at QoS 0, unless it is retained; see
// [logreader.Batch.IsLate]. That is decided before any subscriber reads the record, so one that is merely slow
// misses nothing.
//
// # Full disk
//
// A message that could not be stored also passes through the live tail, at the offset that it would have had;
// see [Fanout.PublishUnstored]. Only members of the live tail receive it, so no subscriber sees it ahead of
// an older record.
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
