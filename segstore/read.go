package segstore

import (
	"errors"
	"fmt"
	"io"
	"math"
	"slices"
	"sort"
	"syscall"

	"cistern/gossip/base/sched"
	"cistern/segstore/batch"
	"cistern/segstore/packed"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

// Read appends whole batches to buf and returns the result. The first batch contains offset and may start
// below it. The last one ends at or below the high watermark. Read appends at most maxSize bytes, but always
// at least one batch, unless offset is the high watermark, in which case it appends nothing.
//
// It returns [ErrOffsetOutOfRange] if offset is below the start offset or above the high watermark. It
// returns a [*CorruptError] if the batch is lost, meaning that the disk returned different bytes or no file
// contains it. After any other error, such as an [*UnreadableError], the caller should retry.
func (l *Log) Read(offset int64, buf []byte, maxSize int) ([]byte, error) {
	return l.readTo(l.visible, offset, buf, maxSize)
}

// bounds is a point-in-time view of the offsets between which a log may be read.
type bounds struct {
	start, limit int64
	truncations  uint64
	packChanges  uint64
	paced        bool // see ReadPaced
}

// visible returns the bounds for ordinary readers, which end at the high watermark.
func (l *Log) visible() bounds {
	l.mu.Lock()
	defer l.mu.Unlock()
	return bounds{start: l.start, limit: l.hw, truncations: l.truncations, packChanges: l.packs.changes}
}

// synced returns the bounds of the records that are on disk.
func (l *Log) synced() bounds {
	l.mu.Lock()
	defer l.mu.Unlock()
	return bounds{start: l.start, limit: l.end, truncations: l.truncations, packChanges: l.packs.changes}
}

func (l *Log) readTo(now func() bounds, offset int64, buf []byte, maxSize int) ([]byte, error) {
	for {
		b := now()
		out, err := l.read(offset, b, buf, maxSize)
		if provesDamage(err) { // unless the bytes were damaged on their way from the disk
			if out, err = l.read(offset, b, buf, maxSize); err == nil && now() == b {
				l.store.stats.damaged.Add(1)
			}
		}
		if err != nil {
			out, err = l.readFromMemory(offset, b, out, err, maxSize)
		}
		after := now()
		switch {
		case after.truncations != b.truncations:
			buf = out[:len(buf)] // the records may have been truncated during the read
		case err != nil && after.start > max(offset, b.start):
			buf = out[:len(buf)] // not lost: the record expired during the read, and its segment was freed
		case err != nil && after.packChanges != b.packChanges:
			buf = out[:len(buf)] // the record may have moved to a new pack
		default:
			err = l.store.readFailures.record(l, offset, err)
			if err != nil {
				l.reportUnreadable(err)
			} else if !l.store.lossesFinal.Load() {
				l.withdrawLosses(offsets{offset, batch.EndOffset(out[len(buf):])})
			}
			return out, err
		}
	}
}

// errNoBatch means that no batch in the journal contains the offset.
var errNoBatch = errors.New("no file has a batch with these offsets")

var errRecycled = errors.New("the segment was freed")

func (l *Log) read(offset int64, b bounds, buf []byte, maxSize int) ([]byte, error) {
	switch {
	case offset < b.start || offset > b.limit:
		return buf, fmt.Errorf("%s: requested offset %d, but the log has %d to %d: %w", l.Partition(), offset, b.start, b.limit-1, ErrOffsetOutOfRange)
	case offset == b.limit:
		return buf, nil
	}
	buf, ok, packErr := l.readPacked(offset, b, buf, maxSize)
	if ok {
		return buf, nil
	}
	buf, err := l.readJournal(offset, b, buf, maxSize)
	if err == nil {
		return buf, nil
	}
	if errors.Is(err, errRecycled) {
		err = l.corruptError(offset, offset, nil, 0, err) // unless the record has expired or moved; see readTo
	}
	err = joinLost(packErr, err)
	if lost, ok := errors.AsType[*CorruptError](err); ok {
		lost.LastOffset = max(lost.FirstOffset, min(lost.LastOffset, b.limit-1))
		for _, p := range l.packsIn(offsets{lost.FirstOffset, lost.LastOffset + 1}) {
			lost.exclude(p.offsets, offset)
		}
	}
	return buf, err
}

// exclude narrows the lost range, which contains offset, so that it omits the possibly readable records r on
// either side of offset.
func (e *CorruptError) exclude(r offsets, offset int64) {
	if r.next <= offset {
		e.FirstOffset = max(e.FirstOffset, r.next)
	} else if r.first > offset {
		e.LastOffset = min(e.LastOffset, r.first-1)
	}
}

// sizeBelow returns the size of the longest prefix of batches whose records are all below limit. The size
// exceeds maxSize only if the prefix is a single batch.
func sizeBelow(batches []byte, limit int64, maxSize int) (size int) {
	for h, one := range batch.All(batches) {
		if h.NextOffset() > limit || (size > 0 && size+len(one) > maxSize) {
			break
		}
		size += len(one)
	}
	return size
}

// readJournal is like read, but reads only from segments.
func (l *Log) readJournal(offset int64, b bounds, buf []byte, maxSize int) ([]byte, error) {
	run, err := l.locate(offset, b.limit)
	if err != nil {
		return buf, err
	}
	if !run.covers(offset) {
		return buf, l.corruptError(offset, run.firstOffset(b.limit)-1, run.seg, 0, errNoBatch)
	}
	return l.readRun(run, offset, b, buf, maxSize)
}

// run is a sequence of a log's batches within one segment.
type run struct {
	seg  *segmentInfo
	refs []segment.BatchRef // the first batch may contain the requested offset
	end  int64              // after refs, the log continues at this offset or later
}

func (r run) covers(offset int64) bool { return len(r.refs) > 0 && r.refs[0].Offset <= offset }

func (r run) firstOffset(limit int64) int64 {
	if len(r.refs) == 0 {
		return min(r.end, limit)
	}
	return r.refs[0].Offset
}

// locate returns the run that starts with the batch at offset. If the disk has lost that batch, the run
// starts with the log's next batch, or at limit.
func (l *Log) locate(offset, limit int64) (run, error) {
	if r, ok := l.lane.activeRun(l.ref, offset); ok {
		return r, nil
	}
	l.mu.Lock()
	i := sort.Search(len(l.extents), func(i int) bool { return l.extents[i].base > offset })
	if len(l.extents) == 0 {
		l.mu.Unlock()
		return run{end: limit}, nil
	}
	id := l.extents[max(i-1, 0)].segment
	lastID := uint64(math.MaxUint64)
	end := limit
	if i < len(l.extents) {
		lastID = l.extents[i].segment
		end = l.extents[i].base
	}
	l.mu.Unlock()
	for seg := l.store.segments.from(l.lane.index, id); seg != nil && seg.sealed.Load() && seg.id <= lastID; seg = l.store.segments.from(l.lane.index, seg.id+1) {
		x, err := l.store.indexOf(seg)
		if isDiskDamage(err) {
			return run{}, l.corruptError(offset, max(end, offset+1)-1, seg, 0, err)
		}
		if err != nil {
			return run{}, err
		}
		e := x[l.ref]
		if e == nil || len(e.Refs) == 0 || e.Next <= offset {
			continue
		}
		refs := e.Refs[e.Find(offset):]
		refs = refs[:sort.Search(len(refs), func(k int) bool { return refs[k].Offset >= max(end, offset+1) })]
		if len(refs) > 0 {
			return run{seg: seg, refs: refs, end: min(e.Next, max(end, offset+1))}, nil
		}
	}
	if r, ok := l.lane.activeRun(l.ref, end); ok { // all batches before the active segment are lost
		return r, nil
	}
	return run{end: max(end, offset+1)}, nil
}

// errUnclean is Linux's EUCLEAN, which indicates a corrupt file system. macOS does not define the name.
const errUnclean = syscall.Errno(117)

// isDiskDamage reports whether err indicates damage on the disk. Errors local to this process, such as too
// many open files, and errors due to freed segments do not count.
func isDiskDamage(err error) bool {
	return slices.ContainsFunc(diskDamageErrors, func(damage error) bool { return errors.Is(err, damage) })
}

// provesDamage reports whether the disk returned wrong or too few bytes. Open fails on any other error,
// because whatever it concluded from the missing data would remain in effect after the disk recovered.
func provesDamage(err error) bool { return isDiskDamage(err) && !isDeviceError(err) }

var diskDamageErrors = []error{packed.ErrDamaged, segment.ErrChecksum, segment.ErrNotWritten, io.EOF, syscall.EIO, syscall.ENODATA, syscall.EBADMSG, errUnclean, syscall.EILSEQ}

// A single device read covers at most maxReadSpan bytes. No more than half of them, plus maxSlack, may belong
// to other partitions.
const (
	maxReadSpan = 1 << 20
	maxSlack    = 16 << 10
)

// readRun reads the batches of a run, coalescing neighboring batches into a single read.
func (l *Log) readRun(r run, offset int64, b bounds, buf []byte, maxSize int) ([]byte, error) {
	start := len(buf)
	prevEnd := int64(-1)
	err := l.store.files.with(slotFile(r.seg.slot), func(f vfs.File) error {
		var y sched.Yielder
		for i := 0; i < len(r.refs); {
			y.Yield()
			n := r.span(i, maxSize-(len(buf)-start))
			if n == 0 && len(buf) > start {
				return nil
			}
			n = max(n, 1)
			out, more, err := l.readSpan(f, r, i, n, offset, b, &prevEnd, buf)
			if err != nil && n > 1 && len(out) == len(buf) {
				n = 1 // one damaged page fails the whole read
				out, more, err = l.readSpan(f, r, i, n, offset, b, &prevEnd, buf)
			}
			buf = out
			if err != nil || !more {
				return err
			}
			i += n
		}
		return nil
	})
	if len(buf) > start {
		return buf, nil // the next read returns the error
	}
	if err != nil && l.store.segments.get(r.seg.id) == nil {
		return buf, errRecycled
	}
	return buf, err
}

// readSpan reads n batches of a run with a single read and appends them to buf, omitting the bytes between
// them. *prevEnd is the end offset of the last batch read. If the next batch starts later than that, readSpan
// stops, and the next read returns the error. more is false if it stopped at such a gap or at the limit.
func (l *Log) readSpan(f vfs.File, r run, i, n int, offset int64, b bounds, prevEnd *int64, buf []byte) (out []byte, more bool, err error) {
	first, last := r.refs[i], r.refs[i+n-1]
	start := len(buf)
	size := int(last.Pos + last.Len - first.Pos)
	buf = slices.Grow(buf, size)[:start+size]
	span := buf[start:]
	if err := l.store.pacer.readAt(f, span, int64(first.Pos), b.paced); err != nil {
		return buf[:start], false, l.corruptError(first.Offset, r.lastOffset(i), r.seg, int64(first.Pos), err)
	}
	end := start
	identity := segment.NewIdentity(l.store.id, r.seg.id)
	for k := i; k < i+n; k++ {
		ref := r.refs[k]
		if *prevEnd >= 0 && ref.Offset > *prevEnd {
			return buf[:end], false, nil
		}
		payload, next, err := l.checkFrame(span[ref.Pos-first.Pos:][:ref.Len], identity, ref)
		if err == nil && next <= offset {
			err = errNoBatch
			ref.Offset = offset
		}
		if err != nil {
			return buf[:end], false, l.corruptError(ref.Offset, r.lastOffset(k), r.seg, int64(ref.Pos), err)
		}
		if next > b.limit {
			return buf[:end], false, nil
		}
		end += copy(buf[end:], payload)
		*prevEnd = next
	}
	return buf[:end], true, nil
}

// span returns how many batches, starting at index i, to fetch in one read. They must be close together and
// total at most size bytes.
func (r run) span(i, size int) int {
	n := 0
	used := 0
	slack := 0
	for k := i; k < len(r.refs); k++ {
		if k > i {
			slack += int(r.refs[k].Pos) - int(r.refs[k-1].Pos+r.refs[k-1].Len)
		}
		used += int(r.refs[k].Len) - segment.FrameHeaderLen
		if used > size || slack > maxSlack+used || used+slack > maxReadSpan {
			break
		}
		n++
	}
	return n
}

// lastOffset returns the highest offset that batch i could contain.
func (r run) lastOffset(i int) int64 {
	if i+1 < len(r.refs) {
		return r.refs[i+1].Offset - 1
	}
	return r.end - 1
}

// checkFrame verifies that a frame holds the batch that ref points to. It returns the batch and the offset
// after it.
func (l *Log) checkFrame(b []byte, identity segment.Identity, ref segment.BatchRef) ([]byte, int64, error) {
	f, _, err := segment.ParseFrame(b, identity, int64(ref.Pos))
	if err != nil {
		return nil, 0, err
	}
	h, err := batch.ParseHeader(f.Payload)
	if err != nil {
		return nil, 0, err
	}
	frameMatches := f.Type == segment.FrameBatch && f.Partition == l.ref
	batchMatches := h.BaseOffset == ref.Offset && h.Size() == len(f.Payload)
	if !frameMatches || !batchMatches {
		return nil, 0, fmt.Errorf("found a %s of partition %d at offset %d instead", f.Type, f.Partition, h.BaseOffset)
	}
	return f.Payload, h.NextOffset(), nil
}

func (l *Log) corruptError(first, last int64, seg *segmentInfo, pos int64, cause error) error {
	e := &CorruptError{Stream: l.Partition().Stream, Partition: l.Partition().Partition, FirstOffset: first, LastOffset: max(first, last),
		Position: pos, Cause: cause}
	if seg != nil {
		e.File = slotName(seg.slot)
	}
	return e
}
