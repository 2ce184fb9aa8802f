package segstore

import (
	"slices"

	"cistern/gossip/metadata"
)

// Usage describes the disk space, in bytes, that the backlog takes once repacked. Packed records are counted
// at the size of their files. Records still in the journal are estimated from the compression ratio measured
// on their log's latest records.
type Usage struct {
	// CapacityBytes is the largest backlog that fits: MaxBytes minus the journal's slots, the local
	// reserve and the records that are kept for an operator, or less if the file system is short of space.
	CapacityBytes int64
	BacklogBytes  int64 // size of the undrained records
	// AddedBytes is the space that all records appended since Open would take as a backlog, whether or not
	// they have been drained. It covers the streams that are drained, including on a follower.
	AddedBytes int64
}

// growth is the per-log state behind Usage. appended is guarded by Log.mu, and the other fields by
// Store.usageMu.
type growth struct {
	appended int64   // frame bytes appended since Open
	counted  int64   // value of appended at the last call to Usage
	sampled  int64   // value of appended at the last sample
	ratio    float64 // see Log.sampleRatio; 0 before the first sample

	milestones []milestone // oldest first
}

const (
	usageSampleRecords  = 256     // about one block of sensor readings
	usageSampleInterval = 1 << 20 // maximum frame bytes between samples
	maxUsageSamples     = 16      // per call; remaining logs are sampled by later calls
)

// Usage returns the current usage. It reads the latest records of a few logs, so it should not be called more
// than once every few seconds.
func (s *Store) Usage() Usage {
	s.usageMu.Lock()
	defer s.usageMu.Unlock()
	u := Usage{CapacityBytes: s.capacity()}
	samples := 0
	for _, l := range s.Logs() {
		c, _ := s.Stream(l.Partition().Stream)
		isKept := metadata.IsKept(c.Name)
		if !isKept && (l.siteOnly.Load() || metadata.IsTable(c.Name)) {
			continue
		}
		packedBytes, journalBytes := l.backlogBytes()
		appended := l.get(&l.growth.appended)
		gr := &l.growth
		if samples < maxUsageSamples && l.updateRatio(appended, journalBytes) {
			samples++
		}
		size := packedBytes + int64(gr.ratio*float64(journalBytes))
		if isKept {
			u.CapacityBytes = max(0, u.CapacityBytes-size)
			continue
		}
		u.BacklogBytes += size
		if gr.ratio > 0 && c.Drains() {
			s.added += gr.ratio * float64(appended-gr.counted)
			gr.counted = appended
		}
	}
	u.AddedBytes = int64(s.added)
	return u
}

// updateRatio measures the log's compression ratio if that is due, and reports whether it did. Store.usageMu must be held.
func (l *Log) updateRatio(appended, journalBytes int64) bool {
	gr := &l.growth
	stale := appended-gr.sampled > min(gr.sampled, usageSampleInterval)
	needsFirstSample := gr.ratio == 0 && journalBytes > 0
	if !stale && !needsFirstSample {
		return false
	}
	end := l.EndOffset()
	gr.ratio = l.sampleRatio(offsets{end - usageSampleRecords, end}, blockBytes(l.store.cfg.SegmentBytes), false)
	gr.sampled = appended
	return true
}

// milestone is the size of a log at one call of UnreleasedBytes.
type milestone struct {
	end      int64
	appended int64   // as in growth
	repacked float64 // what those bytes would take once repacked
}

const maxMilestones = 512

// UnreleasedBytes returns the disk space that the records from Released on take once repacked. It may read the log's latest
// records. It is estimated like Usage.BacklogBytes, but more steadily if it is called often while the log grows.
func (l *Log) UnreleasedBytes() int64 {
	l.store.usageMu.Lock()
	defer l.store.usageMu.Unlock()
	packedBytes, journalBytes := l.backlogBytes()
	l.mu.Lock()
	now := milestone{end: l.end, appended: l.growth.appended}
	first := max(l.start, l.releasedEnd())
	l.mu.Unlock()
	l.updateRatio(now.appended, journalBytes)
	before := l.growth.addMilestone(&now, first)
	ratio := l.growth.ratio
	if now.appended > before.appended { // one sample varies too much
		ratio = (now.repacked - before.repacked) / float64(now.appended-before.appended)
	}
	if before.end <= first { // the journal also counts released records, until their segments are freed
		journalBytes = min(journalBytes, now.appended-before.appended)
	}
	return packedBytes + int64(ratio*float64(journalBytes))
}

// addMilestone completes and adds m. It returns the last milestone at or before the offset first, or else the oldest.
func (gr *growth) addMilestone(m *milestone, first int64) milestone {
	all := gr.milestones
	if len(all) == 0 {
		all = append(all, *m)
	}
	last := all[len(all)-1]
	m.repacked = last.repacked + gr.ratio*float64(m.appended-last.appended)
	if *m != last {
		all = append(all, *m)
	}
	for len(all) > 1 && all[1].end <= first {
		all = all[1:]
	}
	if len(all) > maxMilestones {
		all = slices.Delete(all, 1, 2)
	}
	gr.milestones = all
	return all[0]
}

// capacity returns Usage.CapacityBytes.
func (s *Store) capacity() int64 {
	journal := int64(s.workingSlots()) * s.cfg.SegmentBytes
	limit := min(s.pool.packLimit(), s.pool.maxBytes-journal)
	if free, err := s.fs.Free(s.cfg.segmentDir()); err == nil {
		total, _, _ := s.pool.usage()
		limit = min(limit, total+free-journal)
	}
	return max(0, limit-int64(s.localSlots())*s.cfg.SegmentBytes)
}

// backlogBytes returns the approximate size of the log's undrained records: the size on disk of those in
// packs, and the uncompressed size of the rest.
func (l *Log) backlogBytes() (inPacks, inJournal int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	first := max(l.start, l.releasedEnd())
	backlog := l.packedFrom(first)
	all, undrained := l.end-l.start-l.packedFrom(l.start).records, l.end-first-backlog.records // record counts in the journal
	if undrained > 0 {
		inJournal = int64(float64(l.bytes) * float64(undrained) / float64(max(all, undrained)))
	}
	return backlog.disk, inJournal
}
