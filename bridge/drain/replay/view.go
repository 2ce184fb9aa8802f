package replay

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"sort"
	"sync"

	"cistern/bridge/drain"
	"cistern/bridge/drain/rebatch"
	"cistern/bridge/record"
	"cistern/gossip/base/sched"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
)

const (
	// maxSpans bounds the size of a view's index. Spans start out minStride offsets long and grow as needed.
	maxSpans  = 128
	minStride = 64
	// recentMarks is enough to cover the batches of the last two reads, which is where the drain usually
	// continues.
	recentMarks = 64
	// viewEpoch is the leader epoch of every batch in a view.
	viewEpoch = 0
)

// reader holds the buffers that all views of a replay share, so that memory use does not depend on the number
// of partitions.
type reader struct {
	ctx       context.Context // the replay's context, because drain.Log.Read does not take one
	from, to  int64           // the time range, in Unix milliseconds; to is exclusive
	topic     string          // see Selection
	visitsAll bool            // a walk also visits the batches that are older than the time range
	shaper    *rebatch.Shaper

	mu      sync.Mutex
	headers [2]batch.RecordHeader // see writer.headersFor
	stored  logreader.Reader      // for its buffer
	records batch.RawReader
	builder batch.Builder
}

// view is a drain.Log that contains the records of a Source that are to be replayed. In this file, an offset
// is a position in the source, and an index is a position in the view, which the drain sees as an offset.
type view struct {
	*reader
	Source

	// Immutable after the search.
	spans    []span
	stride   int64         // maximum length of a span, in offsets
	excluded []drain.Range // records that the search could not read, even if they are repaired later
	total    int64         // number of records

	recent [recentMarks]mark // ring buffer; guarded by reader.mu
	marked int
}

// mark is a position at which a read can start: the first selected record at or after offset has this index.
type mark struct{ index, offset int64 }

// span is a section of the source that contains selected records. There are no selected records between
// spans.
type span struct {
	mark
	end int64 // the offset just past its last record
}

// gapError reports that the source can no longer return the records below next.
type gapError struct {
	next int64
	err  error
}

func (e *gapError) Error() string { return e.err.Error() }

var errTruncated = errors.New("the log was truncated during the replay")

// visitor is called with a record and the header of its batch. It returns false to stop the walk.
type visitor func(*batch.Raw, *batch.Header) bool

// walk visits the records with offsets in [from, to), possibly skipping those that are older than the time
// range. It returns a *gapError at records that have gone since the search. After any other error, a retry may
// succeed. The caller must hold reader.mu.
func (v *view) walk(from, to int64, visit visitor) (err error) {
	for from < to && err == nil {
		from, err = v.step(from, to, visit)
		// A gap that the search has found holds no selected record, so passing it shifts no index. For any other gap,
		// markAfter has to count, and gives up the records between two of them.
		if i := slices.IndexFunc(v.excluded, func(x drain.Range) bool { return x.From <= from && from < x.To }); i >= 0 {
			from, err = v.excluded[i].To, nil
		}
	}
	return err
}

// step performs one read of the source for walk. It returns the offset at which to continue, which is to if
// visit stopped the walk.
func (v *view) step(from, to int64, visit visitor) (next int64, err error) {
	if err := v.ctx.Err(); err != nil {
		return from, err
	}
	v.stored.Log = v.Log
	v.stored.Next = from
	v.stored.MaxBytes = drain.ChunkBytes
	var y sched.Yielder
	for b, gap := range v.stored.Batches() {
		y.Yield()
		if gap != nil {
			return from, &gapError{min(gap.To, to), gap.Cause}
		}
		more, err := v.visitBatch(b.Encoded, drain.Range{From: from, To: to}, visit)
		if err != nil {
			return from, &gapError{min(max(from+1, b.NextOffset()), to), err}
		}
		if !more || b.NextOffset() >= to {
			return to, nil
		}
		from = b.NextOffset()
	}
	if errors.Is(v.stored.Err, logreader.ErrNoRecords) { // the search has seen these records in this replica
		return from, &gapError{to, errTruncated}
	}
	return from, v.stored.Err
}

// visitBatch visits the records of a stored batch whose offsets are in the given range. An error means that
// the batch is damaged.
func (v *view) visitBatch(b []byte, in drain.Range, visit visitor) (more bool, err error) {
	v.shaper.Correct(b)
	h, err := batch.Verify(b) // verified here because the records will get a new CRC
	if err != nil {
		return false, err
	}
	if h.MaxTimestamp < v.from && !h.ClockUnset() && !v.visitsAll {
		return true, nil
	}
	if err := v.records.Reset(b, batch.MaxBuilderBytes); err != nil {
		return false, err
	}
	var r batch.Raw
	for {
		switch err := v.records.Next(&r); {
		case err == io.EOF:
			return true, nil
		case err != nil:
			return false, err
		case r.Offset >= in.From && r.Offset < in.To && !visit(&r, &h):
			return false, nil
		}
	}
}

