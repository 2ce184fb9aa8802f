package fanout

import (
	"context"
	"strings"

	"cistern/bridge/record"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore/logreader"
)

// Scan calls visit for the messages of a partition that are still ahead of a session's saved position, without
// delivering them. It skips those for whose topic matches returns false; matches must not retain the topic. A
// negative position stands for a partition in which the session has no offset yet: see unavailablePartition.
//
// Like a subscriber, Scan skips records that are gone. It stops with an error if the log can't be read right now,
// and with ctx's error if ctx is canceled.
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
	hasRoute := f.isRouted("#", p)
	reader := logreader.Reader{Log: log, Next: max(next, log.StartOffset()), MaxBytes: f.limits.readBytes}
	for r, gap := range reader.Until(ctx, log.HighWatermark()) {
		if gap != nil {
			continue
		}
		topic := record.UnsafeString(record.TopicBytes(r))
		if isForSubscribers(r, topic, hasRoute) && matches(topic) {
			visit(record.FromRecord(p, r, strings.Clone(topic)))
		}
	}
	return reader.Err
}
