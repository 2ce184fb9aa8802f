// Package tail reads committed records for `cistern tail`. It reads from the logs, so ingest never waits for it.
package tail

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"cistern/agent/api"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// A tail holds the next batches of each partition. It divides readBytesTotal among them.
const minReadBytes, maxReadBytes, readBytesTotal = 4 << 10, 64 << 10, 1 << 20

// Emit takes one record. An error ends the tail.
type Emit = func(*api.TailRecord) error

// Source has the records of a gateway.
type Source struct {
	Store *segstore.Store
	// SiteStreams returns the streams of the site, or none if the gateway is no member of one. Log opens their partitions.
	SiteStreams func() []metadata.StreamConfig
	Log         func(metadata.PartitionID) (fanout.Log, error)
	DLQ         func(context.Context, api.TailQuery, Emit) error // the tail of metadata.DLQStream
}

// tail reads for one request.
type tail struct {
	filter string
	emit   Emit
	logs   []*Range
	retry  <-chan time.Time // when to read again after an error; nil without one
}

// Range has the records of a partition that are left to emit.
type Range struct {
	Log       fanout.Log
	Partition metadata.PartitionID
	Next      int64
	End       int64 // the tail stops there; -1 if it follows the log

	roundEnd int64  // a round of tail.run reads nothing from this offset on
	batches  []byte // that were read, from Next on
	time     int64  // of the first record in batches, ms since 1970
	large    bool   // the next batch is too large to hold; only its time is kept
}

// Emit emits the records of the range that match an MQTT topic filter.
func (r *Range) Emit(ctx context.Context, filter string, emit Emit) error {
	t := &tail{filter: filter, emit: emit, logs: []*Range{r}}
	return t.run(ctx, false, nil)
}

// isSiteLog reports whether records may come from other gateways. Then they can be read later after most errors.
func (r *Range) isSiteLog() bool {
	_, isOwn := r.Log.(*segstore.Log)
	return !isOwn
}

// errEnough ends a tail that has emitted the requested number of records.
var errEnough = errors.New("enough")

// retryPause is the pause before records are read again that no gateway could send.
const retryPause = 5 * time.Second

// Tail emits the records that q selects. On a site it has the records of all partitions, also of those without a replica here.
func (s *Source) Tail(ctx context.Context, q api.TailQuery, emit Emit) error {
	read, left := s.tailStreams, q.Count
	if q.Stream == metadata.DLQStream {
		read = s.DLQ
	}
	err := read(ctx, q, func(r *api.TailRecord) error {
		if err := emit(r); err != nil {
			return err
		}
		left--
		if left == 0 { // never if q.Count is 0
			return errEnough
		}
		return nil
	})
	if errors.Is(err, errEnough) {
		return nil
	}
	return err
}

// Limits of RecentTopics.
const (
	recentRecords    = 2000 // of each partition
	recentAge        = time.Hour
	recentTopics     = 10_000
	recentTopicBytes = 1024
	recentTimeout    = 2 * time.Second
)

// RecentTopics returns the MQTT topics of the last records that clients have written, each with its stream. It is a sample: it leaves out what
// it can't read in time.
func (s *Source) RecentTopics(ctx context.Context) map[string]string {
	ctx, cancel := context.WithTimeout(ctx, recentTimeout)
	defer cancel()
	logs, _ := s.tailedLogs(&api.TailQuery{Follow: true}) // with Follow there is no error
	topics := map[string]string{}
	for id, log := range logs {
		if metadata.IsReserved(id.Stream) || metadata.IsDownlink(id.Stream) {
			continue
		}
		end := log.HighWatermark()
		last := &Range{Log: log, Partition: id, Next: max(log.StartOffset(), end-recentRecords), End: end}
		_ = last.Emit(ctx, "#", func(r *api.TailRecord) error {
			if time.Since(r.Time) < recentAge && len(topics) < recentTopics && len(r.Topic) <= recentTopicBytes {
				topics[r.Topic] = id.Stream
			}
			return nil
		})
	}
	return topics
}

