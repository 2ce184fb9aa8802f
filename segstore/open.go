package segstore

import (
	"bytes"
	"cmp"
	"crypto/rand"
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"cistern/gossip/base/incident"
	"cistern/gossip/base/loglimit"
	"cistern/gossip/metadata"
	"cistern/segstore/packed"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

// This file opens a store: it finds out what the files hold, and rebuilds the state in memory from that. The same code
// runs after a clean stop and after a crash. "States after a crash" in README.md lists what it may find.
//
//  1. Identify the store (open). The manifest has its ID and says where each lane and log ended when it was last written.
//     That serves only to detect losses. All data comes from the segments and packs, so a lost manifest can be replaced.
//  2. Identify the files (listSlots), normally by one page of each. Their names say nothing: slots are reused.
//  3. Replay the end of each lane's journal (recoverLanes, and recover.go). Its snapshots have the logs, the state
//     entries and the list of live segments. The older segments are then added from their footers.
//  4. Add the packs (packs_open.go), and compare the result with the manifest (unclean.go).
//  5. Make the new incarnation durable (saveIncarnation). Only then do the lanes accept records.
//
// Whenever something is not as expected, there are three possibilities, and most of the code tells them apart:
//
//   - A power failure explains it. A commit is acknowledged only after its sync, so a torn one at the end of a lane is
//     ignored. A slot whose first write was torn is reused (isTornRoll).
//   - The disk has returned wrong data (provesDamage). The store opens with all that is still readable, and reports the
//     loss (Store.Damage, Store.Unclean). A segment file that it can't use is left unchanged.
//   - The disk has returned an error. That proves nothing, and a conclusion drawn from it would outlast the fault. Open
//     fails, and can be retried.

// OpenReport is the result of opening a store.
type OpenReport struct {
	Segments int           // number of live segments
	Scanned  int           // how many of them were scanned in full
	Damaged  int           // number of places where the disk lost acknowledged commits
	Clean    bool          // the store was closed cleanly and has not been written to since
	Took     time.Duration // wall clock
}

// Opened returns the report from opening the store.
func (s *Store) Opened() OpenReport { return s.opened }

// lockFile is locked while a store is open.
const lockFile = "lock"

// Open opens the store in cfg.Dir, creating it if necessary. After a crash, it reads one page of every sealed
// segment and packed file and scans the last segment of each lane. A commit at the end that was torn by a
// power failure was never acknowledged.
//
// Open returns [ErrInUse] if another process has the store open, [ErrFormat] if this version cannot read it,
// and [ErrWrongStore] if all segments belong to another store. If it cannot read something it needs, it returns
// the file system's error, since a read error does not prove that data is lost.
func Open(cfg Config) (*Store, error) {
	if err := cfg.setDefaults(); err != nil {
		return nil, err
	}
	began := time.Now()
	s := &Store{
		cfg: cfg, fs: cfg.FS, log: cfg.Logger, limiter: loglimit.New(cfg.Logger),
		streams: map[string]metadata.StreamConfig{}, logs: map[metadata.PartitionID]*Log{}, refs: map[uint32]*Log{},
		segments:    newSegmentTable(),
		reclaim:     make(chan struct{}, 1),
		repackDue:   make(chan struct{}, 1),
		clock:       storeClock{Clock: cfg.Clock, monoBase: cfg.Clock.Mono()},
		noSurplusAt: cfg.Clock.Mono(),

		indexes: newLRUCache[uint64, segment.Index](maxIndexCache),
	}
	for i := range metadata.Lanes {
		s.lanes = append(s.lanes, newLane(s, uint8(i)))
	}
	s.pacer = pacer{lanes: s.lanes, sem: make(chan struct{}, 1)}
	if err := s.open(); err != nil {
		s.closeFiles()
		if errors.Is(err, syscall.EIO) {
			err = fmt.Errorf("%w; check the disk's connection and power, and if a sector stays bad, copy the disk with ddrescue", err)
		}
		return nil, fmt.Errorf("open store %s: %w", cfg.Dir, err)
	}
	s.opened.Segments = s.segments.count()
	s.opened.Damaged = int(s.stats.damaged.Load())
	s.opened.Took = time.Since(began)
	// Up to here, only this goroutine has changed the store, which is why recovery takes few locks.
	for _, ln := range s.lanes {
		go ln.run()
	}
	return s, nil
}

// lockDir locks the directory. It waits for the disk only if it has to create that first.
func (s *Store) lockDir() (err error) {
	path := filepath.Join(s.cfg.Dir, lockFile)
	if s.lock, err = s.fs.Lock(path); errors.Is(err, fs.ErrNotExist) {
		if err := s.fs.MkdirAll(s.cfg.Dir); err != nil {
			return err
		}
		s.lock, err = s.fs.Lock(path)
	}
	if errors.Is(err, vfs.ErrLocked) {
		return ErrInUse
	}
	if err == nil && s.cfg.OnLocked != nil {
		s.cfg.OnLocked()
	}
	return err
}

// open locks the directory and carries out the steps listed at the top of this file.
func (s *Store) open() error {
	if err := s.checkUnreleased(); err != nil {
		return err
	}
	if err := s.lockDir(); err != nil {
		return err
	}
	if err := s.fs.MkdirAll(s.cfg.segmentDir()); err != nil {
		return err
	}
	// An earlier process may have exited before syncing the directories it created.
	for _, dir := range []string{filepath.Dir(s.cfg.Dir), s.cfg.Dir, s.cfg.segmentDir()} {
		if err := s.fs.SyncDir(dir); err != nil {
			return err
		}
	}
	s.state = newState(func(c *change) error { return s.stateLane().save(c) }, s.log)
	m, err := s.readManifest()
	if errors.Is(err, errNoManifest) {
		m, err = s.replaceManifest(err)
	}
	if err != nil {
		return err
	}
	s.manifest = m
	s.id = m.Store
	s.incarnation = m.Starts
	s.manifestNumber = m.Number
	s.writer = cmp.Or(s.cfg.Version, m.Writer)
	err = s.recover()
	if errors.Is(err, ErrFormat) && m.Writer != "" {
		return fmt.Errorf("%w; that version is Cistern %.80s", err, m.Writer)
	}
	if err != nil {
		return err
	}
	return s.saveIncarnation()
}

// recover finds the segments on disk and recovers every lane from them.
func (s *Store) recover() error {
	slots, err := s.listSlots()
	if err != nil {
		return err
	}
	s.files = newFileCache(func(name fileName) (vfs.File, error) { return s.fs.OpenRead(s.pool.pathOf(name)) })
	s.packReader = newPackReader(s.files, &s.pacer)
	s.repacker = &repacker{
		journal:    s,
		storeID:    s.id,
		pool:       s.pool,
		packReader: s.packReader,
		clock:      &s.clock,
		stats:      &s.stats,
		log:        s.log,
		lock:       make(chan struct{}, 1),
		nextNumber: nextPackNumber(s.foundPacks),
	}
	// The highest slots may have been deleted. lostFiles relies on their numbers not being used again.
	s.pool.nextSlot = max(s.pool.nextSlot, s.manifest.NextSlot)
	if err := s.findLanes(slots); err != nil {
		return err
	}
	s.markUnusable(slots)

	byLane := make([][]slotInfo, len(s.lanes))
	bySlot := map[uint32]slotInfo{}
	wrongStore := "" // the name of a file that belongs to another store
	for _, f := range slots {
		bySlot[f.slot] = f
		switch {
		case f.spare:
			s.recycle(f)
		case errors.Is(f.damaged, ErrWrongStore):
			wrongStore = slotName(f.slot)
		case f.damaged != nil:
			s.segments.newestID = max(s.segments.newestID, f.id) // don't reuse the ID, since a later Open may identify the file's lane
		case int(f.lane) >= len(s.lanes):
			return fmt.Errorf("%s belongs to lane %d, but this version has only %d lanes: it was written by a newer version", slotName(f.slot), f.lane, len(s.lanes))
		default:
			byLane[f.lane] = append(byLane[f.lane], f)
			s.segments.newestID = max(s.segments.newestID, f.id)
		}
	}
	// A few stray files are ignored. If there are no others, the manifest and the segments come from different
	// directories, and starting with an empty journal would hide that.
	if wrongStore != "" && s.segments.newestID == 0 {
		return fmt.Errorf("%s: %w, and no segment belongs to this one: move these files away, or restore the missing ones", wrongStore, ErrWrongStore)
	}

	expired, err := s.recoverLanes(byLane, bySlot)
	if err != nil {
		return err
	}
	s.recycleTornSlots(slots, expired)
	s.loadPacks()

	// Only now is the end of every log known, since packs may extend a log whose journal is lost.
	s.checkManifest()
	s.findLostEnds(slots)
	s.setLogBounds()
	if err := s.checkPacks(); err != nil {
		return err
	}
	return s.forgetRemoved()
}

// ---- Identifying the store ----

// replaceManifest creates a replacement for a missing manifest. It takes the store ID from the segments, in
// which case nothing proves that the journal is complete. A new store gets a random ID.
func (s *Store) replaceManifest(reason error) (m *manifest, err error) {
	m = &manifest{}
	m.Store, s.manifestMissing, err = s.storeOfFiles() // a store without files is new, and misses nothing
	if err != nil || s.manifestMissing {
		s.log.Error("without the manifest the journal may be incomplete: all partitions are marked unclean", incident.DiskDamage.Attr(), "error", reason)
		return m, err
	}
	_, err = rand.Read(m.Store[:])
	return m, err
}

// storeOfFiles returns the store ID found in the most segments, falling back to that of a packed file. It
// goes by majority because files from other stores may have been copied in. ok is false if there are no
// files.
func (s *Store) storeOfFiles() (id segment.StoreID, ok bool, err error) {
	names, err := s.fs.List(s.cfg.segmentDir())
	if err != nil {
		return id, false, err
	}
	count := map[segment.StoreID]int{}
	for _, name := range names {
		slot, ok := parseName(name, slotSuffix)
		if !ok {
			continue
		}
		switch h, err := s.headerOfSlot(slot); {
		case err == nil:
			count[h.Store]++
			if count[h.Store] > count[id] {
				id = h.Store
			}
		case !provesDamage(err): // this file might have changed the majority
			return id, false, err
		}
	}
	if len(count) > 0 {
		return id, true, nil
	}
	for _, name := range names {
		if _, isPack := parsePackName(name); !isPack {
			continue
		}
		var h packed.Header
		err := withFile(s.fs, filepath.Join(s.cfg.segmentDir(), name), func(f vfs.File, size int64) (err error) {
			h, err = packed.ReadHeader(f, size)
			return err
		})
		if err == nil {
			return h.Store, true, nil
		}
	}
	return id, false, nil
}

// headerOfSlot reads a segment's header page. Unlike Store.header, it does not need the store ID.
func (s *Store) headerOfSlot(slot uint32) (h segment.Header, err error) {
	err = withFile(s.fs, filepath.Join(s.cfg.segmentDir(), slotName(slot)), func(f vfs.File, _ int64) (err error) {
		h, err = readHeader(f)
		return err
	})
	return h, err
}

// withFile opens a file for reading, and calls fn with it and its size.
func withFile(fsys vfs.FS, path string, fn func(f vfs.File, size int64) error) error {
	f, err := fsys.OpenRead(path)
	if err != nil {
		return err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return err
	}
	return fn(f, size)
}

// ---- Identifying the files ----

// slotInfo describes a segment file, based on its footer or, failing that, its header.
type slotInfo struct {
	slot    uint32
	size    int64
	id      uint64 // segment ID; 0 if unknown
	first   uint64 // sequence number of the first commit
	last    uint64 // and of the last; sealed segments only
	age     int64  // store age at the last commit; sealed segments only
	lane    uint8
	sealed  bool       // it has a valid footer
	logs    []logRange // sealed segments only
	spare   bool       // never used
	damaged error      // why the segment can't be used, or nil

	hasNoLane bool // the header page is lost, and with it the lane; see findLanes
}

// logRange describes one partition's records in a segment, as listed in the footer's summary. It is only used
// by Open.
type logRange struct {
	ref                            uint32
	base, next, bytes, truncatedTo int64
	times                          segment.Times
}

func summarize(x segment.Index) []logRange {
	out := make([]logRange, 0, len(x))
	for ref, e := range x {
		out = append(out, logRange{ref, e.Base, e.Next, e.Bytes, e.TruncatedTo, e.Times})
	}
	return out
}

const openWorkers = 8 // parallel small reads are slightly faster on slow SD cards

// listSlots reads the footer or header of every segment file, and the header of every packed file. It also creates the
// pool, whose default limit depends on the size of the files.
func (s *Store) listSlots() ([]slotInfo, error) {
	dir := s.cfg.segmentDir()
	names, err := s.fs.List(dir)
	if err != nil {
		return nil, err
	}
	s.pool = &pool{fs: s.fs, dir: dir, size: s.cfg.SegmentBytes, sleep: s.clock.Sleep, idsAtOpen: map[uint32]uint64{}}
	var out []slotInfo
	var packs []fileName
	for _, name := range names {
		if slot, ok := parseName(name, slotSuffix); ok {
			out = append(out, slotInfo{slot: slot})
			s.pool.nextSlot = max(s.pool.nextSlot, slot+1)
		} else if file, ok := parsePackName(name); ok {
			packs = append(packs, file)
		} else if strings.HasSuffix(name, tmpSuffix) { // left over from a power failure
			if err := s.fs.Remove(filepath.Join(dir, name)); err != nil {
				return nil, err
			}
		}
	}
	errs := make([]error, openWorkers)
	var wg sync.WaitGroup
	for w := range openWorkers {
		wg.Go(func() {
			for i := w; i < len(out) && errs[w] == nil; i += openWorkers {
				errs[w] = withFile(s.fs, s.pool.path(out[i].slot), func(file vfs.File, size int64) error {
					out[i].size = size
					return s.identifySlot(&out[i], file)
				})
				if errors.Is(errs[w], fs.ErrNotExist) { // deleted by a running gateway while an Inspector reads the store
					out[i].size = -1
					errs[w] = nil
				}
			}
		})
	}
	wg.Wait()
	out = slices.DeleteFunc(out, func(f slotInfo) bool { return f.size < 0 })
	for _, f := range out {
		s.pool.total += f.size
	}
	s.pool.slots = len(out)
	s.foundPacks = s.readPackHeaders(packs)
	for _, f := range s.foundPacks {
		s.pool.countPacks(1, f.allocated())
	}
	if s.pool.maxBytes, err = s.maxBytes(s.pool.total); err != nil {
		return nil, err
	}
	s.pool.ceiling = max(s.pool.maxBytes, s.pool.total) // the limit may have been lowered
	return out, errors.Join(errs...)
}

// identifySlot fills in f from the best evidence in the file: the footer, or else the header, or else the header of a
// commit. It sets f.damaged if the contents are unusable, and returns an error only if they could not be read.
func (s *Store) identifySlot(f *slotInfo, file vfs.File) error {
	if f.size < 2*segment.PageSize {
		f.damaged = fmt.Errorf("the file has only %d bytes", f.size)
		return nil
	}
	footer, err := readFooter(file, f.size, false)
	followsCrash := s.manifest != nil && !s.manifest.Clean // an Inspector lists the slots without a manifest
	if err != nil && followsCrash {
		// If the previous process saw a sync fail, the page cache may hold a commit that will never reach the
		// device. Not every kernel has fadvise, and that is no reason not to start.
		_ = file.DropCache()
		footer, err = readFooter(file, f.size, false)
	}
	if err == nil {
		f.id = footer.SegmentID
		f.first = footer.FirstSeq
		f.last = footer.LastSeq
		f.age = footer.AgeMillis
		f.lane = footer.Lane
		f.sealed = true
		f.logs = summarize(footer.Index)
		return nil
	}

	// Without a footer, the slot is unused, or holds a lane's active segment or one whose footer was lost.
	page := make([]byte, segment.PageSize)
	if _, err := file.ReadAt(page, 0); err != nil {
		return err
	}
	if allZero(page) { // not enough to call it unused: the disk may have lost only the header
		f.spare, err = neverWritten(file, f.size)
		if f.spare || err != nil {
			return err
		}
	}
	h, hasNoLane, err := s.header(file, f.size)
	if isDeviceError(err) {
		return err
	}
	f.id = h.ID
	f.first = h.FirstSeq
	f.lane = h.Lane
	f.hasNoLane = hasNoLane
	f.damaged = err
	if err == nil && h.Store != s.id {
		f.damaged = ErrWrongStore
	}
	return nil
}

// neverWritten reports whether a file whose first page is all zeros is entirely empty. It only samples a few
// pages, since segments are written front to back.
func neverWritten(f vfs.File, size int64) (bool, error) {
	page := make([]byte, segment.PageSize)
	for at := int64(segment.PageSize); at+segment.PageSize <= size; at *= 2 {
		if _, err := f.ReadAt(page, at); err != nil || !allZero(page) {
			return false, err
		}
	}
	return true, nil
}

func allZero(b []byte) bool { return bytes.Count(b, []byte{0}) == len(b) }

// findLanes determines the lanes of segments that have lost their headers, so that the loss of that page costs no
// records. A segment whose lane remains unknown is marked as damaged.
func (s *Store) findLanes(files []slotInfo) error {
	laneOfLog := map[uint32]uint8{}
	for _, f := range files {
		for _, r := range f.logs {
			laneOfLog[r.ref] = f.lane
		}
	}
	for i := range files {
		f := &files[i]
		if !f.hasNoLane || f.damaged != nil {
			continue
		}
		err := s.findLane(f, laneOfLog)
		for _, before := range files {
			if err != nil && before.sealed && before.last+1 == f.first { // f continues that segment's journal
				f.lane = before.lane
				err = nil
			}
		}
		if isDeviceError(err) {
			return err
		}
		f.damaged = err
	}
	return nil
}

// markUnusable marks duplicate segments and those from other stores as damaged. Footers do not contain the
// store ID, so it also reads the header of any segment whose first commit does not follow the previous
// segment's last.
func (s *Store) markUnusable(files []slotInfo) {
	slices.SortFunc(files, func(a, b slotInfo) int { return cmp.Or(cmp.Compare(a.lane, b.lane), cmp.Compare(a.id, b.id)) })
	var before slotInfo // the last usable segment
	for i := range files {
		f := &files[i]
		if f.id == 0 || f.damaged != nil {
			continue
		}
		if f.lane == before.lane && f.id == before.id {
			f.damaged = fmt.Errorf("%s holds the same segment", slotName(before.slot))
			continue
		}
		if f.sealed && f.first != before.last+1 { // identifySlot has checked the header of an unsealed segment
			// If only the footer is readable, the segment is given the benefit of the doubt.
			if h, err := s.headerOfSlot(f.slot); err == nil && h.Store != s.id {
				f.damaged = ErrWrongStore
				continue
			}
		}
		before = *f
	}
}

// ---- Recovering the lanes ----

// recoverLanes replays the last segment of every lane, then adds the older segments that its snapshots list
// as live. A freed slot still holds its old segment, so only those lists can tell the two apart. recoverLanes returns
// a function that reports whether a segment has expired.
func (s *Store) recoverLanes(byLane [][]slotInfo, bySlot map[uint32]slotInfo) (expired func(id uint64) bool, err error) {
	last := make([]*replay, len(s.lanes))
	for i, ln := range s.lanes {
		slices.SortFunc(byLane[i], func(a, b slotInfo) int { return cmp.Compare(a.id, b.id) })
		if last[i], err = ln.replayLast(byLane[i]); err != nil {
			return nil, fmt.Errorf("lane %s: %w", ln.name(), err)
		}
		if r := last[i]; r != nil { // a segment whose first commit failed may not be in any file, and its ID would count as expired
			s.segments.newestID = max(s.segments.newestID, r.snapshot.Last)
		}
	}
	// The rest needs all lanes: any of them may have the newest copy of a state entry, or the newest list of live segments.
	if err := s.addLogsOfPacks(); err != nil {
		return nil, err
	}
	if err := s.bindNames(); err != nil {
		return nil, err
	}
	expired = s.expiredSegments(last, bySlot)
	for i, ln := range s.lanes {
		if last[i] == nil {
			continue
		}
		if err := ln.adopt(byLane[i], last[i], expired); err != nil {
			return nil, fmt.Errorf("lane %s: %w", ln.name(), err)
		}
	}
	return expired, nil
}

// recycle makes a slot spare that holds no live segment. If it was created with another segment size, it is removed
// instead. Should that fail, the file counts toward the limit until the next Open.
func (s *Store) recycle(f slotInfo) {
	if f.size == s.cfg.SegmentBytes {
		s.pool.idsAtOpen[f.slot] = f.id
		s.pool.put(f.slot)
	} else if s.fs.Remove(s.pool.path(f.slot)) == nil {
		s.pool.total -= f.size
		s.pool.slots--
	}
}

// recycleTornSlots makes those unusable files spare that a power failure during a roll can explain, and logs the
// others.
func (s *Store) recycleTornSlots(files []slotInfo, expired func(id uint64) bool) {
	for i := range files {
		f := &files[i]
		switch {
		case f.damaged == nil:
		case s.isTornRoll(*f, expired):
			s.log.Info("a segment file has no header and no records, as after a power failure during its first write; it will be reused", "file", slotName(f.slot))
			f.damaged = nil
			s.recycle(*f)
		default:
			s.log.Error("a segment file can't be used and is left unchanged", "file", slotName(f.slot), "error", f.damaged)
		}
	}
}

// isTornRoll reports whether an unusable file holds only what a segment's first write can leave behind: parts of
// that commit, garbage, and the slot's previous contents. If the disk has done that to an acknowledged commit, only
// the manifest can tell, as for any commit at the end of the journal.
func (s *Store) isTornRoll(f slotInfo, expired func(id uint64) bool) bool {
	switch {
	case errors.Is(f.damaged, segment.ErrNotWritten), errors.Is(f.damaged, segment.ErrChecksum): // nor has it any commit header
		return s.hasBlankSector(f.slot)
	case !f.hasNoLane: // it is unusable for another reason, such as being a duplicate
		return false
	case expired(f.id): // the commit header that was found is from the slot's previous segment
		return true
	}
	// A complete commit may have been acknowledged. So was a damaged one, since Scan reports only those that a later
	// commit follows.
	hasAckedCommit := false
	_, _, err := s.scan(f.slot, 0, func(segment.Commit) error {
		hasAckedCommit = true
		return nil
	}, func(*segment.Damage) { hasAckedCommit = true })
	return err == nil && !hasAckedCommit
}

// hasBlankSector reports whether a slot is readable and has a sector of zeros. Padding and unused space leave many
// of these, so a file without any was overwritten by something other than a torn commit.
func (s *Store) hasBlankSector(slot uint32) (found bool) {
	const sectorBytes = 512
	err := withFile(s.fs, s.pool.path(slot), func(file vfs.File, size int64) error {
		page := make([]byte, segment.PageSize)
		for at := int64(0); at+segment.PageSize <= size; at += segment.PageSize {
			if _, err := file.ReadAt(page, at); err != nil {
				return err
			}
			for sector := range slices.Chunk(page, sectorBytes) {
				found = found || allZero(sector)
			}
		}
		return nil
	})
	return found && err == nil
}

// ---- Saving the result ----

// saveIncarnation makes the new incarnation and the results of recovery durable.
//
// A store must open on a full disk, or its backlog could never be drained. But no two processes may get the same
// incarnation, so it has to reach at least one of two places: the manifest, or a state entry.
func (s *Store) saveIncarnation() error {
	s.incarnation++
	if s.stateLane().isUsed() { // otherwise there is nothing to lose yet
		s.state.Put(startsKey, binary.BigEndian.AppendUint64(nil, s.incarnation))
	}
	if err := s.loadTimeline(); err != nil {
		return err
	}
	stateErr := s.SaveState()
	if stateErr != nil && !errors.Is(stateErr, ErrFull) {
		return stateErr
	}
	isInState := stateErr == nil && s.state.Get(startsKey) != nil
	manifestErr := s.writeManifest(false)
	if manifestErr != nil && !(isInState && noSpace(manifestErr)) {
		return manifestErr
	}
	if err := errors.Join(stateErr, manifestErr); err != nil {
		s.log.Warn("the disk is full: the results of recovery were not saved, so the next start will repeat it", "error", err)
	}
	return nil
}
