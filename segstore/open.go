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
	for _, ln := range s.lanes {
		go ln.run()
	}
	return s, nil
}

func (s *Store) open() error {
	if err := s.checkUnreleased(); err != nil {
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
	var err error
	if s.lock, err = s.fs.Lock(filepath.Join(s.cfg.Dir, lockFile)); err != nil {
		if errors.Is(err, vfs.ErrLocked) {
			return ErrInUse
		}
		return err
	}
	s.state = newState(func(c *change) error { return s.stateLane().save(c) }, s.log)
	w, err := s.readManifest()
	if err != nil && !errors.Is(err, errNoManifest) {
		return err
	}
	if w == nil {
		if w, err = s.replaceManifest(err); err != nil {
			return err
		}
	}
	s.manifest = w
	s.id = w.Store
	s.incarnation = w.Starts
	s.manifestNumber = w.Number
	s.writer = cmp.Or(s.cfg.Version, w.Writer)
	err = s.recover()
	if errors.Is(err, ErrFormat) && w.Writer != "" {
		return fmt.Errorf("%w; that version is Cistern %.80s", err, w.Writer)
	}
	if err != nil {
		return err
	}
	return s.saveStart()
}

// replaceManifest creates a replacement for a missing manifest. It takes the store ID from the segments, in
// which case nothing proves that the journal is complete. A new store gets a random ID.
func (s *Store) replaceManifest(reason error) (w *manifest, err error) {
	w = &manifest{}
	if w.Store, s.manifestMissing, err = s.storeOfFiles(); err != nil || s.manifestMissing {
		s.log.Error("without the manifest the journal may be incomplete: all partitions are marked unclean", incident.DiskDamage.Attr(), "error", reason)
		return w, err
	}
	_, err = rand.Read(w.Store[:])
	return w, err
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
		var h segment.Header
		err := readSlot(s.fs, filepath.Join(s.cfg.segmentDir(), slotName(slot)), func(f vfs.File, _ int64) (err error) {
			h, err = readHeader(f)
			return err
		})
		switch {
		case err == nil:
			if count[h.Store]++; count[h.Store] > count[id] {
				id = h.Store
			}
		case !provesDamage(err):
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
		err := readSlot(s.fs, filepath.Join(s.cfg.segmentDir(), name), func(f vfs.File, size int64) (err error) {
			h, err = packed.ReadHeader(f, size)
			return err
		})
		if err == nil {
			return h.Store, true, nil
		}
	}
	return id, false, nil
}

// saveStart makes the new incarnation and the results of recovery durable.
func (s *Store) saveStart() error {
	s.incarnation++
	if s.stateLane().isUsed() { // otherwise there is nothing to lose yet
		s.state.Put(startsKey, binary.BigEndian.AppendUint64(nil, s.incarnation))
	}
	if err := s.loadTimeline(); err != nil {
		return err
	}
	err := s.SaveState()
	stored := err == nil && s.state.Get(startsKey) != nil
	if err != nil && !errors.Is(err, ErrFull) {
		return err
	}
	failure := s.writeManifest(false)
	if failure != nil && !(stored && noSpace(failure)) { // the next Open would reuse this incarnation
		return failure
	}
	if err = errors.Join(err, failure); err != nil {
		s.log.Warn("the disk is full: the results of recovery were not saved, so the next start will repeat it", "error", err)
	}
	return nil
}

// readSlot calls fn with an open segment file.
func readSlot(fsys vfs.FS, path string, fn func(f vfs.File, size int64) error) error {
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

// slotInfo describes a segment file, based on its footer or, failing that, its header.
type slotInfo struct {
	slot    uint32
	size    int64
	id      uint64
	first   uint64
	last    uint64
	age     int64
	lane    uint8
	sealed  bool
	logs    []logRange // sealed segments only
	spare   bool       // never used
	damaged error      // why the segment can't be used, or nil

	hasNoLane bool // the lane is unknown; see findLanes
}

const openWorkers = 8 // parallel small reads are slightly faster on slow SD cards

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
	s.pool.nextSlot = max(s.pool.nextSlot, s.manifest.NextSlot)
	byLane := make([][]slotInfo, len(s.lanes))
	wrongStore := ""
	bySlot := map[uint32]slotInfo{}
	if err := s.findLanes(slots); err != nil {
		return err
	}
	s.markUnusable(slots)
	for _, f := range slots {
		bySlot[f.slot] = f
		switch {
		case f.spare:
			s.recycle(f)
		case f.damaged != nil:
			if errors.Is(f.damaged, ErrWrongStore) {
				wrongStore = slotName(f.slot)
			} else {
				s.segments.newestID = max(s.segments.newestID, f.id) // don't reuse the ID, since a later Open may identify the file's lane
			}
		case int(f.lane) >= len(s.lanes):
			return fmt.Errorf("%s belongs to lane %d, but this version has only %d lanes: it was written by a newer version", slotName(f.slot), f.lane, len(s.lanes))
		default:
			byLane[f.lane] = append(byLane[f.lane], f)
			s.segments.newestID = max(s.segments.newestID, f.id)
		}
	}
	if wrongStore != "" && s.segments.newestID == 0 {
		return fmt.Errorf("%s: %w, and no segment belongs to this one: move these files away, or restore the missing ones", wrongStore, ErrWrongStore)
	}
	expired, err := s.recoverLanes(byLane, bySlot)
	if err != nil {
		return err
	}
	s.recycleTornSlots(slots, expired)
	s.loadPacks()
	s.checkManifest()
	s.findLostEnds(slots)
	s.setLogBounds()
	if err := s.checkPacks(); err != nil {
		return err
	}
	return s.forgetRemoved()
}

// recycle returns the slot of an empty segment to the pool.
func (s *Store) recycle(f slotInfo) {
	if f.size != s.cfg.SegmentBytes {
		s.pool.discard(f.slot, f.size) // created with a different segment size
		return
	}
	s.pool.idsAtOpen[f.slot] = f.id
	s.pool.put(f.slot)
}

// recoverLanes replays the last segment of every lane, then adds the older segments that its snapshots list
// as live. It returns a function that reports whether a segment has expired.
func (s *Store) recoverLanes(byLane [][]slotInfo, bySlot map[uint32]slotInfo) (expired func(id uint64) bool, err error) {
	last := make([]*replay, len(s.lanes))
	for i, ln := range s.lanes {
		slices.SortFunc(byLane[i], func(a, b slotInfo) int { return cmp.Compare(a.id, b.id) })
		if last[i], err = ln.replayLast(byLane[i]); err != nil {
			return nil, fmt.Errorf("lane %s: %w", ln.name(), err)
		}
	}
	for _, r := range last {
		if r != nil { // a segment whose first commit failed may not be in any file, and its ID would count as expired
			s.segments.newestID = max(s.segments.newestID, r.snapshot.Last)
		}
	}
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
	case !f.hasNoLane:
		return false
	case expired(f.id): // the commit header that was found is from the slot's previous segment
		return true
	}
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
	err := readSlot(s.fs, s.pool.path(slot), func(file vfs.File, size int64) error {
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

// markUnusable marks duplicate segments and those from other stores as damaged. Footers do not contain the
// store ID, so it also reads the header of any segment whose first commit does not follow the previous
// segment's last.
func (s *Store) markUnusable(files []slotInfo) {
	slices.SortFunc(files, func(a, b slotInfo) int { return cmp.Or(cmp.Compare(a.lane, b.lane), cmp.Compare(a.id, b.id)) })
	before := slotInfo{}
	for i := range files {
		f := &files[i]
		if f.id == 0 || f.damaged != nil {
			continue
		}
		if f.lane == before.lane && f.id == before.id {
			f.damaged = fmt.Errorf("%s holds the same segment", slotName(before.slot))
			continue
		}
		if !f.sealed || f.first == before.last+1 {
			before = *f
			continue
		}
		err := readSlot(s.fs, s.pool.path(f.slot), func(file vfs.File, _ int64) error {
			h, err := readHeader(file)
			if err == nil && h.Store != s.id {
				f.damaged = ErrWrongStore
			}
			return err
		})
		if err != nil || f.damaged == nil { // it belongs to this store, or only its footer is readable
			before = *f
		}
	}
}

// listSlots reads the trailer or header of every segment file, and the header of every packed file.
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
				errs[w] = readSlot(s.fs, s.pool.path(out[i].slot), func(file vfs.File, size int64) error {
					out[i].size = size
					return s.readSlotHead(&out[i], file)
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
	s.pool.ceiling = max(s.pool.maxBytes, s.pool.total)
	return out, errors.Join(errs...)
}

func (s *Store) readSlotHead(f *slotInfo, file vfs.File) error {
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
	page := make([]byte, segment.PageSize)
	if _, err := file.ReadAt(page, 0); err != nil {
		return err
	}
	if allZero(page) {
		var err error
		if f.spare, err = neverWritten(file, f.size); f.spare || err != nil {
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

// findLanes determines the lanes of segments that have lost their headers.
func (s *Store) findLanes(files []slotInfo) error {
	partitions := map[uint32]uint8{}
	for ref, l := range s.refs {
		partitions[ref] = l.lane.index
	}
	for _, f := range files {
		for _, h := range f.logs {
			partitions[h.ref] = f.lane
		}
	}
	for i := range files {
		f := &files[i]
		if !f.hasNoLane || f.damaged != nil {
			continue
		}
		err := s.findLane(f, partitions)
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