// tailStreams is Tail for the streams in the journal.
func (s *Source) tailStreams(ctx context.Context, q api.TailQuery, emit Emit) error {
	t := &tail{filter: q.Filter, emit: emit}
	logs, err := s.tailedLogs(&q)
	if err != nil {
		return err
	}
	changed := make(chan struct{}, 1) // gets a signal when a partition has new records
	for id, log := range logs {
		l := &Range{Log: log, Partition: id, Next: log.HighWatermark(), End: -1}
		if !q.Follow {
			l.End = l.Next
		}
		if q.Beginning {
			l.Next = log.StartOffset()
		}
		c, _ := s.Store.Stream(id.Stream)
		if own, ok := log.(*segstore.Log); ok && metadata.IsOrphan(id.Stream) && q.Beginning && c.Drains() { // earlier records are at the centre, and may be in the site's log
			l.Next = own.Released()
		}
		t.logs = append(t.logs, l)
		signal, unwatch := log.Watch()
		defer unwatch()
		if q.Follow {
			go forwardSignals(ctx, signal, changed)
		}
	}
	slices.SortFunc(t.logs, func(a, b *Range) int { return a.Partition.Compare(b.Partition) })
	return t.run(ctx, q.Follow, changed)
}

// tailedLogs returns the logs of the partitions in q. It opens those of the site at the same time, since the first answer of
// another gateway can take some time. A tail that follows the records goes on without the partitions that no gateway can read.
func (s *Source) tailedLogs(q *api.TailQuery) (map[metadata.PartitionID]fanout.Log, error) {
	logs := map[metadata.PartitionID]fanout.Log{}
	for _, log := range s.Store.Logs() {
		if isTailed(log.Partition().Stream, q) {
			logs[log.Partition()] = log
		}
	}
	var (
		mu      sync.Mutex
		failed  error
		opening sync.WaitGroup
	)
	for _, c := range s.SiteStreams() {
		for n := range c.Partitions {
			if !isTailed(c.Name, q) || metadata.IsAdopted(c.Name) { // orphaned records are read only from a copy here
				continue
			}
			opening.Go(func() {
				id := metadata.PartitionID{Stream: c.Name, Partition: n}
				log, err := s.Log(id)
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
func isTailed(name string, q *api.TailQuery) bool {
	switch {
	case metadata.IsTable(name):
		return false
	case q.Stream == metadata.RejectedStream:
		return metadata.IsRejected(name)
	case q.Stream != "":
		return name == q.Stream || metadata.IsOrphan(name) && metadata.Origin(name) == q.Stream
	}
	return !metadata.IsReserved(name) || metadata.IsOrphan(name) && metadata.Origin(name) != metadata.AuditStream
}

// forwardSignals sends a signal to the second channel for each from the first, until ctx ends.
func forwardSignals(ctx context.Context, from <-chan struct{}, to chan<- struct{}) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-from:
		}
		retry.Wake(to)
	}
}

// run emits the records in rounds. Records that arrive during a round wait for the next, so a busy partition delays no other.
func (t *tail) run(ctx context.Context, follow bool, changed <-chan struct{}) error {
	for {
		progress, err := t.round(ctx)
		if err != nil {
			return err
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

// round emits the batches that the partitions have now, the oldest first. It reports whether there were any.
func (t *tail) round(ctx context.Context) (progress bool, err error) {
	for _, l := range t.logs {
		if l.roundEnd = l.Log.HighWatermark(); l.End >= 0 {
			l.roundEnd = min(l.roundEnd, l.End)
		}
	}
	for ctx.Err() == nil {
		oldest, err := t.oldest()
		if err != nil || oldest == nil {
			return progress, err
		}
		if oldest.large {
			oldest.large = false
			if err := t.read(oldest); err != nil {
				return false, err
			}
		}
		if len(oldest.batches) == 0 {
			continue // retention has deleted the large batch
		}
		one, rest, err := batch.Next(oldest.batches)
		if err == nil {
			err = t.emitBatch(oldest, one)
		}
		if err == nil {
			err = oldest.setBatches(rest)
		}
		if err != nil {
			return false, err
		}
		progress = true
	}
	return false, ctx.Err()
}

// oldest returns the partition whose next batch is the oldest, or nil if the round has no more.
func (t *tail) oldest() (oldest *Range, err error) {
	for _, l := range t.logs {
		if err := t.read(l); err != nil {
			return nil, err
		}
		if len(l.batches) > t.readBytes() && len(t.logs) > 1 {
			l.batches, l.large = nil, true
		}
		if (len(l.batches) > 0 || l.large) && (oldest == nil || l.time < oldest.time) {
			oldest = l
		}
	}
	return oldest, nil
}

// readBytes returns the size of a read. A log returns more only if that is a single batch.
func (t *tail) readBytes() int {
	return min(max(readBytesTotal/len(t.logs), minReadBytes), maxReadBytes)
}

// read reads the next batches of a partition, unless it has some. It skips records that retention has deleted or flash has
// lost.
func (t *tail) read(l *Range) error {
	for len(l.batches) == 0 && !l.large && l.Next < l.roundEnd {
		before := l.Next
		buf, err := l.Log.Read(l.Next, nil, t.readBytes())
		var lost *segstore.CorruptError
		switch {
		case errors.Is(err, segstore.ErrOffsetOutOfRange):
			l.Next = max(l.Next, l.Log.StartOffset())
		case errors.As(err, &lost):
			l.Next = lost.LastOffset + 1
		case err != nil && l.End < 0 && l.isSiteLog():
			t.retry = time.After(retryPause)
		case err != nil:
			return err
		case len(buf) > 0:
			return l.setBatches(buf)
		}
		if l.Next == before {
			l.roundEnd = l.Next
		}
	}
	return nil
}

func (r *Range) setBatches(b []byte) error {
	if len(b) == 0 {
		r.batches = nil // frees the buffer
		return nil
	}
	h, err := batch.ParseHeader(b)
	r.batches, r.time = b, h.BaseTimestamp
	return err
}

// emitBatch emits the records of a batch that match the filter.
func (t *tail) emitBatch(l *Range, b []byte) error {
	h, err := batch.ParseHeader(b)
	if err != nil {
		return err
	}
	for r, err := range batch.Records(b, batch.MaxDecodedBytes) {
		if err != nil {
			return err
		}
		if r.Offset < l.Next {
			continue
		}
		rec := Record(l.Partition, &r)
		rec.Stream = metadata.Origin(rec.Stream)
		isAll := t.filter == "#" // also refused messages with an invalid topic, and records of Kafka clients without one
		if !isAll && (rec.Topic == "" || !packet.Match(t.filter, rec.Topic)) {
			continue
		}
		if err := t.emit(rec); err != nil {
			return err
		}
	}
	l.Next = h.NextOffset()
	return nil
}

// Record returns a stored record for output. It copies the record's bytes.
func Record(p metadata.PartitionID, r *batch.Record) *api.TailRecord {
	out := &api.TailRecord{
		Stream: p.Stream, Partition: p.Partition, Offset: r.Offset,
		Time: time.UnixMilli(r.Timestamp).UTC(), Topic: record.TopicOf(r), Key: string(r.Key),
	}
	out.SetValue(r.Value)
	for _, h := range r.Headers {
		out.Headers = append(out.Headers, api.TailHeader{Key: h.Key, Value: string(h.Value)})
	}
	return out
}

// RejectedReason returns the client and the reason if the record is a refused message, else "".
func RejectedReason(r *api.TailRecord) string {
	value := map[string]string{}
	for _, h := range r.Headers {
		value[record.CurrentName(h.Key)] = h.Value
	}
	reason := value[record.HeaderRejected]
	if client := value[record.HeaderClient]; reason != "" && client != "" {
		return client + ": " + reason
	}
	return reason
}
