package shape

import (
	"cmp"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Rebatch has the settings for merging small batches. The tags are the keys of the configuration.
type Rebatch struct {
	// Bytes limits a merged batch before compression, at most metadata.BatchBytesMax. 0:
	// BytesDefault.
	Bytes int `toml:"bytes"`
	// Level is the level of gzip; 0: LevelDefault.
	Level int
	// Linger is the maximum time that a record waits for others to merge.
	Linger time.Duration `toml:"linger"`
}

// Limits and defaults of merging.
const (
	BytesDefault = 256 << 10
	BytesMin     = 4 << 10
	LevelDefault = 6
	RecordsMax   = 32 << 10 // maximum for a merged batch

	// A batch with this share of Rebatch.Bytes is not merged: that would cost CPU and save little.
	largeShare = 2
)

// checked returns a copy within the limits.
func (r *Rebatch) checked() *Rebatch {
	c := *r
	c.Bytes = cmp.Or(c.Bytes, BytesDefault)
	c.Level = cmp.Or(c.Level, LevelDefault)
	c.Bytes = min(max(c.Bytes, BytesMin), metadata.BatchBytesMax)
	return &c
}

// span returns the number of batches at the start of run that may be merged, by their headers. closed is true if no
// later batch can be merged with them.
//
// Batches of two leader epochs are not merged, since a piece has only one epoch. Batches with correct and with wrong
// times are not merged either, since the centre may refuse the wrong ones.
func (s *Shaper) span(run []byte, recordsMax int32) (n int, closed bool) {
	r := s.cfg.Rebatch
	if r == nil {
		return 1, true
	}
	recordsMax = cmp.Or(recordsMax, RecordsMax)
	var first batch.Header
	next, records, size := int64(0), int32(0), batch.HeaderLen
	for len(run) > 0 {
		h, b, rest, err := batch.Cut(run)
		if err != nil || h.CheckProduced() != nil {
			return max(n, 1), true
		}
		section := batch.SectionSize(b)
		switch {
		case n == 0:
			first = h
		case h.BaseOffset != next, h.LeaderEpoch != first.LeaderEpoch, h.ClockUnset() != first.ClockUnset(), h.Count > min(recordsMax, RecordsMax)-records:
			return n, true
		}
		large := section >= r.Bytes/largeShare
		if large || size+section > r.Bytes {
			return max(n, 1), true
		}
		n++
		next, records, size, run = h.NextOffset(), records+h.Count, size+section, rest
	}
	if n == 0 {
		return 1, true
	}
	return n, size+size/n > r.Bytes // another batch of the same size would not fit
}

// Merging returns a Shaper that merges small batches, and otherwise does the same as s.
func (s *Shaper) Merging() *Shaper {
	c := plain.cfg
	if s != nil {
		c = s.cfg
	}
	if c.Rebatch != nil {
		return s
	}
	c.Rebatch = &Rebatch{}
	return New(c)
}

// Linger returns the time to wait for more records before making a piece of run, which is the end of the log. oldest is
// the time at which the first record of run was first read.
func (s *Shaper) Linger(run []byte, oldest, now time.Time) time.Duration {
	if s == nil || s.cfg.Rebatch == nil || s.cfg.Rebatch.Linger <= 0 || len(run) == 0 {
		return 0
	}
	wait := s.cfg.Rebatch.Linger - now.Sub(oldest)
	if wait <= 0 {
		return 0
	}
	if _, closed := s.span(run, 0); closed {
		return 0
	}
	return min(wait, s.cfg.Rebatch.Linger) // in case the clock was set back
}

// Reach returns the number of stored bytes that may become one piece. A shorter run makes pieces smaller. 0: pieces have
// one batch.
func (s *Shaper) Reach() int {
	if s == nil || s.cfg.Rebatch == nil {
		return 0
	}
	return s.cfg.Rebatch.Bytes
}
