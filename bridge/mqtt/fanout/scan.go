package fanout

import (
	"context"
	"iter"
	"strings"

	"cistern/bridge/record"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Scan calls visit for the messages of a partition that are still ahead of a session's saved position, without
// delivering them. It skips those for whose topic matches returns false; matches must not retain the topic. A
// negative position stands for a partition in which the session has no offset yet: see unavailablePartition.
//
// Scan stops with an error if the log can't be read, and with ctx's error if ctx is canceled.
func (f *Fanout) Scan(ctx context.Context, p metadata.PartitionID, position int64, matches func(topic string) bool, visit func(*record.Message)) error {
	log, err := f.c.Logs(p)
	if err != nil {
		return err
	}
	if r, ok := log.(Refresher); ok {
		if done := r.Refresh(); done != nil {
			if err := chans.Await(ctx, done); err != nil {
				return err
			}
		}
	}
	next, err := firstOffset(log, position)
	if err != nil {
		return err
	}
	next = max(next, log.StartOffset())
	hasRoute := f.isRouted("#", p)
	var buf []byte
	for end := log.HighWatermark(); next < end; {
		if err := ctx.Err(); err != nil {
			return err
		}
		if buf, err = log.Read(next, buf[:0], f.limits.readBytes); err != nil {
			return err
		}
		before := next
		for r, err := range recordsOf(buf) {
			if err != nil {
				return err
			}
			if r.Offset < next {
				continue
			}
			next = r.Offset + 1
			topic := record.UnsafeString(record.TopicBytes(&r))
			if isForSubscribers(&r, topic, hasRoute) && matches(topic) {
				visit(record.FromRecord(p, &r, strings.Clone(topic)))
			}
		}
		if next == before {
			return errNoRecords
		}
	}
	return nil
}

// recordsOf yields the records of consecutive batches. It ends after an error.
func recordsOf(batches []byte) iter.Seq2[batch.Record, error] {
	return func(yield func(batch.Record, error) bool) {
		for len(batches) > 0 {
			one, rest, err := batch.Next(batches)
			if err != nil {
				yield(batch.Record{}, err)
				return
			}
			for r, err := range batch.Records(one, batch.MaxDecodedBytes) {
				if !yield(r, err) || err != nil {
					return
				}
			}
			batches = rest
		}
	}
}
