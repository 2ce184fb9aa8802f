// Package drain sends a partition's records to the centre: all records below the high watermark, exactly
// once and in order.
//
// A [Drainer] sends records in flows. Each flow has a producer id, and numbers its records from a base
// offset. The centre uses both to recognise records that are sent again. They are stored in the flow's
// [Cursor]. Each [Session] of a log has its own flow.
//
// # State machine
//
// A flow runs one attempt after another. An attempt opens a [Sender], looks up the flow's position, and sends batches
// until one fails. The [ErrorKind] of the failure decides how the next attempt begins. The states, the transitions and the
// failure handling are all in statemachine.go, which reads top to bottom. Start there.
//
// # Lookups
//
// Each attempt begins by finding out which records upstream has. A record is present, absent or unknown. The cursor
// passes only present records, and unknown ones are reported before they are sent again. Read lookup.go for the
// evidence, scan.go for the search in upstream's log, and locate.go for what a flow does with the result.
//
// # Pieces
//
// A piece is a batch as it is sent. Small stored batches that are waiting are merged into one piece, and
// large ones are sent unchanged: see merge.go. Package shape builds the merged pieces, and those that
// upstream or the configuration needs in another form. A piece may have only some records of a stored
// batch, so a cursor's position may lie inside of a stored batch. The sequence number of a record does not
// depend on the piece. A piece is sent when the limiter is open (see package pace).
//
// # Flows
//
// A partition has one live flow, which sends new records. Ranges are flows with an end: the rest of a
// former tenure, or under [OrderLiveFirst] the backlog of an outage. Each flow has its own [Cursor] and its
// own attempts. The cursors of a partition are stored as one record.
//
// Some records can't be sent: retention has deleted them, flash has lost them, the centre refuses them, or
// an operator skips them. The flow goes on behind such a gap under another producer id, which is durable
// before the first batch is sent. Each gap is counted and logged.
//
// # Goroutines
//
// Run starts one goroutine for each partition, and one for the sink. Under OrderLiveFirst each partition
// has a second one for its ranges. A flow's goroutine owns its cursor and its attempt. The partition's
// lock guards the stored record and the status. The sink reports results through a buffered channel that
// is never full.
//
// One budget bounds the read buffers of all partitions. Live flows get memory first, then ranges, each in
// the order of their requests. So partitions take turns, and a backlog does not need more memory.
//
// DESIGN.md explains the decisions and their costs.
package drain
