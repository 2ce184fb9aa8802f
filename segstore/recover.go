package segstore

import (
	"errors"
	"fmt"
	"math"
	"slices"

	"cistern/gossip/base/incident"
	"cistern/gossip/metadata"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

// replayLast replays the lane's newest segment that has a complete commit, or returns nil if there is none.
// If that segment's snapshot is partial, the segments with the other parts are replayed first. Any newer
// segments have no acknowledged commits, so their slots become spare.
func (ln *lane) replayLast(segs []slotInfo) (r *replay, err error) {
	ln.seq = 1
	from := 0
	last := -1
	for i := len(segs) - 1; i >= 0; i-- {
		p, used, err := ln.peek(segs[i])
		if err != nil {
			return nil, err
		}
		if last < 0 && !used && !segs[i].sealed {
			ln.store.recycle(segs[i])
			continue
		}
		last = max(last, i)
		from = i
		if p != nil {
			ln.parts = slices.Insert(ln.parts, 0, *p)
		}
		if _, ok := completeFrom(ln.parts); ok {
			break
		}
	}
	if last < 0 {
		return nil, nil
	}
	ln.firstNeeded.Store(segs[from].id)
	snapshot := &snapshot{}
	for i := from; i <= last; i++ {
		if r, err = ln.replay(segs[:last+1], i); err != nil {
			return nil, err
		}
		if r.snapshot != nil {
			snapshot = r.snapshot
		}
	}
	r.snapshot = snapshot
	r.live = map[uint64]bool{}
	for _, seg := range snapshot.Live {
		r.live[seg.ID] = true
	}
	ln.seq = max(r.lastSeq, r.slot.last) + 1
	ln.syncedSeq.Store(ln.seq - 1)
	ln.store.clock.ageBase = max(ln.store.clock.ageBase, r.age, r.slot.age)
	return r, nil
}

var errSeen = errors.New("seen")

// peek reads the first complete commit of a segment and returns the key range of its snapshot. used reports
// whether there is such a commit.
func (ln *lane) peek(f slotInfo) (p *snapshotPart, used bool, err error) {
	_, _, err = ln.store.scan(f.slot, 0, func(c segment.Commit) error {
		used = true
		if len(c.Frames) == 0 || c.Frames[0].Type != segment.FrameSnapshot {
			return errSeen
		}
		snap, err := parseSnapshot(c.Frames[0].Payload)
		p = &snapshotPart{f.id, snap.From, snap.To}
		return errors.Join(err, errSeen)
	}, func(*segment.Damage) {})
	if errors.Is(err, errSeen) || (f.sealed && provesDamage(err)) {
		err = nil
	}
	return p, used, err
}

// seqEnd returns the sequence number following a segment's last commit, or 0 if it is unknown. Without a
// footer, this is the first sequence number of the next segment that has a commit. A segment with no commit
// proves nothing: its first commit was torn by a power failure, and the lane may have continued in the
// previous segment.
func (ln *lane) seqEnd(f slotInfo, later []slotInfo) (uint64, error) {
	if f.sealed {
		return f.last + 1, nil
	}
	for _, next := range later {
		if next.sealed {
			return next.first, nil
		}
		if _, used, err := ln.peek(next); used || err != nil {
			return next.first, err
		}
	}
	return 0, nil
}

// replay applies the frames of one segment. If the segment is sealed, the logs' end offsets are taken from
// its footer, because the disk may have lost the last commits.
func (ln *lane) replay(segs []slotInfo, i int) (*replay, error) {
	ln.store.opened.Scanned++
	f := segs[i]
	r := &replay{lane: ln, at: i, slot: f, index: segment.Index{}}
	seqEnd, err := ln.seqEnd(f, segs[i+1:])
	if err != nil {
		return nil, err
	}
	ln.header, r.end, err = ln.store.scan(f.slot, seqEnd, r.commit, func(d *segment.Damage) { ln.store.reportDamage(ln, d) })
	ln.header.Lane = f.lane
	if f.sealed && provesDamage(err) {
		err = nil // the loss is reported below
	}
	if f.sealed && r.lastSeq != f.last {
		ln.store.reportDamage(ln, &segment.Damage{SegmentID: f.id, From: r.end, To: f.size,
			FirstSeq: max(r.lastSeq+1, f.first), LastSeq: f.last, Cause: errors.New("commits listed in its footer can't be read")})
	}
	for _, h := range f.logs {
		if l := ln.store.refs[h.ref]; l != nil && h.bytes > 0 {
			l.end = h.next
		}
	}
	return r, err
}

// expiredSegments returns a function that reports whether a segment has expired according to the newest
// snapshot of each lane. Segments started after those snapshots are live. It also reports damage for live
// segments that cannot be read.
func (s *Store) expiredSegments(last []*replay, bySlot map[uint32]slotInfo) func(id uint64) bool {
	gone := func(id uint64) bool {
		return slices.ContainsFunc(last, func(r *replay) bool {
			return r != nil && id <= r.snapshot.Last && !r.live[id]
		})
	}
	seen := map[uint64]bool{} // found in any file, since files may have been renamed
	for _, f := range bySlot {
		seen[f.id] = true
	}
	for _, r := range last {
		if r == nil {
			continue
		}
		for _, seg := range r.snapshot.Live {
			now := bySlot[seg.Slot]
			accountedFor := now.id >= seg.ID || seen[seg.ID]
			if accountedFor || seg.Begun || gone(seg.ID) {
				continue
			}
			seen[seg.ID] = true
			cause := now.damaged
			if cause == nil {
				cause = errors.New("the file is empty or missing")
			}
			s.reportDamage(r.lane, &segment.Damage{SegmentID: seg.ID, To: s.cfg.SegmentBytes, Cause: cause})
		}
	}
	return gone
}

// adopt adds the lane's live segments to the store and opens the last one for writing.
func (ln *lane) adopt(segs []slotInfo, last *replay, expired func(uint64) bool) error {
	older := segs[:last.at]
	for i, f := range older {
		if expired(f.id) {
			ln.store.recycle(f)
			continue
		}
		if err := ln.adoptOlder(f, segs[i+1:]); err != nil {
			return err
		}
	}
	// In every log, the last segment's batches must be applied after those of older segments.
	seg := ln.info(last.slot)
	ln.store.segments.add(seg)
	if last.slot.sealed {
		ln.apply(seg.id, last.slot.logs)
		return nil
	}
	ln.apply(seg.id, summarize(last.index))
	seg.lastSeq = ln.seq - 1
	seg.age = last.age
	ln.active = seg
	ln.activeIndex = last.index
	_, ln.batches = last.index.Counts()
	ln.pos = last.end
	ln.slot = seg.slot
	ln.minClass = forLocal // the segment may be part of the local reserve
	var err error
	if ln.file, err = ln.store.fs.Open(ln.store.pool.path(seg.slot)); err != nil {
		return err
	}
	ln.reportTornCommit()
	// Commits accepted by the scan may exist only in the page cache, if the process was killed between a
	// write and its sync. They must be on disk before anyone reads them.
	return ln.file.Sync()
}

// reportTornCommit logs a warning if the active segment ends with an unreadable commit whose header is
// intact. A power failure during the write leaves an unacknowledged commit in this state, but so does a disk
// that damages it after the flush, and the two cases are indistinguishable.
func (ln *lane) reportTornCommit() {
	b := make([]byte, segment.CommitHeaderLen)
	if _, err := ln.file.ReadAt(b, ln.pos); err != nil {
		return // the scan read it a moment ago, or the segment is full
	}
	if h, err := segment.ParseCommitHeader(b, segment.NewIdentity(ln.store.id, ln.active.id)); err == nil && h.Seq == ln.seq {
		ln.store.log.Warn("the journal ends with a commit that can't be read", incident.TornCommit.Attr(), "lane", ln.name(), "bytes", h.Length)
	}
}

// adoptOlder adds a sealed segment to the store. If its footer was lost in a power failure, the footer is
// rebuilt by scanning up to the next segment's first commit.
func (ln *lane) adoptOlder(f slotInfo, later []slotInfo) error {
	seg := ln.info(f)
	if !f.sealed {
		nextFirst, err := ln.seqEnd(f, later)
		if err != nil {
			return err
		}
		x, err := ln.rebuildFooter(f, seg, nextFirst)
		if err != nil {
			return err
		}
		f.logs = summarize(x)
	}
	seg.sealed.Store(true)
	ln.store.segments.add(seg)
	ln.apply(f.id, f.logs)
	return nil
}

// rebuildFooter scans a segment and writes its missing footer.
func (ln *lane) rebuildFooter(f slotInfo, seg *segmentInfo, nextFirst uint64) (segment.Index, error) {
	ln.store.opened.Scanned++
	x, t, err := ln.store.scanIndex(f.slot, f.lane, nextFirst, func(d *segment.Damage) { ln.store.reportDamage(ln, d) })
	if err != nil {
		return nil, err
	}
	if t.LastSeq+1 < nextFirst {
		ln.store.reportDamage(ln, &segment.Damage{SegmentID: f.id, From: int64(t.Used), To: f.size, FirstSeq: t.LastSeq + 1, LastSeq: nextFirst - 1,
			Cause: errors.New("commits preceding the next segment can't be read")})
	}
	seg.lastSeq = t.LastSeq
	seg.age = t.AgeMillis
	file, err := ln.store.fs.Open(ln.store.pool.path(f.slot))
	if err != nil {
		return nil, err
	}
	defer file.Close()
	if _, err := writeFooter(file, segment.Footer{Trailer: t, Index: x}, f.size); err != nil {
		ln.store.log.Warn("footer not written; the segment will be scanned at each start", "lane", ln.name(), "segment", f.id, "error", err)
	}
	return x, nil
}

// apply adds a segment to the logs that have records in it. Segments must be applied oldest first.
func (ln *lane) apply(id uint64, holds []logRange) {
	for _, h := range holds {
		l := ln.store.refs[h.ref]
		if l == nil {
			ln.store.log.Error("a segment holds batches of an unknown partition", incident.DiskDamage.Attr(), "segment", id, "partition", h.ref)
			continue
		}
		if h.truncatedTo >= 0 {
			l.truncateExtents(id, h.truncatedTo)
			for i := range l.packs.segmentsAtOpen {
				l.packs.segmentsAtOpen[i].next = min(l.packs.segmentsAtOpen[i].next, h.truncatedTo)
			}
		}
		if h.bytes > 0 {
			l.extend(id, h.base, h.times)
			l.bytes += h.bytes
			l.packs.segmentsAtOpen = append(l.packs.segmentsAtOpen, heldRange{offsets{h.base, h.next}, id, h.bytes})
		}
	}
}

func (ln *lane) info(f slotInfo) *segmentInfo {
	seg := &segmentInfo{id: f.id, slot: f.slot, lane: f.lane, firstSeq: f.first, lastSeq: f.last, age: f.age, size: f.size}
	seg.sealed.Store(f.sealed)
	return seg
}

// scan is like segment.Scan for the segment in a slot, but also returns the header.
func (s *Store) scan(slot uint32, seqEnd uint64, fn func(segment.Commit) error, damaged func(*segment.Damage)) (h segment.Header, end int64, err error) {
	err = withFile(s.fs, s.pool.path(slot), func(file vfs.File, size int64) (err error) {
		if h, _, err = s.header(file, size); err != nil {
			return fmt.Errorf("%s: %w", slotName(slot), err)
		}
		end, err = segment.Scan(file, h, seqEnd, fn, damaged)
		return err
	})
	return h, end, err
}

// header reads a segment's header. If the disk has lost that page, the header is reconstructed from commit
// headers. In that case found is true and the lane is unknown.
func (s *Store) header(f vfs.File, size int64) (h segment.Header, found bool, err error) {
	h, err = readHeader(f)
	h.SizeBytes = uint32(min(int64(h.SizeBytes), size)) // the file may have been truncated
	if errors.Is(err, segment.ErrChecksum) || errors.Is(err, segment.ErrNotWritten) {
		if made, ok := segment.FindHeader(f, s.id, size); ok {
			return made, true, nil
		}
	}
	return h, false, err
}

// findLane determines the lane of a segment that has lost its header by looking at its frames. A snapshot
// records the lane, and all batches of a partition are in the same lane.
func (s *Store) findLane(f *slotInfo, partitions map[uint32]uint8) error {
	errFound := errors.New("found")
	_, _, err := s.scan(f.slot, 0, func(c segment.Commit) error {
		for _, fr := range c.Frames {
			known := false
			switch fr.Type {
			case segment.FrameSnapshot:
				snap, err := parseSnapshot(fr.Payload)
				if known = err == nil && snap.Lane > 0; known {
					f.lane = snap.Lane - 1
				}
			case segment.FrameBatch, segment.FrameTruncate, segment.FrameReset:
				f.lane, known = partitions[fr.Partition]
			}
			if known {
				return errFound
			}
		}
		return nil
	}, func(*segment.Damage) {})
	if errors.Is(err, errFound) {
		return nil
	}
	return errors.Join(err, errors.New("its header is lost, and none of its frames identifies the lane"))
}

func readHeader(f vfs.File) (segment.Header, error) {
	page := make([]byte, segment.PageSize)
	if _, err := f.ReadAt(page, 0); err != nil {
		return segment.Header{}, err
	}
	return segment.ParseHeader(page)
}

// setLogBounds sets the bounds of every log after all lanes have been read.
func (s *Store) setLogBounds() {
	for _, l := range s.refs {
		if l.removed.Load() { // its records are gone
			l.start = l.end
			l.hw = l.end
		}
	}
	damaged := s.damagedSegments()
	for _, l := range s.logs {
		stored := parseLogStart(s.state.Get(startKey(l.Partition())))
		if stored.resets >= l.resets {
			l.start = max(l.start, stored.offset)
			l.knownEnd = max(l.knownEnd, stored.offset)
		}
		l.dropped = stored.dropped
		l.truncated = stored.truncated
		l.droppedAt = stored.droppedAt
		if first, lost := l.firstHeld(damaged); !lost && l.packs.reliedOn <= l.start {
			l.start = max(l.start, first)
		}
		l.start = min(l.start, l.end)
		if l.start == stored.offset {
			l.deletedAge = stored.deletedAge
		}
		l.hw = l.end
		l.next = l.end
		l.released = l.start
		l.epochs.truncate(l.end)
		l.epochs.advance(l.start)
		l.lastEpoch = l.epochs.last()
		l.epoch = l.lastEpoch + 1
	}
	for _, l := range s.refs {
		for _, held := range l.packs.segmentsAtOpen {
			if held.next <= l.start {
				s.segments.byID[held.segment].hasNewlyExpired = true
			}
		}
	}
}

// firstHeld returns the log's first offset that is present in any segment or pack. Records below it have
// either expired or been lost by the disk. lost reports whether the latter is possible, that is, whether a
// segment that old is damaged.
func (l *Log) firstHeld(damaged map[uint64]bool) (first int64, lost bool) {
	first = l.end
	segment := uint64(math.MaxUint64)
	if len(l.extents) > 0 {
		first = l.extents[0].base
		segment = l.extents[0].segment
	}
	for _, p := range l.packs.live {
		if p.next > max(p.First, l.start) && !p.IsPatch {
			first = min(first, p.First)
		}
	}
	for id := range damaged {
		lost = lost || id <= segment
	}
	return first, lost
}

// scanIndex builds the index of a segment from its commits.
func (s *Store) scanIndex(slot uint32, lane uint8, seqEnd uint64, damaged func(*segment.Damage)) (segment.Index, segment.Trailer, error) {
	x := segment.Index{}
	t := segment.Trailer{Lane: lane}
	h, end, err := s.scan(slot, seqEnd, func(c segment.Commit) error {
		t.LastSeq = c.Seq
		t.AgeMillis = c.AgeMillis
		for _, fr := range c.Frames {
			switch fr.Type {
			case segment.FrameBatch, segment.FrameTruncate, segment.FrameReset:
				if _, err := indexFrame(x, fr, c.AgeMillis); err != nil {
					return err
				}
			}
		}
		return nil
	}, damaged)
	if err != nil {
		return nil, t, err
	}
	t.SegmentID = h.ID
	t.FirstSeq = h.FirstSeq
	t.LastSeq = max(t.LastSeq, h.FirstSeq-1)
	t.Used = uint32(end)
	return x, t, nil
}

// loadIndex reads the index of a sealed segment from its footer, falling back to a scan of the segment.
func (s *Store) loadIndex(seg *segmentInfo) (segment.Index, error) {
	var x segment.Index
	err := s.files.with(slotFile(seg.slot), func(f vfs.File) error {
		footer, err := readFooter(f, seg.size, true)
		if err == nil && footer.SegmentID != seg.id {
			err = errRecycled
		}
		x = footer.Index
		return err
	})
	if err == nil || s.segments.get(seg.id) == nil {
		return x, err
	}
	x, t, err := s.scanIndex(seg.slot, seg.lane, seg.lastSeq+1, func(*segment.Damage) {})
	if err == nil && t.SegmentID != seg.id {
		err = errRecycled
	}
	return x, err
}

// reportDamage logs that the disk lost acknowledged commits and records the location in State. Any partition
// in the lane may have had records there.
func (s *Store) reportDamage(ln *lane, d *segment.Damage) {
	s.stats.damaged.Add(1)
	attrs := []any{"lane", ln.name(), "error", d}
	if !s.manifest.Clean { // a log may have lost its last records, which leaves no hole for Losses to report
		attrs = append(attrs, incident.DiskDamage.Attr())
	}
	s.log.Error("the disk lost acknowledged commits", attrs...)
	record := func() {
		key := damageKey(ln, d.SegmentID) + fmt.Sprintf("%010d", d.From)
		if s.state.Get(key) != nil {
			return // already reported by an earlier Open
		}
		ln.setUnclean()
		if len(s.state.Keys(damageKeys)) < maxDamage {
			text := d.Error()
			s.state.Put(key, []byte(text[:min(len(text), MaxStateValue)]))
		}
	}
	if s.loaded {
		record()
	} else {
		s.onLoaded = append(s.onLoaded, record)
	}
}

// damageKey returns the key prefix for all damage entries of a segment.
func damageKey(ln *lane, segment uint64) string {
	return fmt.Sprintf("%s%s/%020d/", damageKeys, ln.name(), segment)
}

// maxDamage limits the number of stored damage locations. A disk with more than this needs to be replaced.
const maxDamage = 1000

// Damage describes every place where the disk has lost acknowledged commits.
func (s *Store) Damage() (out []string) {
	for _, key := range s.state.Keys(damageKeys) {
		out = append(out, string(s.state.Get(key)))
	}
	return out
}

func startKey(p metadata.PartitionID) string { return startPrefix + p.String() }
