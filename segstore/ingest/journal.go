package ingest

import "cistern/gossip/metadata"

// Journal takes finished batches to the leaders of their partitions. forward.Forwarder implements it. None of its
// methods blocks.
type Journal interface {
	// IsLocal reports whether all leaders are on this gateway, for good. Then no batch is ever late, and Append waits for
	// room without a time limit.
	IsLocal() bool

	// Stream returns the site's settings of a stream.
	Stream(name string) (metadata.StreamConfig, bool)

	// CheckWritable returns an error (ErrFull, ErrUnavailable) if a partition takes no records now.
	// This may have changed when the batch is submitted.
	CheckWritable(p metadata.PartitionID) error

	// LeaderID returns the number of the gateway that leads a partition now. Batches for the same
	// leader are submitted together.
	LeaderID(p metadata.PartitionID) int32

	// Submit takes batches that were collected together. Each is answered by exactly one call of
	// Done. Batches of one partition are submitted and answered in order.
	Submit(batches []*Batch)
}

// Batch is a finished batch on its way to the leader of its partition.
type Batch struct {
	Partition metadata.PartitionID
	Acks      metadata.Acks
	Records   int
	// Data is the encoded batch. The journal writes producer id and sequence into it. The producer
	// epoch of a batch.ClockID must not change.
	//
	// After Done the buffer is used for another batch. To keep it, set Data to nil before.
	Data []byte

	// Done is called with BaseOffset or Err set, from any goroutine. BaseOffset is -1 if it is not
	// known here.
	Done func(*Batch)

	BaseOffset int64
	Err        error

	withdrawable []withdrawable
	withdrawn    int // their number with isWithdrawn
}
