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

// Deliver sends batches from Kafka clients to their leaders. It does not block, and calls each batch's Done
// exactly once.
//
// A batch with a producer ID is passed to the leader unchanged. After an error, the client resends it and the
// leader deduplicates it. A batch without a producer ID is treated like one from a device: it is numbered by
// this gateway, and resent until the leader has it.
//
// Every batch uses at least its stream's acks setting, because a batch that only the leader has can be lost in an
// election.
func (f *Forwarder) Deliver(batches []*replica.Append) {
	numbered := make([]*replica.Append, 0, len(batches))
	for _, a := range batches {
		f.raiseAcks(a)
		h, err := batch.ParseHeader(a.Batch)
		if err != nil || h.Producer.ID >= 0 {
			numbered = append(numbered, a)
			continue
		}
		if err := f.CheckAvailable(a.Partition, a.Acks); err != nil {
			a.BaseOffset = -1
			a.Err = fmt.Errorf("%s: %w", a.Partition, err)
			a.Done(a)
			continue
		}
		f.route(a.Partition).submitForClient(a, int(h.Count))
	}
	if len(numbered) > 0 {
		f.cfg.Leader.Deliver(numbered)
	}
	f.sendQueue.flush()
}

// submitForClient queues a Kafka client's batch that has no producer ID.
func (r *route) submitForClient(a *replica.Append, records int) {
	responded := false // guarded by r.mu
	respond := func(offset int64, err error) {
		if !responded {
			responded = true
			a.BaseOffset = offset
			a.Err = err
			a.Done(a)
		}
	}
	b := &ingest.Batch{Partition: a.Partition, Acks: a.Acks, Records: records, Data: a.Batch}
	b.Done = func(b *ingest.Batch) { respond(b.BaseOffset, leaderError(b.Err)) }
	r.submit(b, func(err error) { respond(-1, err) })
}

// releaseClients returns an error to Kafka clients for their queued batches if the partition is stuck. The
// batches stay in the queue, since a leader may already have them. But until the client gets this
// response, all later responses on its connection are held up, and its request holds memory that is shared by
// all clients. r.mu must be held.
func (r *route) releaseClients(now time.Time) {
	lacksReplicas := errors.Is(r.q.lastErr, replica.ErrNotEnoughReplicas)
	lacksLeader := errors.Is(r.q.lastErr, replica.ErrNoLeader) || r.q.awaitsCheck(now)
	if !lacksReplicas && !lacksLeader {
		return
	}
	for _, it := range r.q.pending() {
		stuck := lacksReplicas || now.Sub(it.since) >= RejectAfter // longer than an election takes
		if it.release != nil && stuck {
			it.release(r.stuckError(lacksReplicas))
			it.release = nil
		}
	}
}

// stuckError returns an error that leaves open whether the batch was stored.
func (r *route) stuckError(lacksReplicas bool) error {
	if lacksReplicas {
		return fmt.Errorf("%s: %w", r.id, replica.ErrNotEnoughReplicasAfterAppend)
	}
	return fmt.Errorf("%s: %w: it has no leader", r.id, replica.ErrUnreachable)
}

// lacksReplicas reports whether the leader is rejecting the queued batches because it has too few replicas.
// The ISR may not reflect this.
func (r *route) lacksReplicas() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !r.q.Idle() && errors.Is(r.q.lastErr, replica.ErrNotEnoughReplicas)
}

// CheckAvailable returns an error if a batch would have to wait in memory until other gateways return. A
// Kafka client would keep resending such a batch, and every copy would be stored.
//
// It returns [replica.ErrNoLeader] or [replica.ErrNotEnoughReplicas] in that case,
// [replica.ErrUnknownPartition] if the partition does not exist, and [replica.ErrFull] or
// [replica.ErrUnreachable] if it is not writable.
func (f *Forwarder) CheckAvailable(id metadata.PartitionID, acks metadata.Acks) error {
	image := f.cfg.Image()
	p := image.Partition(id)
	if p == nil {
		return replica.ErrUnknownPartition
	}
	if err := f.CheckWritable(id); err != nil {
		return leaderError(err)
	}
	switch {
	case p.Leader == metadata.NoNode:
		return replica.ErrNoLeader
	case f.route(id).lacksReplicas(): // even a batch with weaker acks would wait behind those in the queue
		return replica.ErrNotEnoughReplicas
	case acks != metadata.AcksAll:
		return nil
	case len(p.ISR) < f.cfg.MinInsync(image.Streams[id.Stream].Config, p.Settled()):
		return replica.ErrNotEnoughReplicas
	}
	return nil
}

// leaderError wraps an ingest error in the equivalent replica error, unless it already matches that.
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
