// Package replay resends the stored records of a [Selection] upstream. Start with [New]. A [BacklogSearch] finds
// the same records in a backlog.
//
// A replay is a second [drain.Drainer] that runs alongside the live one and shares its sink and limiter. It
// therefore has the drain's batching, retries and sequence numbers, and Kafka stores each record exactly once
// per replay. It has its own producer IDs and keeps its cursors in memory. Because it writes nothing to disk,
// it works when the disk is full and is invisible to subscribers and to the live drain's cursor. For the same
// reason, it does not survive its process and does not hold back retention.
//
// Timestamps don't necessarily increase with offsets, so the records in a time range may be anywhere in a
// log. A drainer needs contiguous offsets, because it derives sequence numbers from them. It is therefore
// given a view of each log, which renumbers the selected records from 0 and adds record.HeaderReplayed as it
// reads them:
//
//	log    … 40  41  42  43  44  45  46  47 │ 48  49  backlog: left to the live drain
//	in range      ●   ●       ●   ●       ● │  ●
//	view          0   1       2   3       4
//
// The log is read twice. The first pass counts the records and builds a small index, and the second sends
// them.
package replay
