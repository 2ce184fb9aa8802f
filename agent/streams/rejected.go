package streams

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// Rejected stores device messages that no other stream can accept in metadata.RejectedStream. The stream
// is local to this gateway, even in a multi-node site, and is created on first use.
type Rejected struct {
	store   *segstore.Store
	records *ingest.Accumulator

	mu      sync.Mutex
	created bool
}

// RejectedBytes is the size above which the oldest segments of the stream are deleted.
const RejectedBytes = 1 << 20

// NewRejected returns the rejected messages in store. records must append to that store directly.
func NewRejected(store *segstore.Store, records *ingest.Accumulator) *Rejected {
	return &Rejected{store: store, records: records}
}

// AppendFrom implements mqtt.Appender.
func (r *Rejected) AppendFrom(ctx context.Context, from ingest.Sender, p metadata.PartitionID, rec *batch.Record, c ingest.Completion, seq uint64) error {
	if err := r.ensureStream(); err != nil {
		return err
	}
	return r.records.AppendFrom(ctx, from, p, rec, c, seq)
}

func (r *Rejected) ensureStream() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.created {
		return nil
	}
	c := metadata.DefaultStreamConfig(metadata.RejectedStream)
	c.Lane = metadata.Lanes[len(metadata.Lanes)-1] // this lane's segments hold no records that must be kept
	c.SiteOnly = true
	c.WhenFull = metadata.DropOldest
	c.DropUndrained = true
	c.RetentionTime = 90 * 24 * time.Hour
	c.RetentionBytes = RejectedBytes
	err := r.store.PutStream(c)
	switch {
	case err == nil:
		r.created = true
		return nil
	case errors.Is(err, segstore.ErrFull), errors.Is(err, segstore.ErrFailed), errors.Is(err, segstore.ErrClosed):
		return fmt.Errorf("%w: %w", ingest.ErrUnavailable, err)
	}
	return fmt.Errorf("%w: %w", ingest.ErrUnknownPartition, err) // the store has too many streams
}

// Count returns the number of messages in the stream.
func (r *Rejected) Count() int64 {
	log := r.store.Log(metadata.PartitionID{Stream: metadata.RejectedStream})
	if log == nil {
		return 0
	}
	return log.HighWatermark() - log.StartOffset()
}
