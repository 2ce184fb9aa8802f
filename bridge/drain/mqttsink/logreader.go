package mqttsink

import (
	"context"
	"iter"
	"math"
	"slices"
	"sync"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/topicmap"
	"cistern/bridge/record"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
)

const (
	// never is beyond every offset.
	never = math.MaxInt64
	// skipInterval is how often a disconnected bridge moves past the records that it will not send.
	skipInterval = 2 * time.Second
)

// Log provides the committed records of a partition. *sitelog.Log implements it and documents the methods.
type Log interface {
	logreader.Log
	HighWatermark() int64
	EndOffset() int64
	EndOffsetForEpoch(epoch int32) (last int32, end int64, ok bool)
	EndsBefore(ctx context.Context, offset int64) bool
	Watch() (moved <-chan struct{}, cancel func())
}

// Position is how far a bridge has come in a partition.
type Position struct {
	Offset int64 `msgpack:"o"` // of the first record that may still have to be sent
	Epoch  int32 `msgpack:"e"` // the leader epoch of the last record that was read; -1 if unknown
	// Dropped is the offset from which retained messages were not queued, until they have been restored.
	Dropped int64 `msgpack:"d"`
}

// EndOf returns the position at which a new bridge starts.
func EndOf(log Log) Position {
	offset := log.HighWatermark()
	epoch, _, _ := log.EndOffsetForEpoch(math.MaxInt32)
	return Position{Offset: offset, Epoch: epoch}
}

// logReader is the outbox of one partition of a bridge.
type logReader struct {
	bridge    *Bridge
	partition metadata.PartitionID
	log       Log

	// Owned by the goroutine of run.
	moved     <-chan struct{}
	isWaiting bool  // skipOmitted has stopped at a message
	isLate    bool  // an outage in the site delayed the batch that is being read
	counted   int64 // the records below this offset are not counted again when they are reread
	// unrelatedFrom is the offset from which no record can match a rule, or never. Earlier ones may have had other routes.
	unrelatedFrom int64

	mu        sync.Mutex
	position  Position
	outageEnd int64 // the log end offset when the last outage ended, or never while it lasts
	failure   error // why the last attempt ended, until there is progress
}

func (r *logReader) progress() (at Position, outageEnd int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.position, r.outageEnd
}

func (r *logReader) update(change func(*Position)) {
	r.mu.Lock()
	defer r.mu.Unlock()
	change(&r.position)
}

func (r *logReader) setConnected(connected bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.outageEnd = never
	if connected {
		r.outageEnd = r.log.EndOffset()
	}
}

func (r *logReader) setFailure(err error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.failure = err
}

func (r *logReader) lastFailure() error {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.failure
}

// run publishes the partition's messages on each connection, until ctx is canceled.
func (r *logReader) run(ctx context.Context) {
	moved, unwatch := r.log.Watch()
	defer unwatch()
	r.moved = moved
	backoff := retry.Backoff{Min: drain.MinBackoff, Max: drain.MaxBackoff}
	for ctx.Err() == nil {
		waiting, cancel := context.WithTimeout(ctx, skipInterval)
		c, err := r.bridge.sink.uplink.Await(waiting)
		cancel()
		if err != nil {
			r.skipOmitted(ctx)
			continue
		}
		r.isWaiting = false
		before, _ := r.progress()
		p := &publisher{conn: c, partition: r.partition, log: r.partition, reader: r}
		err = p.Publish(ctx, r)
		if after, _ := r.progress(); after.Offset > before.Offset {
			backoff.Reset()
			continue
		}
		if err != nil && before.Offset < r.log.HighWatermark() {
			r.setFailure(err)
		}
		if c.ctx.Err() != nil || p.skipsBackoff { // the sink has its own for a closed connection
			backoff.Reset()
		}
		_ = backoff.Sleep(ctx)
	}
}

// skipOmitted moves to the first message that has to be sent. Retention can then delete the records before it
// without causing a gap.
func (r *logReader) skipOmitted(ctx context.Context) {
	if at, _ := r.progress(); r.isWaiting && at.Offset >= r.log.StartOffset() {
		return
	}
	for next := range r.Records(ctx) {
		r.isWaiting = next != nil && r.message(&next.Record) != nil
		if next == nil || r.isWaiting || !r.passInOutage(next.Offset+1) {
			return
		}
	}
}

// passInOutage moves the position, unless the outage has ended. By then, restoreRetained may have left a record to the reader.
func (r *logReader) passInOutage(offset int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.outageEnd != never {
		return false
	}
	r.position.Offset = offset
	r.failure = nil
	return true
}

// Records implements outbox. A gap is yielded as a record without a topic, so that the position passes it in order.
func (r *logReader) Records(ctx context.Context) iter.Seq[*queuedRecord] {
	return func(yield func(*queuedRecord) bool) {
		at, _ := r.progress()
		next := at.Offset
		more := true
		if end := r.divergesAt(ctx, next); end < next {
			r.rewind(end)
			next = end
		}
		for more && ctx.Err() == nil && r.divergesAt(ctx, next) == next {
			if next < r.log.HighWatermark() {
				next, more = r.read(ctx, next, yield)
			} else {
				more = yield(nil) && chans.Await(ctx, r.moved) == nil
			}
		}
	}
}

// divergesAt returns next, or a lower offset if the records from there on have been replaced since they were read,
// as after an unclean election.
func (r *logReader) divergesAt(ctx context.Context, next int64) int64 {
	at, _ := r.progress()
	if last, end, ok := r.log.EndOffsetForEpoch(at.Epoch); ok && last >= 0 {
		return min(next, end)
	}
	if end := r.log.HighWatermark(); end < next && r.log.EndsBefore(ctx, next) {
		return end
	}
	return next
}

