package ingest

import (
	"slices"

	"cistern/gossip/metadata"
	"cistern/segstore"
)

// direct is the Journal for logs that do not belong to a site, such as the log of status reports. It
// writes straight to the store.
type direct struct{ *segstore.Store }

func (d direct) IsLocal() bool { return true }

func (d direct) LeaderID(metadata.PartitionID) int32 { return 0 }

func (d direct) Seen(metadata.PartitionID) Seen { return Seen{} }

func (d direct) CheckWritable(p metadata.PartitionID) error { return CheckLog(d.Log(p)) }

func (d direct) Submit(batches []*Batch) {
	g := &segstore.Group{}
	for _, b := range batches {
		g.Entries = append(g.Entries, segstore.Entry{Log: d.Log(b.Partition), Batch: b.Data})
	}
	batches = slices.Clone(batches) // the caller reuses the slice
	g.Done = func(g *segstore.Group) {
		for i, b := range batches {
			b.BaseOffset = g.Entries[i].BaseOffset
			b.Err = storeError(g.Entries[i].Err)
			b.Done(b)
		}
	}
	d.Store.Submit(g)
}

// CheckLog implements Journal.CheckWritable for a partition whose only replica is log. It returns
// [ErrUnknownPartition] if log is nil, [ErrFull] if there is no space, and [ErrUnavailable] if the log's lane
// has failed.
func CheckLog(log *segstore.Log) error {
	switch {
	case log == nil:
		return ErrUnknownPartition
	case log.Condition() == segstore.Full:
		return ErrFull
	case log.Condition() == segstore.Failed:
		return ErrUnavailable
	}
	return nil
}
