package segstore

import (
	"errors"
	"fmt"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

func (l *lane) name() string { return metadata.Lanes[l.index] }

// roll seals the active segment and starts the next one. The new header page and snapshot are written with
// the next commit, so roll itself does not sync. Nor is the sealed segment's footer synced; if it is lost in
// a power failure, Open scans the segment instead. l.writeMu must be held.
func (l *lane) roll(d spaceClass) error {
	slot, err := l.store.takeSlot(l, d)
	l.setFull(d, err)
	if err != nil {
		return err
	}
	l.minClass = d
	if l.store.pool.freeSlots() < l.store.reservedSlots() {
		l.minClass = forState
	}
	file, size, err := l.openSlot(slot)
	if err != nil {
		l.store.pool.put(slot)
		return err
	}
	l.seal()
	l.file = file
	l.slot = slot
	l.header = segment.Header{Store: l.store.id, ID: l.store.segments.begin(slot), FirstSeq: l.seq, SizeBytes: uint32(size), Lane: l.index}
	l.pos = 0
	l.enc.Reset(l.header, 0)
	l.snapMark, _ = l.store.pool.mark()
	snap := l.snapshot()
	l.snapPart = snapshotPart{l.header.ID, snap.From, snap.To}
	buf, err := appendSnapshot(l.enc.Begin(segment.FrameSnapshot, 0), snap)
	if err != nil {
		return err
	}
	l.enc.End(buf)
	l.begun = true
	return nil
}

// openSlot opens a slot's file for writing and returns it with its size. l.writeMu must be held.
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

// eraseTornSegment erases the header and first commit header of a spare slot if either belongs to a different
// segment than Open took the slot for. A power failure during a roll leaves a slot in this state. Open goes by the
// footer, or else the header, so the torn segment's ID may since have been given to another one. A second power
// failure could then destroy just what has hidden it, and its commit would displace acknowledged ones.
func (s *Store) eraseTornSegment(slot uint32, file vfs.File, size int64) error {
	id := s.pool.idAtOpen(slot)
	if id == 0 {
		return nil
	}
	h, _, err := s.header(file, size)
	hasOtherHeader := err == nil && h.ID != id // an unreadable header does not stop the lane
	first, hasCommit := segment.FindHeader(file, s.id, 2*segment.PageSize)
	if hasOtherHeader || (hasCommit && first.ID != id) {
		_, err := file.WriteAt(make([]byte, 2*segment.PageSize), 0)
		if err == nil {
			err = file.Sync()
		}
		if err != nil {
			return fmt.Errorf("erase the torn segment in %s: %w", slotName(slot), err)
		}
		s.stats.bytesWritten.Add(2 * segment.PageSize)
	}
	s.pool.forgetID(slot)
	return nil
}

// seal writes the footer of the active segment and closes its file. l.writeMu must be held.
func (l *lane) seal() {
	if l.file == nil {
		return
	}
	defer func() {
		l.file.Close()
		l.file = nil
	}()
	if l.pos == 0 { // its first commit failed
		l.store.segments.abandon(l.header.ID)
		l.store.pool.putFailed(l.slot)
		return
	}
	l.activeMu.Lock()
	seg := l.active
	index := l.activeIndex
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
	chans.Wake(l.store.repackDue)
}

// writeFooter writes a segment's footer at the end of a file of the given size. If the file has been
// truncated, there may be no space for it after the commits.
func writeFooter(file vfs.File, f segment.Footer, size int64) (written int64, err error) {
	b := f.AppendTo(nil)
	at := size - int64(len(b))
	if at < int64(f.Used) {
		return 0, errors.New("the file has no space for the footer")
	}
	_, err = file.WriteAt(b, at)
	return int64(len(b)), err
}

// repair brings a failed lane back into service. It reads the active segment back from the device, bypassing
// all caches, and reports any acknowledged commits that are missing. The lane then continues in a new
// segment. Open ignores unacknowledged commits in the old segment, because the new one reuses their sequence
// numbers. repair acquires l.writeMu.
func (l *lane) repair() {
	l.writeMu.Lock()
	defer l.writeMu.Unlock()
	if l.failure == nil {
		return
	}
	if err := l.readBack(); err != nil {
		l.store.log.Error("journal remains failed: its tail can't be read back", "lane", l.name(), "error", err)
		return
	}
	l.begun = false
	if err := l.roll(forState); err != nil {
		l.failure = fmt.Errorf("%w: no new segment: %w", ErrFailed, err)
		return
	}
	l.failure = nil
	l.failed.Store(false)
	l.store.log.Warn("journal repaired: its tail was read back, and the lane continues in a new segment",
		"lane", l.name(), "segment", l.header.ID)
}

// readBack verifies that every acknowledged commit in the active segment is on the device. l.writeMu must be
// held.
func (l *lane) readBack() error {
	if l.file == nil || l.pos == 0 {
		return nil // nothing was acknowledged in this segment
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
			Cause: errors.New("acknowledged commits are not on the device")})
	}
	return nil
}
