// Package kafkasink drains records to a Kafka cluster in one of two modes:
//
//	sequence       the broker's idempotence check stores each record exactly once
//	at_least_once  a record may be stored twice, and carries an ID that consumers can deduplicate by
//
// Start with [Sink]: Open returns a sender for a partition, and Run maintains the uplink. [ModeAuto] picks
// sequence or at_least_once based on the requests that the brokers support. DESIGN.md compares the modes, and
// bridge/drain/RESPONSES.md lists the effect of each Kafka error code.
//
// # Sequence mode
//
// Each flow of a partition has its own upstream producer ID, and a record's sequence number is derived from
// its offset. Every gateway therefore sends a given record with the same numbers, and the broker stores it
// only once (KIP-98).
//
//	senders (one per partition and flow)   broker senders (one per broker and flow)
//	┌ sensors/0 ┐  Send: header rewritten   ┌ queue, order of Send ┐   one connection,
//	│ pid 17    │──────────────────────────▶│ one batch of each    │──▶ up to 16 requests
//	├ sensors/1 ┤                           │ partition in a       │    in flight, as many
//	│ pid 18    │──────────────────────────▶│ request, ≤ 1 MB      │    bytes as a window
//	└───────────┘                           └──────────────────────┘    allows
//
// Live and backfill flows use separate connections, so that new records don't queue behind a backlog. A
// window limits the bytes in flight, so that responses arrive in time on a slow uplink; see window.
//
// [Sink.Run] requests metadata after a failure, and when the cached
// metadata is older than [MetadataMaxAge]. The uplink is up if that request gets a response. Senders are only
// opened while the uplink is up, so a dead uplink costs one attempt per backoff period, regardless of the
// number of partitions.
//
//	connecting ──response──▶ up ──failure, or no response to a probe──▶ connecting
//	connecting ──no response──▶ down ──backoff or RetryNow──▶ connecting
//
// The drain looks up its position through the sink's [drain.Reader], which uses DescribeProducers,
// ListOffsets and Fetch. The lookup needs the READ permission on the topic; sending needs WRITE. Records so
// old that the broker may have forgotten their producer are sent under a lease; see package lease.
//
// # At-least-once mode
//
// Batches have no producer ID, and the drain resumes from its cursor. Every record gets a cistern.id header;
// see drain.Traits. To preserve ordering, a request is completed only after the previous one has been
// acknowledged; see brokerSender.awaitTurn.
//
// # Topic limits
//
// A topic limits the size of batches and the age of records. It may also replace their timestamps, and may
// not support every codec. The sink learns these limits from the topic's config and from rejections; see
// topicLimits. Senders report them to the drain in their Traits, and [Sink.Check] shows them before the first
// record is sent.
package kafkasink
