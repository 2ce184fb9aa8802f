// Package forward sends the batches of this gateway's devices to the leaders of their
// partitions, once and in order. While a leader does not answer, it stores the batches on
// this gateway's flash.
//
//	ingest ─▶ Submit ─▶ fresh ─▶ window ─▶ leader       from memory
//	                      │        │         ▲
//	                 no answer for ParkAfter │
//	                      ▼        ▼         │
//	                   parked log (flash) ───┘          read back
//
// Each partition has a [Queue], a state machine without I/O. The simulator (cross/sim)
// runs the same code. [Forwarder] connects the queues with the leaders, the store and the
// clock.
//
// At most InFlightMax batches of a partition are in flight. The others wait in memory.
// After an error, one batch at a time is sent, after a backoff or when the site's metadata
// has changed.
//
// # Parking
//
// If a stream promises one replica only (min_insync 1, or acks 0 or 1), a batch without an
// answer for ParkAfter is appended to the parked log on this gateway's flash, and
// confirmed. New batches are parked too, until the leader answers. Then the parked batches
// are handed over: sent to the leader in order. New ones wait in memory meanwhile.
// If several gateways have parked batches, one that was down goes first: see inherited.go.
//
// If a stream promises more replicas, parking would confirm nothing. Its batches wait in
// memory. Above ingest's limits devices are refused. When the process ends, the devices
// have no confirmation, and publish again.
//
// Batches that can't be parked, because flash is full or latched, are refused after
// RefuseAfter. The leader may still have them.
//
// # Once
//
// Each batch has a producer id and a sequence number, and keeps them when it is sent again,
// from memory or from flash. A leader takes each sequence number once, and in order. So a
// batch can be sent again when it is not known whether the leader has it.
//
// The numbers have to change if a leader refuses a batch for good, or does not know the
// producer. That is safe only if no attempt is in flight, and if the leader certainly has
// none of the batches. This is certain if the leader refused a batch after it had answered
// all earlier ones. Parked batches have their old numbers on flash. The new ones ([Remap]) are
// made durable before they are used, since the next process may have to send them again.
//
// The position in the parked log becomes durable with a later commit. So after a restart
// some batches are handed over twice, and the leader recognises them.
//
// # Withdrawn records
//
// A device that gets no confirmation repeats its message, perhaps at another gateway. So before each attempt, the sender
// of a record may withdraw it: see ingest.Withdrawer. The other records of its batch are sent. Parked records are
// confirmed, and never withdrawn.
//
// # Limits
//
// docs/guarantees.md has the cases in which records are stored twice or out of order: parked-order,
// device-resends and leader-forgot-producer. The last one includes a request that reaches a
// leader after this gateway has given the batch new numbers.
//
//   - A parked batch that a leader refuses for good (its stream was deleted, its flash is
//     full) is kept and sent again. Confirmed records are never dropped.
//   - At most ReadersMax partitions hand over at a time. Each has ReadBytesMax or one batch
//     in memory.
package forward