func (v *view) matches(r *batch.Raw) bool {
	return v.from <= r.Timestamp && r.Timestamp < v.to && record.MatchesTopic(r, v.topic)
}

func (v *view) isSelected(r *batch.Raw) bool {
	contains := func(x drain.Range) bool { return x.From <= r.Offset && r.Offset < x.To }
	leftToDrain := slices.ContainsFunc(v.Backlog, contains) && !v.Skipped.Match(r)
	return v.matches(r) && !leftToDrain && !slices.ContainsFunc(v.excluded, contains)
}

// search is the state of a view's first pass.
type search struct {
	*view
	next, end int64 // the offsets that remain to be searched

	backlog, undated, unreadable int64 // see Progress
	cause                        error // the error for the first unreadable record
}

func (v *view) newSearch() *search {
	v.stride = minStride
	return &search{view: v, next: v.Log.OffsetForTime(max(v.Log.StartOffset(), v.Begin), v.from), end: v.End}
}

// advance searches one read's worth of the source. It may be called again after an error.
func (s *search) advance() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	isOlder := true // everything read so far is older than the range
	next, err := s.step(s.next, s.end, func(r *batch.Raw, h *batch.Header) bool {
		s.next = r.Offset + 1
		isOlder = false
		switch {
		case s.isSelected(r):
			s.add(r.Offset)
		case s.matches(r):
			s.backlog++
		case h.ClockUnset() && record.MatchesTopic(r, s.topic):
			s.undated++
		}
		return true
	})
	s.next = max(s.next, next)
	if gap, ok := errors.AsType[*gapError](err); ok {
		s.excluded = append(s.excluded, drain.Range{From: s.next, To: gap.next})
		s.unreadable += gap.next - s.next
		s.next = gap.next
		s.cause = cmp.Or(s.cause, gap.err)
		return nil
	}
	if err == nil && isOlder {
		// If retention has passed s.next, the next read has to report that.
		if later := s.Log.OffsetForTime(s.next, s.from); s.Log.StartOffset() <= s.next {
			s.next = max(s.next, later)
		}
	}
	return err
}

// add appends the record at offset to the view. If the index is full, it merges neighboring spans.
func (v *view) add(offset int64) {
	v.spans = v.join(v.spans, span{mark{v.total, offset}, offset + 1})
	v.total++
	for len(v.spans) > maxSpans {
		v.stride *= 2
		joined := v.spans[:0]
		for _, s := range v.spans {
			joined = v.join(joined, s)
		}
		v.spans = joined
	}
}

// join appends s to spans, merging it into the last span unless that would become too long.
func (v *view) join(spans []span, s span) []span {
	if n := len(spans); n > 0 && s.end-spans[n-1].offset <= v.stride {
		spans[n-1].end = s.end
		return spans
	}
	return append(spans, s)
}

// locate returns the nearest mark at or before index, and the mark at the end of its span.
func (v *view) locate(index int64) (begin, end mark) {
	i := sort.Search(len(v.spans), func(i int) bool { return v.spans[i].index > index })
	begin = v.spans[i-1].mark
	end = mark{v.total, v.spans[i-1].end}
	if i < len(v.spans) {
		end.index = v.spans[i].index
	}
	for _, m := range v.recent {
		if m.index <= index && m.index >= begin.index && m.offset > begin.offset {
			begin = m
		}
	}
	return begin, end
}

func (v *view) remember(m mark) {
	v.recent[v.marked%recentMarks] = m
	v.marked = (v.marked + 1) % recentMarks
}

// Read implements drain.Log. The first batch starts exactly at index. If records that the search found have
// disappeared since, it returns a *segstore.CorruptError with their indexes. The drain counts them and
// continues past them.
func (v *view) Read(index int64, buf []byte, maxBytes int) ([]byte, error) {
	if index >= v.total {
		return buf, nil
	}
	v.mu.Lock()
	defer v.mu.Unlock()
	defer v.builder.Reset()
	at, end := v.locate(index)
	for {
		w := writer{view: v, out: buf, limit: len(buf) + min(maxBytes, drain.ChunkBytes), first: index, next: at.index}
		err := v.walk(at.offset, end.offset, w.add)
		w.flush()
		if w.err != nil {
			return buf, w.err
		}
		if len(w.out) > len(buf) {
			return w.out, nil // any error is returned later, when the read reaches those records
		}
		if err == nil {
			err = &gapError{end.offset, errTruncated}
		}
		gap, ok := errors.AsType[*gapError](err)
		if !ok {
			return buf, err
		}
		if at, err = v.markAfter(gap, end); err != nil {
			return buf, err
		}
		if at.index > index {
			p := v.Partition()
			return buf, &segstore.CorruptError{Stream: p.Stream, Partition: p.Partition, FirstOffset: index, LastOffset: at.index - 1, Cause: gap}
		}
	}
}

