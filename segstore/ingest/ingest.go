// Package ingest collects records into batches and batches into commits. It is like Kafka's record
// accumulator, but sits in front of a journal instead of a network.
//
// Records buffered for the same partition become one batch, which is compressed if that saves a page. The
// batches of all partitions in a lane become one commit, with one write and one flush. A commit starts when
// its first record has waited for its stream's commit window and the previous commit has finished, or as soon
// as CommitBytes have accumulated. On a disk that wears, records that nobody waits for may delay it by up to a
// second; see sharing.go. All gateways of a site share that commit; see sitecommit.go.
//
// A [Journal] delivers the batches to their partition leaders. It responds to each batch separately, so that
// a slow leader does not delay the others.
//
//	Append ──▶ open batches ──▶ sealer: build ──▶ Journal ──▶ completer: Complete …, Flush
//
// Every Append that returns nil results in exactly one call to Complete, after the record is on disk. Only
// records in streams with acks = 0 complete earlier, and not even those if the Journal is local.
package ingest

import "errors"

// Completion receives the results of the records passed to Append. An Accumulator calls it from one goroutine
// per lane. Neither method may block, since that would stall all of the gateway's devices.
type Completion interface {
	// Complete reports the result for one record, identified by the seq passed to Append. If err is nil, the
	// record has been acknowledged according to its stream's acks setting. offset is -1 if unknown. Complete
	// returns true to request a call to Flush at the end of this commit; doing so once per commit is enough.
	Complete(seq uint64, offset int64, err error) (flush bool)

	// Flush is called once after the last Complete of a commit, so that all of the commit's acknowledgments
	// can be sent in one write.
	Flush()
}

// Reasons why a record was not accepted or did not become durable.
var (
	// ErrFull means that the disk is full and the stream is configured to reject records in that case.
	ErrFull = errors.New("the disk is full")
	// ErrTooLarge means that a record does not fit in a batch.
	ErrTooLarge = errors.New("the record is too large")
	// ErrUnavailable means that nothing can be made durable right now, because the journal has failed after a
	// write error or the gateway is stopping.
	ErrUnavailable = errors.New("the journal is not accepting records right now")
	// ErrUnknownPartition means that no such stream or partition exists.
	ErrUnknownPartition = errors.New("unknown stream or partition")
)
