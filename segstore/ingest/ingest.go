// Package ingest collects records into batches, and batches into commits. It is
// Kafka's record accumulator, in front of a journal instead of a network.
//
// Records that wait for the same partition become one batch, which is compressed
// here if that saves a page. The batches of all partitions of a lane become one commit, with one
// write and one flush. A commit starts when its first record has waited for its
// stream's commit window and the previous commit has ended, or when CommitBytes
// are waiting.
//
// A [Journal] takes the batches to the leaders of their partitions. It answers each
// batch separately, so that a slow leader does not delay the others.
//
//	Append ──▶ open batches ──▶ sealer: build ──▶ Journal ──▶ answers: Complete …, Flush
//
// Every Append that returned nil is answered by exactly one Complete, after the
// record is on flash. Only records of streams with acks = 0 are
// answered earlier, unless they are [Imported] or the Journal is local.
package ingest

import "errors"

// Completion receives the results of the records that were given to Append. An Accumulator calls it
// from one goroutine per lane. Neither method may block, since all devices of the gateway would
// wait.
type Completion interface {
	// Complete reports the result of one record, identified by the seq that was given to Append.
	// If err is nil, the record is confirmed with the acks of its stream. offset is -1 if it is not
	// known. Complete returns true if Flush should be called at the end of this commit (true once
	// per commit is enough).
	Complete(seq uint64, offset int64, err error) (flush bool)

	// Flush is called once after the last Complete of a commit, so that all confirmations of one
	// commit can be sent in one write.
	Flush()
}

// Reasons why a record was not taken, or did not become durable.
var (
	// ErrFull says that flash is full, and that the stream is configured to refuse records then.
	ErrFull = errors.New("flash is full")
	// ErrTooLarge says that a record fits no batch.
	ErrTooLarge = errors.New("the record is too large")
	// ErrUnavailable says that nothing can be made durable now: the journal
	// is latched after a failed write, or the gateway is stopping.
	ErrUnavailable = errors.New("the journal takes no records now")
	// ErrUnknownPartition says that no such stream or partition exists.
	ErrUnknownPartition = errors.New("unknown stream or partition")
)
