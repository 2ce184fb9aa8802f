package segstore

import (
	"io/fs"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"cistern/segstore/storestatus"
)

// counters start at 0 when the process starts.
type counters struct {
	commits       atomic.Int64
	bytesWritten  atomic.Int64
	repackWritten atomic.Int64
	repacked      atomic.Int64 // number of segments
	batches       atomic.Int64
	failures      atomic.Int64
	damaged       atomic.Int64
	committedAt   atomic.Int64 // store age at the last commit, in ms
}

func (c *counters) committed(bytes, batches int) {
	c.commits.Add(1)
	c.bytesWritten.Add(int64(bytes))
	c.batches.Add(int64(batches))
}

// Stats holds counters since the process started and the store's space usage. It is shown by `cistern status
// --json`.
// Its UsedBytes excludes spare segments and other files, which the agent adds.
type Stats = storestatus.StoreStats

// WritesFail reports whether a lane has stopped after a write error or its last commit failed. Both are
// checked because a lane stops only briefly if the disk is still readable.
func (s *Store) WritesFail() bool {
	return slices.ContainsFunc(s.lanes, func(ln *lane) bool { return ln.failed.Load() || ln.flushes.Failing() })
}

// PendingFlush returns how long the oldest flush in progress has been running, or 0 if there is none. It
// never blocks.
func (s *Store) PendingFlush() (longest time.Duration) {
	for _, ln := range s.lanes {
		longest = max(longest, ln.flushes.Pending())
	}
	return longest
}

// FlushTime returns Stats.FlushSeconds as a duration. Unlike Stats, it never blocks.
func (s *Store) FlushTime() (slowest time.Duration) {
	for _, ln := range s.lanes {
		slowest = max(slowest, ln.flushes.Damped())
	}
	return slowest
}

// IsFull reports whether any lane has no space for the backlog. Unlike Stats, it never blocks.
func (s *Store) IsFull() bool { return s.FullLanes() != 0 }

// FullLanes is like IsFull, but per lane: bit i is set if lane metadata.Lanes[i] is full.
func (s *Store) FullLanes() (bits uint8) {
	for _, ln := range s.lanes {
		if ln.isFullFor(forBacklog) {
			bits |= 1 << ln.index
		}
	}
	return bits
}

// FlushStalls reports whether the disk is stalling or failing during flushes, or has done so in the last two
// minutes. See flushtime.Meter.Stalls.
func (s *Store) FlushStalls() bool {
	return slices.ContainsFunc(s.lanes, func(ln *lane) bool { return ln.flushes.Stalls() })
}

// sampleSlowLanes writes an empty commit where that is the only way to learn whether the disk is still slow. A full
// disk keeps its last space for the drain's cursors.
func (s *Store) sampleSlowLanes() {
	for _, ln := range s.lanes {
		if ln.flushes.NeedsSample() && !s.IsFull() {
			_ = ln.save(&change{}) // a write error marks the lane as failed
		}
	}
}

// IsIdle reports whether the store has had no commit for a second.
func (s *Store) IsIdle() bool { return s.clock.since(s.stats.committedAt.Load()) > time.Second }

// Commits returns Stats.Commits. Unlike Stats, it never blocks.
func (s *Store) Commits() int64 { return s.stats.commits.Load() }

// Stats returns the store's current statistics.
func (s *Store) Stats() Stats {
	total, spareBytes, _ := s.pool.usage()
	st := Stats{
		Commits: s.stats.commits.Load(), BytesWritten: s.stats.bytesWritten.Load(), Batches: s.stats.batches.Load(),
		Failures: s.stats.failures.Load(), Damaged: s.stats.damaged.Load(),
		UsedBytes: total - spareBytes, TotalBytes: total, MaxBytes: s.pool.maxBytes, Segments: s.segments.count(), Full: s.IsFull(),
	}
	st.PackedFiles, st.PackedBytes = s.pool.packUsage()
	st.RepackWritten = s.stats.repackWritten.Load()
	st.RepackedSegments = s.stats.repacked.Load()
	st.RepackError = s.repacker.lastFailure()
	const maxListed = 8
	unreadable := s.Unreadable()
	for _, u := range unreadable[:min(len(unreadable), maxListed)] {
		st.Unreadable = append(st.Unreadable, u.Error())
	}
	st.Patches, st.PatchedRecords, st.PatchedBytes = s.patchUsage()
	for _, ln := range s.lanes {
		if ln.failed.Load() {
			st.Failed = true
			st.FailureReason = *ln.failureReason.Load()
		}
	}
	st.FlushSeconds = s.FlushTime().Seconds()
	return st
}

// OtherBytes returns the size of the files in the store's directory that Stats.TotalBytes does not count. It skips
// those that it can't read.
func (s *Store) OtherBytes() (bytes int64) {
	remaining := 1000                                                                           // a gateway has a few dozen, but the directory may be a whole disk with other data
	_ = filepath.WalkDir(s.cfg.Dir+"/", func(path string, entry fs.DirEntry, err error) error { // the slash follows a symlink
		if err != nil || path == s.cfg.segmentDir() {
			return fs.SkipDir
		}
		if info, err := entry.Info(); err == nil {
			bytes += info.Size()
		}
		if remaining--; remaining == 0 {
			return fs.SkipAll
		}
		return nil
	})
	return bytes
}
