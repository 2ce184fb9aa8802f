package forward

import (
	"errors"
	"fmt"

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
		f.route(a.Partition).submit(&ingest.Batch{Partition: a.Partition, Acks: a.Acks, Records: int(h.Count), Data: a.Batch, Done: func(b *ingest.Batch) {
			a.BaseOffset, a.Err = b.BaseOffset, leaderError(b.Err)
			a.Done(a)
		}})
	}
	if len(numbered) > 0 {
		f.cfg.Leader.Deliver(numbered)
	}
	f.outbox.flush()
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
	case len(p.ISR) < f.cfg.MinInsync(id):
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
