package agent

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"cistern/agent/status"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/message"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

const tailReadBytes = 64 << 10

// tail reads committed records for one request.
type tail struct {
	filter string
	emit   func(*status.TailRecord) error
	left   int64 // records to emit; negative: no end
	logs   []*tailLog
	buf    []byte
	retry  <-chan time.Time // when to read again after an error; nil without one
}

// tailLog is the position of a tail in one partition.
type tailLog struct {
	fanout.Log
	id   metadata.PartitionID
	next int64
	end  int64 // the tail stops there; -1 if it follows the log

	annotate func(*status.TailRecord) // adds headers to a record; nil for none
}

// isSiteLog reports whether records may come from other gateways. Then they can be read later after most errors.
func (l *tailLog) isSiteLog() bool {
	_, isOwn := l.Log.(*segstore.Log)
	return !isOwn
}

// errEnough ends a tail that has emitted the requested number of records.
var errEnough = errors.New("enough")

// tailRetry is the pause before records are read again that no gateway could send.
const tailRetry = 5 * time.Second

// Tail implements status.Gatherer. It reads from the logs, so ingest never waits for it. On a site it has the records of all
// partitions, also of those without a replica here.
func (a *Agent) Tail(ctx context.Context, q status.TailQuery, emit func(*status.TailRecord) error) error {
	t := &tail{filter: q.Filter, emit: emit, left: q.Count}
	if q.Count == 0 {
		t.left = -1
	}
	var err error
	if q.Stream == metadata.QuarantineStream {
		err = t.tailQuarantine(ctx, a.quarantine, &q)
	} else {
		err = a.tailStreams(ctx, t, &q)
	}
	if errors.Is(err, errEnough) {
		return nil
	}
	return err
}

// tailStreams is Tail for the streams in the journal.
func (a *Agent) tailStreams(ctx context.Context, t *tail, q *status.TailQuery) error {
	logs, err := a.tailedLogs(q)
	if err != nil {
		return err
	}
	changed := make(chan struct{}, 1) // gets a signal when a partition has new records
	for id, log := range logs {
		l := &tailLog{Log: log, id: id, next: log.HighWatermark(), end: -1}
		if !q.Follow {
			l.end = l.next
		}
		if q.Beginning {
			l.next = log.StartOffset()
		}
		if own, ok := log.(*segstore.Log); ok && metadata.IsForeign(id.Stream) && q.Beginning && a.isForCentre(own) { // earlier records are at the centre, and may be in the site's log
			l.next = own.Released()
		}
		t.logs = append(t.logs, l)
		signal, unwatch := log.Watch()
		defer unwatch()
		if q.Follow {
			go forwardSignals(ctx, signal, changed)
		}
	}
	slices.SortFunc(t.logs, func(a, b *tailLog) int { return a.id.Compare(b.id) })
	return t.run(ctx, q.Follow, changed)
}

// tailedLogs returns the logs of the partitions in q. It opens those of the site at the same time, since the first answer of
// another gateway can take some time. A tail that follows the records goes on without the partitions that no gateway can read.
func (a *Agent) tailedLogs(q *status.TailQuery) (map[metadata.PartitionID]fanout.Log, error) {
	logs := map[metadata.PartitionID]fanout.Log{}
	for _, log := range a.store.Logs() {
		if isTailed(log.Partition().Stream, q) {
			logs[log.Partition()] = log
		}
	}
	if a.site == nil || a.site.IsOutside() {
		return logs, nil
	}
	var (
		mu      sync.Mutex
		failed  error
		opening sync.WaitGroup
	)
	for _, c := range a.site.Streams() {
		for n := range c.Partitions {
			if !isTailed(c.Name, q) {
				continue
			}
			opening.Go(func() {
				id := metadata.PartitionID{Stream: c.Name, Partition: n}
				log, err := a.findLog(id)
				mu.Lock()
				defer mu.Unlock()
				if err == nil {
					logs[id] = log
				}
				failed = errors.Join(failed, err)
			})
		}
	}
	opening.Wait()
	if q.Follow {
		return logs, nil
	}
	return logs, failed
}

