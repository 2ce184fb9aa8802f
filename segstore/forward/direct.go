package forward

import (
	"context"
	"sync/atomic"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
)

// Direct is the [Journal] of a standalone gateway. The leader is this process, so it never changes and its responses
// are never lost. Batches are therefore not numbered, queued or resent.
type Direct struct {
	siteView
	store   *segstore.Store
	leader  Leader
	stopped atomic.Bool
}

// NewDirect returns a Direct for a leader that writes to store. image returns the metadata that the leader is using.
func NewDirect(store *segstore.Store, leader Leader, image func() *metadata.Image) *Direct {
	return &Direct{siteView: siteView{image}, store: store, leader: leader}
}

// Run waits until ctx is canceled, after which no partition is writable. It always returns nil.
func (d *Direct) Run(ctx context.Context) error {
	<-ctx.Done()
	d.stopped.Store(true)
	return nil
}

// IsLocal implements [ingest.Journal].
func (d *Direct) IsLocal() bool { return true }

// Seen implements [ingest.Journal]. No other gateway stores anything.
func (d *Direct) Seen(metadata.PartitionID) ingest.Seen { return ingest.Seen{} }

// Status implements [Journal]. No record ever waits for a leader.
func (d *Direct) Status() Status { return Status{} }

// CheckWritable implements [ingest.Journal]. It returns [ingest.ErrFull], [ingest.ErrUnavailable] or
// [ingest.ErrUnknownPartition].
func (d *Direct) CheckWritable(p metadata.PartitionID) error {
	if d.stopped.Load() {
		return ingest.ErrUnavailable
	}
	return ingest.CheckLog(d.store.Log(p))
}

// CheckAvailable implements [Journal]. It returns [replica.ErrUnknownPartition], [replica.ErrFull] or
// [replica.ErrUnreachable].
func (d *Direct) CheckAvailable(id metadata.PartitionID, _ metadata.Acks) error {
	if d.image().Partition(id) == nil {
		return replica.ErrUnknownPartition
	}
	return leaderError(d.CheckWritable(id))
}

// Submit implements [ingest.Journal].
func (d *Direct) Submit(batches []*ingest.Batch) {
	appends := make([]*replica.Append, len(batches))
	for i, b := range batches {
		if b.Deferred >= replica.LateAfter { // the disk has stalled
			batch.MarkLate(b.Data)
		}
		done := func(a *replica.Append) { finish(b, a.BaseOffset, a.Err) }
		appends[i] = &replica.Append{Partition: b.Partition, Batch: b.Data, Acks: b.Acks, Done: done}
	}
	d.leader.Deliver(appends)
}

// Deliver implements [Journal].
func (d *Direct) Deliver(batches []*replica.Append) {
	for _, a := range batches {
		d.raiseAcks(a)
	}
	d.leader.Deliver(batches)
}
