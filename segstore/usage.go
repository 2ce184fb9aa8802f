package segstore

import "cistern/gossip/metadata"

// Usage is the disk space of the backlog once it has been repacked, in bytes. Packed records count with the size of their
// files. Those in the journal count with the compression that was measured for the latest records of their log.
type Usage struct {
	// CapacityBytes is the most that a backlog can take: MaxBytes less the journal's share and the local reserve, or less
	// than that if the file system has less room.
	CapacityBytes int64
	BacklogBytes  int64 // of undrained records
	// AddedBytes is the space that the records appended since Open need in a backlog, whether they were drained or not. It
	// counts the streams that drain, also on a follower.
	AddedBytes int64
}

// growth is what Usage knows about a log. Log.mu guards appended, and Store.usageMu the other fields.
type growth struct {
	appended int64   // bytes of frames, since Open
	counted  int64   // appended, at the last call of Usage
	sampled  int64   // appended, at the last sample
	ratio    float64 // see Log.sampleRatio; 0 before the first sample
}

const (
	usageSampleRecords  = 256     // about a block of readings
	usageSampleInterval = 1 << 20 // bytes of frames, at most
	maxUsageSamples     = 16      // in one call; other logs follow in the next ones
)

// Usage returns the current values. It reads the latest records of a few logs, so call it every few seconds at most.
func (s *Store) Usage() Usage {
	s.usageMu.Lock()
	defer s.usageMu.Unlock()
	u, samples := Usage{CapacityBytes: s.capacity()}, 0
	for _, g := range s.Logs() {
		c, _ := s.Stream(g.Partition().Stream)
		if g.siteOnly.Load() || metadata.IsTable(c.Name) {
			continue
		}
		packedBytes, journalBytes := g.backlogBytes()
		appended, gr := g.get(&g.growth.appended), &g.growth
		isStale := appended-gr.sampled > min(gr.sampled, usageSampleInterval)
		if (isStale || gr.ratio == 0 && journalBytes > 0) && samples < maxUsageSamples {
			end := g.EndOffset()
			gr.ratio = g.sampleRatio(offsets{end - usageSampleRecords, end}, s.blockBytes(), false)
			gr.sampled, samples = appended, samples+1
		}
		u.BacklogBytes += packedBytes + int64(gr.ratio*float64(journalBytes))
		if gr.ratio > 0 && c.Drains() {
			s.added += gr.ratio * float64(appended-gr.counted)
			gr.counted = appended
		}
	}
	u.AddedBytes = int64(s.added)
	return u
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

// backlogBytes returns about the size of the log's undrained records: on disk for those in packs, and uncompressed for the others.
func (l *Log) backlogBytes() (inPacks, inJournal int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	first := max(l.start, l.releasedEnd())
	backlog := l.packedFrom(first)
	all, undrained := l.end-l.start-l.packedFrom(l.start).records, l.end-first-backlog.records // in the journal
	if undrained > 0 {
		inJournal = int64(float64(l.bytes) * float64(undrained) / float64(max(all, undrained)))
	}
	return backlog.disk, inJournal
}