// isTailed reports whether q includes a stream. Streams that were set aside count under their former names.
func isTailed(name string, q *status.TailQuery) bool {
	switch {
	case metadata.IsTable(name):
		return false
	case q.Stream != "":
		return name == q.Stream || metadata.IsForeign(name) && metadata.Origin(name) == q.Stream
	}
	return !metadata.IsReserved(name) || metadata.IsForeign(name)
}

// forwardSignals sends a signal to the second channel for each from the first, until ctx ends.
func forwardSignals(ctx context.Context, from <-chan struct{}, to chan<- struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-from:
		}
		select {
		case to <- struct{}{}:
		default: // a signal is pending already
		}
	}
}

// run reads from the partitions in turn.
func (t *tail) run(ctx context.Context, follow bool, changed <-chan struct{}) error {
	for {
		progress := false
		for _, l := range t.logs {
			if err := ctx.Err(); err != nil {
				return err
			}
			before := l.next
			if err := t.readOnce(l); err != nil {
				return err
			}
			progress = progress || l.next != before
		}
		if progress {
			continue
		}
		if !follow {
			return nil
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-changed:
		case <-t.retry:
		}
	}
}

// readOnce reads once from a partition, and emits the records. It skips records that retention has deleted or flash has
// lost.
func (t *tail) readOnce(l *tailLog) error {
	if l.end >= 0 && l.next >= l.end || l.next >= l.HighWatermark() {
		return nil
	}
	buf, err := l.Read(l.next, t.buf[:0], tailReadBytes)
	var lost *segstore.CorruptError
	switch {
	case errors.Is(err, segstore.ErrOffsetOutOfRange):
		l.next = max(l.next, l.StartOffset())
		return nil
	case errors.As(err, &lost):
		l.next = lost.LastOffset + 1
		return nil
	case err != nil && l.end < 0 && l.isSiteLog():
		t.retry = time.After(tailRetry)
		return nil
	case err != nil:
		return err
	}
	t.buf = buf
	for len(buf) > 0 {
		one, rest, err := batch.Next(buf)
		if err != nil {
			return err
		}
		if err := t.emitBatch(l, one); err != nil {
			return err
		}
		buf = rest
	}
	return nil
}

// emitBatch emits the records of a batch that match the filter.
func (t *tail) emitBatch(l *tailLog, b []byte) error {
	h, err := batch.ParseHeader(b)
	if err != nil {
		return err
	}
	for r, err := range batch.Records(b, batch.DecodedBytesMax) {
		if err != nil {
			return err
		}
		if r.Offset < l.next {
			continue
		}
		rec := TailRecord(l.id, &r)
		rec.Stream = metadata.Origin(rec.Stream)
		isAll := t.filter == "#" // also refused messages with an invalid topic, and records of Kafka clients without one
		if !isAll && (rec.Topic == "" || !packet.Match(t.filter, rec.Topic)) {
			continue
		}
		if l.annotate != nil {
			l.annotate(rec)
		}
		if err := t.emit(rec); err != nil {
			return err
		}
		if t.left--; t.left == 0 {
			return errEnough
		}
	}
	l.next = h.NextOffset()
	return nil
}

// TailRecord returns a stored record for output. It copies the record's bytes.
func TailRecord(p metadata.PartitionID, r *batch.Record) *status.TailRecord {
	out := &status.TailRecord{
		Stream: p.Stream, Partition: p.Partition, Offset: r.Offset,
		Time: time.UnixMilli(r.Timestamp).UTC(), Topic: message.TopicOf(r), Key: string(r.Key),
	}
	out.SetValue(r.Value)
	for _, h := range r.Headers {
		out.Headers = append(out.Headers, status.TailHeader{Key: h.Key, Value: string(h.Value)})
	}
	return out
}
