package segstore

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"sync"

	"cistern/gossip/base/incident"
	"cistern/gossip/metadata"
	"cistern/segstore/packed"
	"cistern/segstore/segment"
	"cistern/segstore/vfs"
)

// foundPack is a packed file found by Open.
type foundPack struct {
	*pack
	size int64
	err  error // why its header can't be used
}

// allocated returns the space the file is accounted for. A truncated file counts at its full size, as it does
// when it is removed.
func (f *foundPack) allocated() int64 {
	if f.err != nil {
		return segment.PageAlign(f.size)
	}
	return f.diskBytes()
}

// nextPackNumber returns a file number above those of all packs that were found.
func nextPackNumber(found []foundPack) (next uint32) {
	for _, f := range found {
		next = max(next, f.name.number+1)
	}
	return next
}

// parsePackName parses the name of a packed file.
func parsePackName(name string) (fileName, bool) {
	number, ok := parseName(name, packSuffix)
	return fileName{number, packSuffix}, ok
}

// readPackHeaders reads the header of every packed file.
func (s *Store) readPackHeaders(names []fileName) []foundPack {
	found := make([]foundPack, len(names))
	var wg sync.WaitGroup
	for w := range openWorkers {
		wg.Go(func() {
			for i := w; i < len(found); i += openWorkers {
				f := &found[i]
				f.pack = &pack{name: names[i]}
				f.err = withFile(s.fs, s.pool.pathOf(f.name), func(file vfs.File, size int64) (err error) {
					f.size = size
					f.Header, err = packed.ReadHeader(file, size)
					return err
				})
				if f.err == nil && (f.Store != s.id || int(f.Lane) >= len(metadata.Lanes)) {
					f.err = errPackWrongStore
				}
			}
		})
	}
	wg.Wait()
	return slices.DeleteFunc(found, func(f foundPack) bool { return errors.Is(f.err, fs.ErrNotExist) }) // see listSlots
}

var errPackWrongStore = errors.New("the file belongs to another store")

// addLogsOfPacks creates the logs that are known only from their packs because the disk has lost their lane's
// journal.
func (s *Store) addLogsOfPacks() error {
	for _, f := range s.foundPacks {
		if f.err != nil && f.err != errPackWrongStore && !provesDamage(f.err) {
			return fmt.Errorf("%s: %w", f.name, f.err)
		}
		if f.err == nil && !f.IsPatch {
			s.logOf(f.Partition, f.Lane)
		}
	}
	return nil
}

// loadPacks attaches the packs to their logs after the journal has been replayed.
func (s *Store) loadPacks() {
	for _, l := range s.refs {
		l.loadCuts()
	}
	for _, f := range s.foundPacks {
		l := s.refs[f.Partition]
		switch {
		case f.err != nil || l == nil:
		case f.IsPatch && !l.mayKeepPatch(f.pack):
			l.packs.retired = append(l.packs.retired, f.pack)
		default:
			l.packs.add(f.pack)
			l.truncations = max(l.truncations, f.Generation)
			s.clock.ageBase = max(s.clock.ageBase, f.CreatedAge)
		}
	}
	for _, l := range s.refs {
		l.restoreEnd()
		for _, p := range slices.Backward(l.packs.live) {
			// The replay has missed the epochs that begin in a patch; see patch.restoreEpochs.
			if p.IsPatch && l.epochs.at(p.next) >= 0 {
				l.observeEpochs(p)
			}
		}
	}
}

// loadCuts adds the cuts in the log's start entry to those found during replay.
func (l *Log) loadCuts() {
	stored := parseLogStart(l.store.state.Get(startKey(l.Partition())))
	l.packs.reliedOn = stored.reliedOn
	for _, c := range l.packs.cuts {
		if c.generation > stored.truncations {
			l.packs.reliedOn = min(l.packs.reliedOn, c.offset)
		}
	}
	for _, c := range stored.cuts {
		l.packs.addCut(c)
	}
	l.truncations = max(l.truncations, stored.truncations)
}

