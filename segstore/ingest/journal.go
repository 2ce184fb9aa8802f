package ingest

import (
	"time"

	"cistern/gossip/metadata"
)

// Journal delivers finished batches to their partition leaders. It is implemented by forward.Journal. None
// of its methods may block.
type Journal interface {
	// IsLocal reports whether all leaders are permanently on this gateway. If so, no batch is ever late, and
	// Append waits for buffer space without a timeout.
	IsLocal() bool

	// Stream returns the site's configuration for a stream.
	Stream(name string) (metadata.StreamConfig, bool)

	// CheckWritable returns an error (ErrFull or ErrUnavailable) if a partition is not currently accepting
	// records. That may have changed by the time the batch is submitted.
	CheckWritable(p metadata.PartitionID) error

	// LeaderID returns the node ID of the gateway that currently leads a partition. Batches for the same
	// leader are submitted together.
	LeaderID(p metadata.PartitionID) int32

	// Seen returns how far this gateway has seen a partition's log.
	Seen(p metadata.PartitionID) Seen

	// Submit accepts batches that were collected together, and calls each one's Done exactly once. The
	// batches of a partition are submitted and completed in order.
	Submit(batches []*Batch)
}

// Batch is a finished batch on its way to the leader of its partition.
type Batch struct {
	Partition metadata.PartitionID
	Acks      metadata.Acks
	Records   int
	Deferred  time.Duration // how long its first record has already waited for earlier batches
	Delay     time.Duration // how long the leader may wait for other gateways' batches to share the commit
	// Data is the encoded batch. The journal writes the producer ID and sequence number into it, but must not
	// change the producer epoch of a batch.ClockID.
	//
	// The buffer is reused for another batch after Done. To retain it, set Data to nil before calling Done.
	Data []byte

	// Done may be called from any goroutine, with BaseOffset or Err set. BaseOffset is -1 if it is not known
	// on this gateway.
	Done func(*Batch)

	BaseOffset int64
	Err        error

	seen      Seen // valid if there are reviewed records
	reviewed  []reviewed
	withdrawn int // how many of them have been withdrawn
}
