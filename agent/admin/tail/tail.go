// Package tail reads committed records for people: oldest first for `cistern tail` ([Source.Tail]), and newest
// first for the web UI ([Backward]). It reads from the logs, so ingest never waits for it, and it limits the
// CPU time that the web UI's readers take together ([Throttle]). Both export records as [CSV].
package tail

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"cistern/agent/api"
	"cistern/bridge/interest"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/fault"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
)

// A tail buffers the next batches of each partition, and divides readBytesTotal among the partitions.
const minReadBytes, maxReadBytes, readBytesTotal = 4 << 10, 64 << 10, 1 << 20

// Emit receives one record. Returning an error ends the tail.
type Emit = func(*api.TailRecord) error

// Source provides the records of a gateway.
type Source struct {
	Store *segstore.Store
	// Image returns the site's metadata, which is empty if the gateway is not a member of a site. Log opens
	// its partitions.
	Image    func() *metadata.Image
	Log      func(metadata.PartitionID) (fanout.Log, error)
	DLQ      func(context.Context, api.TailQuery, Emit) error // the tail of metadata.DLQStream
	KeptFrom func(metadata.PartitionID) int64                 // the offset of the first message that still waits, in a log of rejected ones
	Clock    Clock                                            // nil to leave the timestamps as they are stored
	Interest *interest.Registry                               // may be nil
	Throttle *Throttle                                        // for queries with a Viewer
}

// tail is the state of one tail request.
type tail struct {
	filter  string
	viewer  api.Viewer // nil if all topics may be read
	period  period
	meter   *Meter // nil to read at full speed
	emit    Emit
	onGap   func(api.TailGap) error // nil unless the tail follows
	logs    []*Range
	changed chan struct{} // signaled when a followed log has new records
	missing error         // the first records that could not be read
}

// Range is the records of a partition that have yet to be read: those from Next to End-1.
type Range struct {
	Log       fanout.Log
	Partition metadata.PartitionID
	Next      int64
	End       int64 // -1 to follow the log

	storedEnd int64  // the high watermark when the tail began
	passEnd   int64  // the offset at which the current tail.pass stops
	batches   []byte // buffered batches, starting at Next
	time      int64  // timestamp of the first record in batches, in Unix ms
	hasBegun  bool   // a batch has been read
	large     bool   // the next batch is too large to buffer; only its time is kept
}

// Emit emits the records of the range that match an MQTT topic filter.
func (r *Range) Emit(ctx context.Context, filter string, emit Emit) error {
	t := &tail{filter: filter, emit: emit, logs: []*Range{r}}
	return t.pass(ctx)
}

// isSiteLog reports whether the records may come from other gateways, in which case most read errors are
// temporary.
func (r *Range) isSiteLog() bool {
	_, isOwn := r.stored().(*segstore.Log)
	return !isOwn
}

// errLimitReached ends a tail that has emitted the requested number of records.
var errLimitReached = errors.New("enough")

// pollInterval is how often a following tail looks for more logs, and retries reads that no gateway could serve.
const pollInterval = time.Second

// Tail emits the records that q selects. In a site it covers all partitions, including those without a local
// replica. Without q.Follow it emits all that it can read, and then fails if records may be missing.
func (s *Source) Tail(ctx context.Context, q api.TailQuery, emit Emit) error {
	read := s.tailStreams
	remaining := q.Limit
	if q.Stream == metadata.DLQStream {
		read = s.tailDLQ
	}
	err := read(ctx, q, func(r *api.TailRecord) error {
		if err := emit(r); err != nil {
			return err
		}
		remaining--
		if remaining == 0 { // never if q.Limit is 0
			return errLimitReached
		}
		return nil
	})
	if errors.Is(err, errLimitReached) {
		return nil
	}
	return err
}

