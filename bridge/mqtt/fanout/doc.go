// Package fanout delivers the committed records of all partitions to MQTT subscribers.
//
// Each session has a [Reader], with a position in every partition that its subscriptions may match.
// There is no queue that can overflow. A subscriber without room refuses a message, and gets it
// later from the log. So a burst of messages never disconnects a subscriber, and a client that was
// away gets all messages that retention has kept, except for those at QoS 0 ([Config.QueueQoS0]).
//
//	               ┌▶ live tail ────────▶ subscribers that keep up
//	log of a       │
//	partition ─────┤
//	               └▶ catch-up tails ───▶ subscribers that are behind, or come back
//
// A tail reads a partition from one offset on. For each record it finds the matching subscriptions
// in one tree, and offers the message to its members that have one of them. The live tail runs while the
// partition has readers. A reader that is behind the live tail waits for a catch-up tail. When the
// catch-up tail has reached the live tail, its members join the live tail.
//
// Readers with almost the same position share a catch-up tail, since thousands of sessions come
// back after a power cut. Few catch-up tails run at a time, since each has a buffer. If other
// readers wait, a catch-up tail ends after some reads, and its members wait for the next one.
//
// Imported and replayed records are offered to no subscriber: see [message.IsCopy].
//
// While a log can't be read, its subscribers wait. Records that are deleted or lost for good are
// skipped and counted. After an unclean election, new records may have offsets that subscribers
// have already passed. These subscribers miss the records, and they are not counted.
//
// # QoS 0
//
// Subscribers at the publisher's gateway get a QoS 0 message before it is committed: see
// [Fanout.PublishEarly]. When the live tail reads its record, it skips these subscribers. A reader
// that falls behind has a list of the messages that it got early, and skips their records. After it
// has caught up, it gets messages early again as soon as the live tail has read all older ones.
//
// # A full disk
//
// A message that could not be stored goes through the live tail too, at the offset that it would have
// had: see [Fanout.PublishUnstored]. Only the members of that tail get it, so no subscriber sees it
// ahead of an older record.
//
// # Shared subscriptions
//
// A [Share] is a subscriber with readers of its own, one for each partition that this gateway
// serves. It delivers each message to one of the members that are connected here. The gateways
// agree in the table [Site] on the partitions that each of them serves, and continue from each
// other's positions. Members that may receive only some of the topics can't make the others miss messages:
// see sharerights.go.
//
// # Locks
//
// Fanout.mu guards the tree and all positions. Tails hold it for reading while they deliver one
// record, so they run in parallel. A Subscriber may take its own lock in Deliver and Flush, and
// must not hold it when it calls a method of Reader, except Resume.
package fanout