// mayKeepPatch reports whether a patch still belongs to the log. If the disk has lost the end of the log,
// those offsets will be assigned to other records.
func (l *Log) mayKeepPatch(p *pack) bool { return l.packs.validEnd(p) <= l.end }

// restoreEnd advances the log's end offset past its packs if the journal has lost so much that it ends before
// they do. Without this, losing two or three segments would cost the entire backlog.
func (l *Log) restoreEnd() {
	if l.packs.end <= l.end || l.removed.Load() {
		return
	}
	l.store.log.Error("the journal ends before a log's packed files do: the log continues after them, and later records are lost", incident.DiskDamage.Attr(),
		"partition", l.Partition(), "journalEnd", l.end, "end", l.packs.end)
	for _, p := range l.packs.live {
		if p.next > l.end && p.LastEpoch != l.epochs.last() {
			l.observeEpochs(p)
		}
	}
	l.end = l.packs.end
	l.lane.lostEnd = true
	l.lane.setUnclean()
}

// observeEpochs adds the leader epochs of the pack's records.
func (l *Log) observeEpochs(p *pack) {
	_ = l.store.packReader.withPack(p, false, func(f vfs.File) error { // readers of these records will get the error
		_, err := checkPack(&p.Header, f, &l.store.packReader.codec, func(_ packed.Block, raw []byte) error {
			l.epochs.restore(raw, p.next)
			return nil
		})
		return err
	})
}

// A disk that does not honor fsync loses its last writes in a power failure. After a crash, Open therefore
// reads the packs written in the last recentAge ms, newest first, up to a total of recentBytes.
const (
	recentAge   = 2 * 60 * 1000
	recentBytes = 8 << 20
)

// checkPacks removes the packed files that are no longer needed and reports records that are not in any file.
// It runs once the bounds of the logs are known. The removals are synced because the cuts and start entries
// depend on them.
func (s *Store) checkPacks() error {
	damage := s.checkRecentPacks()
	complete := true
	for _, l := range s.logs {
		l.findMissing(damage)
		complete = complete && len(l.packs.missing) == 0
	}
	var obsolete []foundPack
	for _, l := range s.refs {
		l.packs.retire(func(p *pack) bool { return l.removed.Load() || p.next <= max(p.First, l.start) })
		for _, p := range l.packs.retired {
			obsolete = append(obsolete, foundPack{pack: p})
		}
		l.countPackedOnce()
		l.packs.retired = nil
		l.packs.segmentsAtOpen = nil
	}
	for _, f := range s.foundPacks {
		switch {
		case f.err == nil && s.refs[f.Partition] != nil:
		case errors.Is(f.err, packed.ErrDamaged) && complete:
			s.log.Warn("removing a damaged packed file: its records have other copies or have expired", "file", f.name, "error", f.err)
			obsolete = append(obsolete, f)
		default:
			s.log.Error("a packed file can't be used and is left unchanged", "file", f.name, "error", cmp.Or(f.err, ErrUnknownStream))
			s.hasUnreadablePacks = s.hasUnreadablePacks || (f.err != nil && f.err != errPackWrongStore)
		}
	}
	s.foundPacks = nil
	for _, f := range obsolete {
		s.files.forget(f.name)
		if err := s.fs.Remove(s.pool.pathOf(f.name)); err != nil {
			return err
		}
		s.pool.countPacks(-1, -f.allocated())
	}
	if len(obsolete) > 0 {
		if err := s.fs.SyncDir(s.cfg.segmentDir()); err != nil {
			return err
		}
	}
	for _, l := range s.refs {
		l.forgetCuts()
		l.storeReplayedCuts()
	}
	return nil
}

// storeReplayedCuts updates the log's start entry if a crash prevented it from being written after a
// truncation. A later Open may not replay the truncation frame, and the packs would then serve the truncated
// records again.
func (l *Log) storeReplayedCuts() {
	named := l.store.logs[l.Partition()] == l
	if named && l.truncations > parseLogStart(l.store.state.Get(startKey(l.Partition()))).truncations {
		l.storeStart()
	}
}

