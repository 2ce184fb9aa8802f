package forward

import (
	"errors"
	"fmt"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
)

// Deliver sends the batches of Kafka clients to their leaders. It does not block, and each batch is answered once.
//
// A batch with a producer id goes to the leader as it is. After an error its client sends it again, and the leader
// recognises it. A batch without one is treated like those of devices: it gets this gateway's numbers, is sent until the
// leader has it, and is parked if its leader does not answer.
//
// Each batch gets at least the acks of its stream. A batch that only the leader has may be lost in an election. That would
// leave a gap in this gateway's numbers, and the batches of devices behind it could be stored twice.
func (f *Forwarder) Deliver(batches []*replica.Append) {
	numbered := make([]*replica.Append, 0, len(batches))
	for _, a := range batches {
		if c, ok := f.Stream(a.Partition.Stream); ok {
			a.Acks = a.Acks.Stronger(c.Acks)
		}
		h, err := batch.ParseHeader(a.Batch)
		if err != nil || h.Producer.ID >= 0 || f.cfg.IsAlone {
			numbered = append(numbered, a)
			continue
		}
		if err := f.CheckAvailable(a.Partition, a.Acks); err != nil {
			a.BaseOffset, a.Err = -1, fmt.Errorf("%s: %w", a.Partition, err)
			a.Done(a)
			continue
		}
		f.route(a.Partition).submitForClient(a, int(h.Count))
	}
	if len(numbered) > 0 {
		f.cfg.Leader.Deliver(numbered)
	}
	f.outbox.flush()
}

// submitForClient queues a Kafka client's batch that has no producer id.
func (r *route) submitForClient(a *replica.Append, records int) {
	answered := false // guarded by r.mu
	answer := func(offset int64, err error) {
		if !answered {
			answered, a.BaseOffset, a.Err = true, offset, err
			a.Done(a)
		}
	}
	b := &ingest.Batch{Partition: a.Partition, Acks: a.Acks, Records: records, Data: a.Batch}
	b.Done = func(b *ingest.Batch) { answer(b.BaseOffset, leaderError(b.Err)) }
	r.submit(b, func(err error) { answer(-1, err) })
}

// releaseClients gives Kafka clients an error for their queued batches if the partition is stuck. The batches stay in the queue,
// since they have their place in its sequence. But a client gets no later response on its connection before this one,
// and its request holds memory that all clients share. r.mu is held.
func (r *route) releaseClients(now time.Time) {
	lacksReplicas := errors.Is(r.q.cause, replica.ErrNotEnoughReplicas)
	if !lacksReplicas && !errors.Is(r.q.cause, replica.ErrNoLeader) {
		return
	}
	for _, it := range r.q.waiting() {
		isStuck := lacksReplicas || now.Sub(it.since) >= RefuseAfter // an election takes less
		if it.release != nil && isStuck {
			it.release(r.stuckError(lacksReplicas))
			it.release = nil
		}
	}
}

// stuckError returns an error that does not claim that the batch was not stored.
func (r *route) stuckError(lacksReplicas bool) error {
	if lacksReplicas {
		return fmt.Errorf("%s: %w", r.id, replica.ErrNotEnoughReplicasAfterAppend)
	}
	return fmt.Errorf("%s: %w: it has no leader", r.id, replica.ErrUnreachable)
}

// lacksReplicas reports whether the leader rejects the queued batches for lack of replicas. The ISR may not show that.
func (r *route) lacksReplicas() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !r.q.Idle() && errors.Is(r.q.cause, replica.ErrNotEnoughReplicas)
}

// CheckAvailable returns an error if a batch would wait in memory until other gateways are back, since it can't be parked.
// A Kafka client would send it again meanwhile, and each copy would be stored.
func (f *Forwarder) CheckAvailable(id metadata.PartitionID, acks metadata.Acks) error {
	p := f.cfg.Image().Partition(id)
	if p == nil {
		return replica.ErrUnknownPartition
	}
	if err := f.CheckWritable(id); err != nil {
		return leaderError(err)
	}
	switch {
	case f.ConfirmsParked(id, acks):
		return nil
	case p.Leader == metadata.NoNode:
		return replica.ErrNoLeader
	case len(p.ISR) < f.cfg.MinInsync(id), !f.cfg.IsAlone && f.route(id).lacksReplicas():
		return replica.ErrNotEnoughReplicas
	}
	return nil
}

// leaderError wraps an error of package ingest in one of package replica, unless it has one.
func leaderError(err error) error {
	for _, m := range []struct{ from, to error }{
		{ingest.ErrFull, replica.ErrFull},
		{ingest.ErrTooLarge, replica.ErrTooLarge},
		{ingest.ErrUnknownPartition, replica.ErrUnknownPartition},
		{ingest.ErrUnavailable, replica.ErrUnreachable},
	} {
		if errors.Is(err, m.from) && !errors.Is(err, m.to) {
			return fmt.Errorf("%w: %w", m.to, err)
		}
	}
	return err
}
