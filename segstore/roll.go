package segstore

import (
	"errors"
	"fmt"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

func (ln *lane) name() string { return metadata.Lanes[ln.index] }

// roll seals the active segment and starts the next one. The new header page and snapshot are written with
// the next commit, so roll itself does not sync. Nor is the sealed segment's footer synced; if it is lost in
// a power failure, Open scans the segment instead. ln.writeMu must be held.
func (ln *lane) roll(class spaceClass) error {
	slot, err := ln.store.takeSlot(ln, class)
	ln.setFull(class, err)
	if err != nil {
		return err
	}
	ln.minClass = class
	if ln.store.pool.freeSlots() < ln.store.reservedSlots() {
		ln.minClass = forState
	}
	file, size, err := ln.openSlot(slot)
	if err != nil {
		ln.store.pool.put(slot)
		return err
	}
	ln.seal()
	ln.file = file
	ln.slot = slot
	ln.header = segment.Header{Store: ln.store.id, ID: ln.store.segments.begin(slot), FirstSeq: ln.seq, SizeBytes: uint32(size), Lane: ln.index}
	ln.pos = 0
	ln.enc.Reset(ln.header, 0)
	ln.snapMark, _ = ln.store.pool.mark()
	snap := ln.snapshot()
	ln.snapPart = snapshotPart{ln.header.ID, snap.From, snap.To}
	buf, err := appendSnapshot(ln.enc.Begin(segment.FrameSnapshot, 0), snap)
	if err != nil {
		return err
	}
	ln.enc.End(buf)
	ln.begun = true
	return nil
}

// openSlot opens a slot's file for writing and returns it with its size. ln.writeMu must be held.
func (ln *lane) openSlot(slot uint32) (vfs.File, int64, error) {
	file, err := ln.store.fs.Open(ln.store.pool.path(slot))
	if err != nil {
		return nil, 0, fmt.Errorf("open segment %s: %w", slotName(slot), err)
	}
	size, err := file.Size()
	if err == nil {
		err = ln.store.eraseTornSegment(slot, file, size)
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

// seal writes the footer of the active segment and closes its file. ln.writeMu must be held.
func (ln *lane) seal() {
	if ln.file == nil {
		return
	}
	defer func() {
		ln.file.Close()
		ln.file = nil
	}()
	if ln.pos == 0 { // its first commit failed
		ln.store.segments.abandon(ln.header.ID)
		ln.store.pool.putFailed(ln.slot)
		return
	}
	seg := ln.active
	index := ln.activeIndex
	ln.store.cacheIndex(seg.id, index)
	ln.store.pool.largeCommits.Store(uint64(ln.pos) >= (ln.seq-ln.header.FirstSeq)*largeCommitBytes)
	f := segment.Footer{Trailer: segment.Trailer{SegmentID: seg.id, FirstSeq: seg.firstSeq, LastSeq: seg.lastSeq,
		AgeMillis: seg.age, Used: uint32(ln.pos), Lane: ln.index}, Index: index}
	if n, err := writeFooter(ln.file, f, int64(ln.header.SizeBytes)); err != nil {
		ln.store.log.Warn("footer not written; the segment will be scanned when needed", "lane", ln.name(), "segment", seg.id, "error", err)
	} else {
		ln.store.stats.bytesWritten.Add(n)
	}
	seg.sealed.Store(true)
	ln.store.pool.mayGrow.Store(true)
	ln.store.wake()
	chans.Wake(ln.store.repackDue)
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
// numbers. repair acquires ln.writeMu.
func (ln *lane) repair() {
	ln.writeMu.Lock()
	defer ln.writeMu.Unlock()
	if ln.failure == nil {
		return
	}
	if err := ln.readBack(); err != nil {
		ln.store.log.Error("journal remains failed: its tail can't be read back", "lane", ln.name(), "error", err)
		return
	}
	ln.begun = false
	if err := ln.roll(forState); err != nil {
		ln.failure = fmt.Errorf("%w: no new segment: %w", ErrFailed, err)
		return
	}
	ln.failure = nil
	ln.failed.Store(false)
	ln.store.log.Warn("journal repaired: its tail was read back, and the lane continues in a new segment",
		"lane", ln.name(), "segment", ln.header.ID)
}

// readBack verifies that every acknowledged commit in the active segment is on the device. ln.writeMu must be
// held.
func (ln *lane) readBack() error {
	if ln.file == nil || ln.pos == 0 {
		return nil // nothing was acknowledged in this segment
	}
	f, err := ln.store.fs.OpenRead(ln.store.pool.path(ln.active.slot))
	if err != nil {
		return err
	}
	defer f.Close()
	if err := f.DropCache(); err != nil {
		return err
	}
	next := ln.header.FirstSeq
	_, err = segment.Scan(f, ln.header, ln.seq, func(c segment.Commit) error {
		next = c.Seq + 1
		return nil
	}, func(d *segment.Damage) { ln.store.reportDamage(ln, d) })
	if err != nil {
		return err
	}
	if next != ln.seq {
		ln.store.reportDamage(ln, &segment.Damage{SegmentID: ln.header.ID, From: 0, To: ln.pos, FirstSeq: next, LastSeq: ln.seq - 1,
			Cause: errors.New("acknowledged commits are not on the device")})
	}
	return nil
}