// rewind returns to an offset from which the log has new records.
func (r *logReader) rewind(offset int64) {
	r.counted = offset
	r.mu.Lock()
	defer r.mu.Unlock()
	r.position.Offset = offset
	if r.outageEnd != never {
		r.outageEnd = min(r.outageEnd, r.log.EndOffset())
	}
}

// read yields some records, starting at offset from. It returns the offset after them, and false if Records must stop.
func (r *logReader) read(ctx context.Context, from int64, yield func(*queuedRecord) bool) (next int64, more bool) {
	select {
	case r.bridge.reading <- struct{}{}:
		defer func() { <-r.bridge.reading }()
	case <-ctx.Done():
		return from, false
	}
	reader := logreader.Reader{Log: r.log, Next: from, MaxBytes: maxBatchBytes, Select: r.noteBatch}
	for stored, gap := range reader.Step() {
		if gap != nil {
			r.reportGap(gap)
			r.update(func(at *Position) { at.Epoch = -1 })
			stored = &batch.Record{Offset: gap.To - 1}
		}
		if !yield(&queuedRecord{Record: *stored}) {
			return reader.Next, false
		}
	}
	if reader.Err != nil {
		r.setFailure(reader.Err)
	}
	return reader.Next, reader.Err == nil
}

// noteBatch keeps what divergesAt and message need to know about the batch that is being read. It selects every batch.
func (r *logReader) noteBatch(b *logreader.Batch) bool {
	r.isLate = b.IsLate(r.log)
	r.update(func(at *Position) { at.Epoch = b.LeaderEpoch })
	return true
}

// reportGap reports records that are gone, unless the bridge would not have sent them anyway.
func (r *logReader) reportGap(gap *logreader.Gap) {
	b := r.bridge
	from, to := max(gap.From, r.counted), min(gap.To, r.unrelatedFrom)
	if !slices.ContainsFunc(b.cfg.Topics.Outbound(), func(rule topicmap.Rule) bool { return b.queues(byte(rule.QoS)) }) {
		_, outageEnd := r.progress()
		from = max(from, outageEnd)
	}
	if from >= to {
		return
	}
	r.counted = to
	total := b.missed.Add(to - from)
	b.losses.Warn("a bridge has a gap: records were gone before it could read them", incident.MessagesMissed.Attr(), "at_least", total, "reason", gap.Cause)
}

// message returns the message in a record, or nil if it is not to be sent.
func (r *logReader) message(rec *batch.Record) *record.Message {
	b := r.bridge
	topic := record.TopicOf(rec)
	_, rule := b.toRemote.Map(topic)
	if rule == nil || !record.IsPublished(rec, topic) || slices.Contains(b.cfg.Omits, record.BridgeOf(rec)) {
		return nil
	}
	r.unrelatedFrom = never // another gateway may have other routes
	m := record.FromRecord(r.partition, rec, topic)
	qos := min(byte(rule.QoS), m.QoS)
	mayBeSent := b.queues(qos) || r.isFresh(m)
	if r.isLate && qos == 0 && !b.cfg.QueueQoS0 {
		mayBeSent = mayBeSent && m.Retain // the broker needs the current retained values
	}
	if mayBeSent && !m.Expired(time.Now()) {
		return m
	}
	if m.Offset >= r.counted {
		r.counted = m.Offset + 1
		b.unqueued.Add(1)
	}
	return nil
}

// isFresh reports whether a message may be sent although it is not queued during outages. The broker needs the
// current retained values either way. It gets those that are passed during an outage from restoreRetained.
func (r *logReader) isFresh(m *record.Message) bool {
	switch _, outageEnd := r.progress(); {
	case m.Offset >= outageEnd:
		return true
	case !m.Retain:
		return false
	case outageEnd == never:
		r.update(func(at *Position) { at.Dropped = min(at.Dropped, m.Offset) })
		return false
	}
	return r.bridge.cfg.IsRetained(m)
}

// packetFor implements publisher.message for a bridge. It waits until the limiter allows the message.
func (r *logReader) packetFor(ctx context.Context, c *conn, rec *batch.Record, f *inflightMsg) (*packet.Publish, error) {
	m := r.message(rec)
	if m == nil {
		return nil, nil
	}
	p, topic := r.bridge.packetFor(c, m)
	f.topic = topic
	if p == nil {
		return nil, errNoRemoteTopic
	}
	if r.bridge.refusalsAt(p.QoS).isHopeless(topic, len(p.Payload)) {
		return nil, errTopicRefused
	}
	var hasWaited bool
	f.paced, hasWaited = r.bridge.reserve(ctx, c, p)
	if hasWaited && r.message(rec) == nil { // it is too old by now
		return nil, nil
	}
	return p, nil
}

// Arrived implements outbox.
func (r *logReader) Arrived(next int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.position.Offset = next
	r.failure = nil
}

// Rejected implements outbox. The dead-letter queue belongs to the upstream, so the message is only reported.
func (r *logReader) Rejected(offset int64, err *drain.Error) {
	r.bridge.denied.Add(1)
	r.bridge.losses.Warn("a bridge has dropped a message that its broker does not accept; the log has the topic, for which its rules or the broker's ACL may be wrong",
		incident.MessagesMissed.Attr(), "reason", err.Reason, "message", err.Err)
	r.Arrived(offset + 1)
}
