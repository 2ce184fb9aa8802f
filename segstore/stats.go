package segstore

import (
	"io/fs"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"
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
type Stats struct {
	Commits      int64 `json:"commits"`       // one write and one flush each
	BytesWritten int64 `json:"written_bytes"` // whole pages, including segment footers and packed files, but not the zeros that initialize a segment file
	Batches      int64 `json:"batches"`
	Failures     int64 `json:"failures"` // failed writes or syncs
	Damaged      int64 `json:"damaged"`  // places where the disk lost data, or returned wrong data for a while

	PackedFiles      int    `json:"packed_files"`
	PackedBytes      int64  `json:"packed_bytes"`           // size on disk; included in used_bytes
	RepackWritten    int64  `json:"repack_written_bytes"`   // included in written_bytes
	RepackedSegments int64  `json:"repacked_segments"`      // segments freed because their records are in packed files
	RepackError      string `json:"repack_error,omitempty"` // why repacking is failing; until it works, the backlog takes much more space

	Patches        int   `json:"patches"`         // not yet merged packed files with records lost locally and fetched from another replica
	PatchedRecords int64 `json:"patched_records"` // excludes records that are no longer in their logs
	PatchedBytes   int64 `json:"patched_bytes"`

	UsedBytes     int64  `json:"used_bytes"`
	TotalBytes    int64  `json:"total_bytes"` // includes spare segments
	MaxBytes      int64  `json:"max_bytes"`   // limit on total_bytes
	Segments      int    `json:"segments"`    // in use
	Failed        bool   `json:"failed"`      // a lane has stopped after a failed write or sync and is not acknowledging anything
	FailureReason string `json:"failure_reason,omitempty"`
	Full          bool   `json:"full"` // a lane has no space for records

	Unreadable []string `json:"unreadable,omitempty"` // the first few ranges of records that the disk cannot read, each with its error

	FlushSeconds float64 `json:"flush_seconds"` // duration of a recent flush in the slowest lane; see flushtime.Meter.Damped
}

// WritesFail reports whether a lane has stopped after a write error or its last commit failed. Both are
// checked because a lane stops only briefly if the disk is still readable.
func (s *Store) WritesFail() bool {
	return slices.ContainsFunc(s.lanes, func(l *lane) bool { return l.failed.Load() || l.flushes.Failing() })
}

// PendingFlush returns how long the oldest flush in progress has been running, or 0 if there is none. It
// never blocks.
func (s *Store) PendingFlush() (longest time.Duration) {
	for _, l := range s.lanes {
		longest = max(longest, l.flushes.Pending())
	}
	return longest
}

// IsFull reports whether any lane has no space for the backlog. Unlike Stats, it never blocks.
func (s *Store) IsFull() bool { return s.FullLanes() != 0 }

// FullLanes is like IsFull, but per lane: bit i is set if lane metadata.Lanes[i] is full.
func (s *Store) FullLanes() (bits uint8) {
	for _, l := range s.lanes {
		if l.isFullFor(forBacklog) {
			bits |= 1 << l.index
		}
	}
	return bits
}

// FlushStalls reports whether the disk is stalling or failing during flushes, or has done so in the last two
// minutes. See flushtime.Meter.Stalls.
func (s *Store) FlushStalls() bool {
	return slices.ContainsFunc(s.lanes, func(l *lane) bool { return l.flushes.Stalls() })
}

// IsIdle reports whether the store has had no commit for a second.
func (s *Store) IsIdle() bool { return s.since(s.stats.committedAt.Load()) > time.Second }

// Stats returns the store's current statistics.
func (s *Store) Stats() Stats {
	total, spareBytes, _ := s.pool.usage()
	s.mu.RLock()
	segments := len(s.segments)
	s.mu.RUnlock()
	st := Stats{
		Commits: s.stats.commits.Load(), BytesWritten: s.stats.bytesWritten.Load(), Batches: s.stats.batches.Load(),
		Failures: s.stats.failures.Load(), Damaged: s.stats.damaged.Load(),
		UsedBytes: total - spareBytes, TotalBytes: total, MaxBytes: s.pool.maxBytes, Segments: segments, Full: s.IsFull(),
	}
	st.PackedFiles, st.PackedBytes = s.pool.packUsage()
	st.RepackWritten, st.RepackedSegments = s.stats.repackWritten.Load(), s.stats.repacked.Load()
	if failure := s.repacker.failure.Load(); failure != nil {
		st.RepackError = *failure
	}
	const maxListed = 8
	unreadable := s.Unreadable()
	for _, u := range unreadable[:min(len(unreadable), maxListed)] {
		st.Unreadable = append(st.Unreadable, u.Error())
	}
	st.Patches, st.PatchedRecords, st.PatchedBytes = s.patchUsage()
	for _, l := range s.lanes {
		if l.failed.Load() {
			st.Failed, st.FailureReason = true, *l.failureReason.Load()
		}
		st.FlushSeconds = max(st.FlushSeconds, l.flushes.Damped().Seconds())
	}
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
