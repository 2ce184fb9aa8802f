// Package drain sends a partition's records to the upstream. Every record below the high watermark is
// delivered exactly once, in order per partition.
//
// A [Drainer] sends records in flows. Each flow has a producer ID and numbers its records starting from a
// base offset. The upstream uses the ID and the sequence number to deduplicate records that are resent. Both
// the ID and the base offset are stored in the flow's [Cursor]. Each [ProducerSession] of a log has its own flow.
//
// # State machine
//
// A flow runs one attempt after another. An attempt opens a [Sender], looks up the flow's position, and sends
// batches until one fails. The failure's [ErrorKind] determines how the next attempt starts. The states,
// transitions and failure handling are all in statemachine.go, which is meant to be read top to bottom. Start
// there.
//
// # Lookups
//
// Each attempt starts by finding out which records the upstream already has. A record is present, absent or
// unknown. The cursor advances only past present records, and unknown ones are reported as possible
// duplicates before they are resent. See lookup.go for how the evidence is weighed, scan.go for how the
// upstream log is searched, and locate.go for what a flow does with the result.
//
// # Outgoing batches
//
// The batches that are sent need not match the batches that are stored. Small stored batches in the backlog
// are merged into one outgoing batch (see merge.go). Package rebatch
// builds the merged batches, and rewrites any batch that the upstream or the configuration requires in a
// different form. An outgoing batch may contain only part of a stored batch, so a cursor can point into the
// middle of one. A record's sequence number does not depend on how it is batched. Batches are sent only while
// the rate limiter is open (see package pace).
//
// # Flows
//
// A partition has one live flow, which sends new records, and may have several ranges. A range is a flow with
// an end offset. It covers the remainder of a previous producer session or, with [OrderLiveFirst], the
// backlog from an outage. Each flow has its own [Cursor] and runs its own attempts. All of a partition's
// cursors are stored together in one checkpoint.
//
// Some records can't be sent, because retention deleted them, the disk lost them, the upstream rejects them,
// or an operator skipped them. The flow continues after such a gap under a new producer ID, which is made
// durable before the first batch is sent. Every gap is counted and logged.
//
// # Goroutines
//
// [Drainer.Run] starts one goroutine per partition and one for the sink. With OrderLiveFirst, each partition
// has a second goroutine for its ranges. A flow's goroutine owns the flow's cursor and current attempt. The
// partition's lock guards the checkpoint and the status. The sink reports results through a buffered channel
// that never fills up.
//
// A single memory budget bounds the read buffers of all partitions. Live flows are served before ranges, and
// requests of the same kind are served first come, first served. Partitions therefore take turns, and memory
// use does not grow with the backlog.
//
// DESIGN.md explains the design decisions and their trade-offs.
package drain
