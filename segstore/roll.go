package segstore

import (
	"errors"
	"fmt"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

func (l *lane) name() string { return metadata.Lanes[l.index] }

// roll seals the active segment and begins the next one. Its header page and snapshot are written
// with the next commit, so roll needs no sync. The footer of the sealed segment is not synced. If a
// power cut loses it, Open scans that segment. l.work is held.
func (l *lane) roll(d demand) error {
	slot, err := l.store.takeSlot(l, d)
	l.noteRoom(d, err)
	if err != nil {
		return err
	}
	l.takes = d
	if l.store.pool.room() < l.store.reservedSlots() {
		l.takes = forFacts
	}
	file, size, err := l.openSlot(slot)
	if err != nil {
		l.store.pool.put(slot)
		return err
	}
	l.seal()
	l.file, l.slot = file, slot
	l.header = segment.Header{Store: l.store.id, ID: l.store.newSegmentID(slot), FirstSeq: l.seq, SizeBytes: uint32(size), Lane: l.index}
	l.pos = 0
	l.enc.Reset(l.header, 0)
	l.snapMark, _ = l.store.pool.mark()
	snap := l.snapshot()
	l.snapPart = part{l.header.ID, snap.From, snap.To}
	buf, err := appendSnapshot(l.enc.Begin(segment.FrameSnapshot, 0), snap)
	if err != nil {
		return err
	}
	l.enc.End(buf)
	l.begun = true
	return nil
}

// openSlot opens the file of a slot for writing, and returns its size. l.work is held.
func (l *lane) openSlot(slot uint32) (vfs.File, int64, error) {
	file, err := l.store.fs.Open(l.store.pool.path(slot))
	if err != nil {
		return nil, 0, fmt.Errorf("open segment %s: %w", slotName(slot), err)
	}
	size, err := file.Size()
	if err == nil {
		err = l.store.eraseTornSegment(slot, file, size)
	}
	if err != nil {
		return nil, 0, errors.Join(err, file.Close())
	}
	return file, size, nil
}

// eraseTornSegment erases the header and the first commit header of a spare slot, if they are of another segment than its
// footer. A power cut during a roll leaves such a slot. Open reads only the footer, so another segment may have that ID now.
// A second power cut could remove only the footer, and then two files would have the same segment.
func (s *Store) eraseTornSegment(slot uint32, file vfs.File, size int64) error {
	footerID := s.pool.footerID(slot)
	if footerID == 0 {
		return nil
	}
	if h, _, err := s.header(file, size); err == nil && h.ID != footerID { // an unreadable header does not stop the lane
		_, err := file.WriteAt(make([]byte, 2*segment.PageSize), 0)
		if err == nil {
			err = file.Sync()
		}
		if err != nil {
			return fmt.Errorf("erase the torn segment in %s: %w", slotName(slot), err)
		}
		s.stats.bytesWritten.Add(2 * segment.PageSize)
	}
	s.pool.forgetFooter(slot)
	return nil
}

// seal writes the footer of the active segment and closes its file. l.work is held.
func (l *lane) seal() {
	if l.file == nil {
		return
	}
	defer func() {
		l.file.Close()
		l.file = nil
	}()
	if l.pos == 0 { // its first commit failed
		l.store.mu.Lock()
		delete(l.store.begunSegments, l.header.ID)
		l.store.mu.Unlock()
		l.store.pool.putFailed(l.slot)
		return
	}
	l.activeMu.Lock()
	seg, index := l.active, l.activeIndex
	l.activeMu.Unlock()
	l.store.cacheIndex(seg.id, index)
	l.store.pool.largeCommits.Store(uint64(l.pos) >= (l.seq-l.header.FirstSeq)*largeCommitBytes)
	f := segment.Footer{Trailer: segment.Trailer{SegmentID: seg.id, FirstSeq: seg.firstSeq, LastSeq: seg.lastSeq,
		AgeMillis: seg.age, Used: uint32(l.pos), Lane: l.index}, Index: index}
	if n, err := writeFooter(l.file, f, int64(l.header.SizeBytes)); err != nil {
		l.store.log.Warn("footer not written; the segment will be scanned when needed", "lane", l.name(), "segment", seg.id, "error", err)
	} else {
		l.store.stats.bytesWritten.Add(n)
	}
	seg.sealed.Store(true)
	l.store.pool.mayGrow.Store(true)
	l.store.wake()
	retry.Wake(l.store.repacker.due)
}

// writeFooter writes a segment's footer to the end of its file, which has size bytes. If the file
// was truncated, there may be no room behind the commits.
func writeFooter(file vfs.File, f segment.Footer, size int64) (written int64, err error) {
	b := f.AppendTo(nil)
	at := size - int64(len(b))
	if at < int64(f.Used) {
		return 0, errors.New("the file has no room for the footer")
	}
	_, err = file.WriteAt(b, at)
	return int64(len(b)), err
}

// repair makes a latched lane work again. It reads the active segment back from the device, past
// all caches, and reports confirmed commits that are missing. Then the lane continues in a new
// segment. Open ignores unconfirmed commits in the old one, because the new
// segment begins with their sequence numbers. It takes l.work.
func (l *lane) repair() {
	l.work.Lock()
	defer l.work.Unlock()
	if l.latched == nil {
		return
	}
	if err := l.readBack(); err != nil {
		l.store.log.Error("journal stays latched: its end can't be read back", "lane", l.name(), "error", err)
		return
	}
	l.begun = false
	if err := l.roll(forFacts); err != nil {
		l.latched = fmt.Errorf("%w: no new segment: %w", ErrLatched, err)
		return
	}
	l.latched = nil
	l.isLatched.Store(false)
	l.store.log.Warn("journal repaired: its end was read back, and the lane continues in a new segment",
		"lane", l.name(), "segment", l.header.ID)
}

// readBack verifies that the device has every confirmed commit of the active
// segment. l.work is held.
func (l *lane) readBack() error {
	if l.file == nil || l.pos == 0 {
		return nil // nothing was confirmed in this segment
	}
	f, err := l.store.fs.OpenRead(l.store.pool.path(l.active.slot))
	if err != nil {
		return err
	}
	defer f.Close()
	if err := f.DropCache(); err != nil {
		return err
	}
	next := l.header.FirstSeq
	_, err = segment.Scan(f, l.header, l.seq, func(c segment.Commit) error {
		next = c.Seq + 1
		return nil
	}, func(d *segment.Damage) { l.store.reportDamage(l, d) })
	if err != nil {
		return err
	}
	if next != l.seq {
		l.store.reportDamage(l, &segment.Damage{SegmentID: l.header.ID, From: 0, To: l.pos, FirstSeq: next, LastSeq: l.seq - 1,
			Cause: errors.New("confirmed commits are not on the device")})
	}
	return nil
}