// tailDLQ implements Tail for the dead-letter queue. That is small, so it finds the last records by counting
// all of them first.
func (s *Source) tailDLQ(ctx context.Context, q api.TailQuery, emit Emit) error {
	q.Beginning = q.Beginning || q.Last > 0 || !q.Since.IsZero()
	period := s.periodOf(&q)
	skip := -q.Last
	if q.Last > 0 {
		stored := q
		stored.Follow = false
		if err := s.DLQ(ctx, stored, period.filter(func(*api.TailRecord) error { skip++; return nil })); err != nil {
			return err
		}
	}
	return s.DLQ(ctx, q, period.filter(func(r *api.TailRecord) error {
		if skip > 0 {
			skip--
			return nil
		}
		return emit(r)
	}))
}

// Limits of RecentTopics.
const (
	recentRecords    = 2000 // per partition
	recentAge        = time.Hour
	recentTopics     = 10_000
	recentTopicBytes = 1024
	recentTimeout    = 2 * time.Second
)

// RecentTopics maps the MQTT topics of the most recent client records to their streams. The result is only a
// sample: it omits whatever can't be read in time.
func (s *Source) RecentTopics(ctx context.Context) map[string]string {
	ctx, cancel := context.WithTimeout(ctx, recentTimeout)
	defer cancel()
	logs, _ := s.tailedLogs("")
	topics := map[string]string{}
	now := s.Now()
	for id, log := range logs {
		if metadata.IsReserved(id.Stream) || metadata.IsDownlink(id.Stream) {
			continue
		}
		end := log.HighWatermark()
		last := &Range{Log: s.corrected(log), Partition: id, Next: max(log.StartOffset(), end-recentRecords), End: end}
		_ = last.Emit(ctx, "#", func(r *api.TailRecord) error {
			isRecent := now.Sub(r.Time) < recentAge
			if isRecent && len(topics) < recentTopics && len(r.Topic) <= recentTopicBytes {
				topics[r.Topic] = id.Stream
			}
			return nil
		})
	}
	return topics
}

// tailStreams implements Tail for the streams in the journal.
func (s *Source) tailStreams(ctx context.Context, q api.TailQuery, emit Emit) error {
	if !metadata.IsReserved(q.Stream) {
		// A tail begins after the messages that have already arrived. Later ones may wait for a shared commit.
		s.Interest.Await(ctx, []string{q.Filter})()
	}
	t := &tail{filter: q.Filter, viewer: q.Viewer, period: s.periodOf(&q), emit: emit}
	if q.Viewer != nil {
		t.meter = s.Throttle.NewMeter()
	}
	began := moment{time.Now(), s.Image()}
	var unavailable error
	t.logs, unavailable = s.Stored(ctx, q.Stream)
	mustExist := q.Stream != "" && !metadata.IsReserved(q.Stream) // internal streams are created on first use
	hasNoPartitions := unavailable == nil && len(t.logs) == 0
	if mustExist && hasNoPartitions {
		return fault.NotFound.Errorf("there is no stream %q; `cistern status --wide` lists the streams", q.Stream)
	}
	if err := t.seek(ctx, &q); err != nil {
		return err
	}
	if !q.Follow {
		return t.finish(ctx, unavailable)
	}
	ctx, cancel := context.WithCancel(ctx) // ends the watches
	defer cancel()
	t.changed = make(chan struct{}, 1)
	t.onGap = q.OnGap
	for _, l := range t.logs {
		t.follow(ctx, l)
	}
	for poll := time.Tick(pollInterval); ; {
		if err := t.pass(ctx); err != nil {
			return err
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-t.changed:
		case <-poll:
			s.addLogs(ctx, t, &q, began)
		}
		t.meter.Restart()
	}
}

// finish makes the only pass of a tail that does not follow. It reports missing records even if the tail has reached its limit.
func (t *tail) finish(ctx context.Context, unavailable error) error {
	err := t.pass(ctx)
	if err != nil && !errors.Is(err, errLimitReached) {
		return cmp.Or(unavailable, err)
	}
	return cmp.Or(unavailable, t.missing)
}

// notifier is implemented by the store's logs and by the site's.
type notifier interface {
	Notify(chan struct{}) (end func())
}

// follow removes the end of a range, and has its log signal t.changed until ctx is canceled.
func (t *tail) follow(ctx context.Context, l *Range) {
	l.End = -1
	context.AfterFunc(ctx, l.stored().(notifier).Notify(t.changed))
}