// checkRecentPacks returns the damage found in packs that were written just before a crash or whose files are
// too short.
func (s *Store) checkRecentPacks() map[*pack][]packDamage {
	damage := map[*pack][]packDamage{}
	budget := int64(recentBytes)
	slices.SortFunc(s.foundPacks, func(a, b foundPack) int { return cmp.Compare(b.name.number, a.name.number) })
	for _, f := range s.foundPacks {
		isRecent := !s.opened.Clean && budget > 0 && f.CreatedAge > s.clock.ageBase-recentAge
		if f.err != nil || (!isRecent && f.size >= f.Size()) {
			continue
		}
		budget -= f.size
		err := s.packReader.withPack(f.pack, false, func(file vfs.File) (err error) {
			damage[f.pack], err = checkPack(&f.Header, file, &s.packReader.codec, func(packed.Block, []byte) error { return nil })
			return err
		})
		f.damaged.Store(err != nil || len(damage[f.pack]) > 0)
		damage[f.pack] = slices.DeleteFunc(damage[f.pack], func(d packDamage) bool { return isDeviceError(d.cause) }) // readers retry these
	}
	return damage
}

// heldRange is the range of a log's records held by one segment.
type heldRange struct {
	offsets
	segment uint64
	bytes   int64
}

// countPackedOnce marks the segments whose records are also in packs, so that the log's size is correct
// immediately after Open. The segments are not freed until a pass has verified the packs.
func (l *Log) countPackedOnce() {
	for _, r := range l.packs.segmentsAtOpen {
		seg := l.store.segments.byID[r.segment]
		first := max(r.first, l.start)
		covered := first < r.next && l.packs.coveredTo(first, func(*pack) bool { return true }) >= r.next
		if covered && seg.sealed.Load() {
			seg.packedLogs = append(seg.packedLogs, l.ref)
			seg.packedAt = l.store.clock.Mono()
			l.bytes -= r.bytes
		}
	}
}

// findMissing reports records that should be in packs but are in neither the packs nor the journal.
func (l *Log) findMissing(damage map[*pack][]packDamage) {
	var held []offsets
	for _, r := range l.packs.segmentsAtOpen {
		held = append(held, r.offsets)
	}
	for _, p := range l.packs.live {
		first := p.First
		for _, d := range damage[p] {
			if d.offsets.next > first {
				held = append(held, offsets{first, min(d.offsets.first, p.next)})
				first = d.offsets.next
			}
		}
		held = append(held, offsets{first, p.next})
	}
	held = slices.DeleteFunc(held, func(r offsets) bool { return r.first >= r.next })
	slices.SortFunc(held, func(a, b offsets) int { return cmp.Compare(a.first, b.first) })
	at := l.start
	end := min(l.end, l.packs.reliedOn)
	for _, r := range append(held, offsets{end, end}) {
		if gap := (offsets{at, min(r.first, end)}); gap.first < gap.next {
			l.reportMissing(gap)
		}
		at = max(at, r.next)
	}
}

// reportMissing is like Store.reportDamage, but for records in packed files.
func (l *Log) reportMissing(r offsets) {
	s := l.store
	l.packs.missing = append(l.packs.missing, r)
	s.stats.damaged.Add(1)
	text := fmt.Sprintf("%s: the packed file with records %d to %d is missing or damaged", l.Partition(), r.first, r.next-1)
	s.log.Error("the disk lost acknowledged records", "error", text)
	key := fmt.Sprintf("%spacked/%d-%d", damageKeys, l.ref, r.next)
	if s.state.Get(key) != nil {
		return // already reported by an earlier Open
	}
	l.unclean.Store(true)
	if s.state.Get(l.uncleanKey()) == nil {
		s.state.Put(l.uncleanKey(), []byte{uncleanPacksOnly})
	}
	if len(s.state.Keys(damageKeys)) < maxDamage {
		s.state.Put(key, []byte(text))
	}
}
