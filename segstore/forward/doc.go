// Package forward delivers the batches produced by this gateway's devices to their partition leaders, exactly
// once and in order per partition. While a leader is unresponsive, it parks the batches on the local disk
// (hinted handoff).
//
//	ingest ─▶ Submit ─▶ fresh ─▶ window ─▶ leader       from memory
//	                      │        │         ▲
//	               no response for ParkAfter │
//	                      ▼        ▼         │
//	                   parked log (disk) ────┘          read back
//
// Each partition has a [Queue], a state machine that does no I/O, so the simulator (cross/sim) can run the
// same code. [Forwarder] connects the queues to the leaders, the store and the clock.
//
// At most MaxInFlight batches per partition are in flight, and the rest wait in memory. After an error,
// batches are sent one at a time, starting after a backoff or as soon as the site's metadata changes.
//
// # Parking
//
// If a stream only guarantees one replica (min_insync 1, or acks 0 or 1), a batch that gets no response
// within ParkAfter is appended to the parked log on the local disk and acknowledged. New batches are parked
// too until the leader responds. The parked batches are then handed over, that is, sent to the leader in
// order, while new ones wait in memory. If several gateways have parked batches, one that was down goes
// first; see inherited.go.
//
// If a stream guarantees more replicas, a parked batch could not be acknowledged, so its batches wait in
// memory instead. Once the limits in package ingest are reached, further messages are rejected. If the
// process exits, the devices have not received an acknowledgment and will publish again.
//
// Batches that cannot be parked because the disk is full or has failed are rejected after RejectAfter. The
// leader may have them nonetheless.
//
// # Exactly-once delivery
//
// As with Kafka's idempotent producer (KIP-98), each batch carries a producer ID and a sequence number, and
// keeps them when it is resent from memory or from disk. A leader accepts each sequence number only once, and
// only in order. It is therefore safe to resend a batch without knowing whether the leader has it.
//
// Batches have to be renumbered if a leader permanently rejects one or does not know the producer. This is
// safe only if no attempt is in flight and the leader definitely has none of the batches, which is the case
// if it rejected a batch after responding to all earlier ones. Parked batches keep their old numbers on disk.
// The new numbers (a [Remap]) are made durable before they are used, because the next process may have to
// resend the batches.
//
// The position in the parked log only becomes durable with a later commit. After a restart, some batches are
// therefore handed over twice, and the leader deduplicates them.
//
// # Withdrawn records
//
// A device that gets no acknowledgment resends its message, possibly to another gateway. Before each attempt,
// the sender of a record may therefore withdraw it (see [ingest.Withdrawer]), and only the rest of the batch
// is sent. Parked records have already been acknowledged and are never withdrawn.
//
// # Limitations
//
// docs/guarantees.md lists the cases in which records are stored twice or out of order: parked-order,
// device-resends and leader-forgot-producer. The last includes a request that reaches a leader after this
// gateway has renumbered the batch.
//
//   - A parked batch that a leader permanently rejects (because its stream was deleted or the leader's disk
//     is full) is kept and resent. Acknowledged records are never dropped.
//   - At most MaxReaders partitions hand over at a time. Each holds up to MaxReadBytes, or one batch, in
//     memory.
package forward