// addLogs makes t follow the logs that have been created, or have become reachable, since it began.
func (s *Source) addLogs(ctx context.Context, t *tail, q *api.TailQuery, began moment) {
	logs, _ := s.tailedLogs(q.Stream) // the next call tries the others again
	next := map[metadata.PartitionID]int64{}
	t.logs = slices.DeleteFunc(t.logs, func(l *Range) bool {
		if logs[l.Partition] == l.stored() {
			delete(logs, l.Partition)
		}
		if own, ok := l.stored().(*segstore.Log); ok {
			l.Partition = own.Partition() // if it was orphaned, a new log has its name
		}
		next[l.Partition] = l.Next
		log, ok := logs[l.Partition]
		return ok && log != l.stored() // when this gateway joins a site, the site's log replaces the store's
	})
	for id, log := range logs {
		if metadata.IsOrphan(id.Stream) {
			continue // it gets no new records, and t may have emitted the others under its previous name
		}
		l := s.rangeOf(id, log)
		switch {
		case !q.Since.IsZero():
			l.storedEnd = l.firstAfter(began, s.Now())
			l.SkipBefore(q.Since)
			l.Next = min(l.Next, l.storedEnd)
		case !q.Beginning:
			l.Next = l.firstAfter(began, s.Now())
		}
		l.Next = max(l.Next, next[id])
		t.follow(ctx, l)
		t.logs = append(t.logs, l)
	}
}

// seek moves the start of each range to the first record that q asks for.
func (t *tail) seek(ctx context.Context, q *api.TailQuery) error {
	for _, l := range t.logs {
		l.storedEnd = l.End
		switch {
		case !q.Since.IsZero():
			l.SkipBefore(q.Since)
		case !q.Beginning && q.Last == 0:
			l.Next = l.End
		}
	}
	if q.Last == 0 {
		return nil
	}
	newest := NewBackward(t.logs, Selection{Meter: t.meter})
	newest.selects = t.selects
	first := map[metadata.PartitionID]int64{}
	for found := int64(0); found < q.Last; {
		m, more, err := newest.Next(ctx)
		if err != nil {
			return err
		}
		if !more {
			break
		}
		if m != nil {
			first[m.Partition] = m.Offset
			found++
		}
	}
	for _, l := range t.logs {
		if offset, ok := first[l.Partition]; ok {
			l.Next = offset
		} else {
			l.Next = l.End
		}
	}
	if q.Follow {
		return nil // like the tail itself, skip partitions that are unavailable
	}
	return newest.Skipped()
}

// pass emits the batches that the partitions hold now, oldest first. Records that arrive meanwhile wait for the
// next pass, so that a busy partition can't starve the others.
func (t *tail) pass(ctx context.Context) error {
	for _, l := range t.logs {
		l.passEnd = l.Log.HighWatermark()
		if l.End >= 0 {
			l.passEnd = min(l.passEnd, l.End)
		}
	}
	for ctx.Err() == nil {
		oldest, err := t.oldest()
		if err != nil || oldest == nil {
			return err
		}
		if oldest.large {
			oldest.large = false
			if err := t.read(oldest); err != nil {
				return err
			}
		}
		if len(oldest.batches) == 0 {
			continue // retention has deleted the large batch
		}
		h, one, rest, err := batch.Cut(oldest.batches)
		if err == nil {
			err = t.emitBatch(oldest, &h, one)
		}
		if err == nil {
			err = oldest.setBatches(rest)
		}
		if err == nil {
			err = t.meter.Pause(ctx)
		}
		if err != nil {
			return err
		}
	}
	return ctx.Err()
}

// oldest returns the partition whose next batch is the oldest, or nil if the pass is complete.
func (t *tail) oldest() (oldest *Range, err error) {
	for _, l := range t.logs {
		if err := t.read(l); err != nil {
			return nil, err
		}
		if len(l.batches) > t.readBytes() && len(t.logs) > 1 {
			l.batches = nil
			l.large = true
		}
		hasNext := len(l.batches) > 0 || l.large
		if hasNext && (oldest == nil || l.time < oldest.time) {
			oldest = l
		}
	}
	return oldest, nil
}