// markAfter returns the mark just past a gap in the span that ends at end. The number of selected records in
// the gap is unknown, so it counts the ones after it.
func (v *view) markAfter(gap *gapError, end mark) (mark, error) {
	for {
		m := mark{end.index, gap.next}
		err := v.walk(m.offset, end.offset, func(r *batch.Raw, _ *batch.Header) bool {
			if v.isSelected(r) {
				m.index--
			}
			return true
		})
		if err == nil {
			v.remember(m)
			return m, nil
		}
		var isGap bool
		if gap, isGap = errors.AsType[*gapError](err); !isGap {
			return m, err
		}
	}
}

// writer builds the batches for one Read. They are small and uncompressed, like those from a trickle of
// records, so the drain merges them to a size that suits the link.
type writer struct {
	*view
	out   []byte
	limit int   // maximum len(out)
	first int64 // index of the first record to write
	next  int64 // index of the next selected record
	unset bool  // batch.Header.ClockUnset of the open batch
	err   error

	idEpoch  int32 // the leader epoch for which idPrefix is cached
	idPrefix string
}

// headersFor returns the headers to add to a record: the replay's marker, and the ID that the drain has given it.
func (w *writer) headersFor(r *batch.Raw, h *batch.Header) []batch.RecordHeader {
	if w.IDs == nil {
		return w.headers[:1]
	}
	if w.idPrefix == "" || w.idEpoch != h.LeaderEpoch {
		w.idEpoch = h.LeaderEpoch
		w.idPrefix = w.IDs(h.LeaderEpoch)
	}
	id := &w.headers[1]
	id.Value = record.AppendID(id.Value[:0], w.idPrefix, r.Offset)
	return w.headers[:]
}

// add is a visitor.
func (w *writer) add(r *batch.Raw, h *batch.Header) bool {
	if !w.isSelected(r) {
		return true
	}
	if w.next >= w.first && !w.extend(r, h) && !w.begin(r, h) {
		return false
	}
	w.next++
	return true
}

// extend adds a record to the open batch, if there is one and the record fits.
func (w *writer) extend(r *batch.Raw, h *batch.Header) bool {
	return w.builder.Count() > 0 && w.unset == h.ClockUnset() && w.builder.AppendRaw(r, w.headersFor(r, h), batch.SmallBytes)
}

// begin starts a new batch with a record. It returns false if the read is full.
func (w *writer) begin(r *batch.Raw, h *batch.Header) bool {
	w.flush()
	w.remember(mark{w.next, r.Offset})
	space := w.limit - len(w.out)
	switch {
	case w.err != nil:
		return false
	case w.next == w.first: // a read returns at least one batch, of any size
		if !w.builder.AppendRaw(r, w.headersFor(r, h), batch.MaxBuilderBytes) {
			w.err = fmt.Errorf("the record at offset %d is too large for a batch", r.Offset)
			return false
		}
	case space < batch.SmallBytes, !w.builder.AppendRaw(r, w.headersFor(r, h), space):
		return false
	}
	if w.unset = h.ClockUnset(); w.unset {
		w.builder.MarkClockUnset()
	}
	return true
}

// flush appends the open batch to out.
func (w *writer) flush() {
	count := w.builder.Count()
	start := len(w.out)
	if count == 0 {
		return
	}
	w.builder.SetCodec(metadata.CodecNone, 0)
	if w.builder.Size() > batch.SmallBytes { // the drain may send it unchanged
		w.builder.SetCodec(w.Codec, 0)
	}
	if w.out, w.err = w.builder.AppendTo(w.out, batch.NoProducer); w.err == nil {
		batch.Stamp(w.out[start:], w.next-int64(count), viewEpoch)
	}
	w.builder.Reset()
}

// Partition implements drain.Log, as do the methods below. The sink uses it to find the target.
func (v *view) Partition() metadata.PartitionID { return v.Log.Partition() }

// StartOffset always returns 0, because Read reports deleted records.
func (v *view) StartOffset() int64 { return 0 }

// HighWatermark returns the number of records.
func (v *view) HighWatermark() int64 { return v.total }

// EndOffset returns the number of records.
func (v *view) EndOffset() int64 { return v.total }

// EndOffsetForEpoch returns the end offset, since all batches have the same epoch.
func (v *view) EndOffsetForEpoch(int32) (int32, int64) { return viewEpoch, v.total }

// Watch returns a channel that is never signaled.
func (v *view) Watch() (<-chan struct{}, func()) { return nil, func() {} }
