package table

import (
	"context"
	"fmt"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
)

// Lead reports whether this gateway leads the table, and in which leader epoch. Briefly after a leader
// change, two gateways may both report that they lead, but Write succeeds only on the new leader.
func (t *Table) Lead() (epoch int32, leads bool) {
	epoch, role := t.c.Replicas.RoleOf(t.id)
	return epoch, role == replica.RoleLeader
}

// WatchLead returns a channel that receives a value when the result of Lead may have changed, and a function
// that cancels the subscription.
func (t *Table) WatchLead() (changed <-chan struct{}, end func()) {
	return t.c.Replicas.Watch()
}

// AwaitEnd waits until each record that is in the log, or being written to it, is reflected by Get or has been
// truncated. A new leader calls it because it will commit all of these, although it may still be flushing what it
// fetched last. It returns the context's error if ctx is canceled first.
func (t *Table) AwaitEnd(ctx context.Context) error {
	if log := t.c.Store.Log(t.id); log != nil {
		if err := chans.Await(ctx, log.Barrier()); err != nil {
			return err
		}
	}
	return t.awaitSynced(ctx)
}

// awaitSynced is like AwaitEnd, but only for the records that are on disk. On an in-sync replica, these include all
// acknowledged ones.
func (t *Table) awaitSynced(ctx context.Context) error {
	log := t.c.Store.Log(t.id)
	if log == nil {
		return nil
	}
	end := log.EndOffset()
	return t.await(ctx, func(v *values) bool {
		current := t.c.Store.Log(t.id) // a log that has diverged is replaced
		return current != nil && v.log == current && v.next >= min(end, current.EndOffset())
	})
}

// Write applies changes and waits until all are acknowledged. It fails unless this gateway leads the table in
// the given epoch (see Lead), so unlike with Put, a previous leader cannot overwrite a new leader's values.
// The changes may wait up to delay in order to share the write and sync of another commit.
//
// It returns [replica.ErrNotLeader] if this gateway is not the leader, [replica.ErrFencedLeaderEpoch] if it
// leads in a different epoch, and [ErrFull] or [ErrTooLarge] if a limit is exceeded. Other errors come from
// the context, the replica or the store. After an error, some changes may have been applied, and after a
// context error they may still be applied later.
func (t *Table) Write(ctx context.Context, epoch int32, delay time.Duration, changes []Change) error {
	if err := t.makeReady(ctx); err != nil {
		return err
	}
	reserved := 0
	defer func() { t.release(reserved) }()
	for i := range changes {
		more, err := t.reserveChange(&changes[i])
		if err != nil {
			return err
		}
		reserved += more
	}
	batches, err := t.encode(changes)
	if err != nil {
		return err
	}
	done := make(completion, len(batches))
	t.submit(batches, delay, func(now int32, _ int64) error {
		if now != epoch {
			return fmt.Errorf("table %s is in leader epoch %d, not %d: %w", t.c.Name, now, epoch, replica.ErrFencedLeaderEpoch)
		}
		return nil
	}, func(base int64, err error) { done <- result{offset: base, err: err} })
	last := int64(-1)
	for range batches {
		select {
		case a := <-done:
			if a.err != nil {
				return a.err
			}
			last = max(last, a.offset)
		case <-ctx.Done():
			return unackedError{ctx.Err()}
		}
	}
	t.awaitVisible(ctx, last)
	return nil
}

// encode encodes the changes as batches. Each batch fits in the smallest segment, unless a single value is
// larger than that.
func (t *Table) encode(changes []Change) (batches [][]byte, err error) {
	c, _ := t.c.Store.Stream(t.id.Stream)
	b := batch.NewBuilder(c.Codec)
	defer b.Reset()
	now := time.Now().UnixMilli()
	for i, x := range changes {
		if _, err := b.Append(&batch.Record{Timestamp: now, Key: []byte(x.Key), Value: x.Value}); err != nil {
			return nil, err
		}
		if i+1 < len(changes) && b.Size()+len(changes[i+1].Key)+len(changes[i+1].Value) <= rewriteBytes {
			continue
		}
		encoded, err := b.AppendTo(nil, batch.NoProducer)
		if err != nil {
			return nil, err
		}
		batches = append(batches, encoded)
		b.Reset()
	}
	return batches, nil
}

// submit appends batches in one commit if this gateway is the leader. admit may reject individual batches,
// like replica.Append.Admit. done is called for each batch and must not block.
func (t *Table) submit(batches [][]byte, delay time.Duration, admit func(epoch int32, base int64) error, done func(base int64, err error)) {
	appends := make([]*replica.Append, len(batches))
	for i, b := range batches {
		appends[i] = &replica.Append{Partition: t.id, Batch: b, Acks: metadata.AcksAll, Delay: delay, Admit: admit,
			Done: func(a *replica.Append) { done(a.BaseOffset, a.Err) }}
	}
	t.c.Replicas.Produce(appends)
}