// readBytes returns the size of a read. A log returns more than this only if a single batch is larger.
func (t *tail) readBytes() int {
	return min(max(readBytesTotal/len(t.logs), minReadBytes), maxReadBytes)
}

// read buffers the next batches of a partition, unless some are buffered already. It skips records that were
// deleted by retention or lost on disk.
func (t *tail) read(l *Range) error {
	for len(l.batches) == 0 && !l.large && l.Next < l.passEnd {
		batches, gap, err := logreader.Read(paced(l.Log), l.Next, nil, t.readBytes())
		willRetry := l.End < 0 && l.isSiteLog() // in the next pass
		switch {
		case gap != nil:
			hasNewRecords := l.End < 0 && gap.To > l.storedEnd
			startsLater := errors.Is(gap.Cause, logreader.ErrDeleted) && !l.hasBegun && !hasNewRecords
			if startsLater {
				l.Next = gap.To
			} else if err := t.skip(l, gap.To, gap.Cause); err != nil {
				return err
			}
		case err == nil:
			l.hasBegun = true
			return l.setBatches(batches)
		case willRetry:
			l.passEnd = l.Next
		case errors.Is(err, logreader.ErrNoRecords):
			t.noteMissing(l, err)
			l.passEnd = l.Next
		default:
			return err
		}
	}
	return nil
}

// skip reports that the records from l.Next to end-1 are gone, and moves past them.
func (t *tail) skip(l *Range, end int64, cause error) error {
	t.noteMissing(l, cause)
	gap := api.TailGap{Stream: shownName(l.Partition.Stream), Partition: l.Partition.Partition, From: l.Next, To: end, Reason: cause.Error()}
	l.Next = end
	if t.onGap == nil {
		return nil
	}
	return t.onGap(gap)
}

// noteMissing notes that the records at l.Next can't be read.
func (t *tail) noteMissing(l *Range, cause error) {
	if t.missing == nil {
		t.missing = fmt.Errorf("records of %s are missing at offset %d: %w", l.Partition, l.Next, cause)
	}
}

func (r *Range) setBatches(b []byte) error {
	if len(b) == 0 {
		r.batches = nil // frees the buffer
		return nil
	}
	h, err := batch.ParseHeader(b)
	r.batches = b
	r.time = h.BaseTimestamp
	return err
}

// emitBatch emits the records of a batch that match the filter.
func (t *tail) emitBatch(l *Range, h *batch.Header, b []byte) error {
	for r, err := range batch.Records(b, batch.MaxDecodedBytes) {
		if err != nil {
			return t.skip(l, h.NextOffset(), err) // the rest of the batch is a gap, as it is for every other reader
		}
		if r.Offset < l.Next {
			continue
		}
		l.Next = r.Offset + 1
		if !t.selects(l, &r, h.ClockUnset()) {
			continue
		}
		rec := Record(l.Partition, &r, h.ClockUnset())
		rec.Stream = shownName(rec.Stream)
		if err := t.emit(rec); err != nil {
			return err
		}
	}
	l.Next = h.NextOffset()
	return nil
}

// selects reports whether the tail emits a record of l. isUndated is as for [Record].
func (t *tail) selects(l *Range, r *batch.Record, isUndated bool) bool {
	return t.matches(r) && !isInternal(l.Partition.Stream, r) && t.period.includes(l, r, isUndated)
}

// isInternal reports whether a record is one of the downlink's control records or admin requests, rather than a message.
func isInternal(stream string, r *batch.Record) bool {
	return metadata.Origin(stream) == metadata.CommandsStream && bytes.HasPrefix(record.TopicBytes(r), []byte("$"))
}

// matches reports whether a record's topic matches the filter, and the viewer may read it.
func (t *tail) matches(r *batch.Record) bool {
	if t.filter == "#" && t.viewer == nil {
		return true // also for rejected messages with an invalid topic, and Kafka records with none
	}
	topic := record.TopicOf(r)
	if topic == "" || !packet.Match(t.filter, topic) {
		return false
	}
	return t.viewer == nil || t.viewer.MayReceive(topic)
}
