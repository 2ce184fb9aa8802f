package repair

import (
	"context"
	"errors"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// Scrubbing limits.
const (
	scrubBytes    = 256 << 10 // size of one read
	minScrubPause = 20 * time.Millisecond
	maxScrubPause = time.Hour // the logs may grow during a pause
)

// scrubber slowly reads all replicas on this gateway, one after another, in an endless loop. This finds lost
// records while another replica still has them. The scrubber's position is not persisted; it starts at a
// random one. Recently written records may be served from the page cache, in which case a loss is detected on
// the next pass.
type scrubber struct {
	*Repairer
	passDuration time.Duration
	at           position // the next position to read
}

// position is an offset in a replica.
type position struct {
	id     metadata.PartitionID
	offset int64
}

// Scrub reads all replicas on this gateway once per passDuration until ctx is canceled. If passDuration is 0, it
// returns immediately.
func (r *Repairer) Scrub(ctx context.Context, passDuration time.Duration) {
	if passDuration <= 0 {
		return
	}
	s := &scrubber{Repairer: r, passDuration: passDuration}
	s.at = s.randomPosition()
	for read := int64(scrubBytes); ; read = s.readNext() {
		select {
		case <-ctx.Done():
			return
		case <-time.After(s.pause(read)):
		}
	}
}

// pause returns how long to wait after reading the given number of bytes, so that a full pass takes
// passDuration.
func (s *scrubber) pause(read int64) time.Duration {
	var total int64
	for _, log := range s.cfg.Site.Logs() {
		total += log.Bytes()
	}
	fraction := min(float64(read)/float64(max(total, 1)), 1)
	return min(max(time.Duration(fraction*float64(s.passDuration)), minScrubPause), maxScrubPause)
}

// readNext reads the next chunk and returns its size.
func (s *scrubber) readNext() (read int64) {
	for range s.ids() {
		if s.at, read = s.read(s.at, scrubBytes); s.at.offset > 0 {
			return read
		}
	}
	return scrubBytes // all logs are empty
}

// read reads up to maxSize bytes starting at p, but at least one batch, and calls Repair for any lost
// records. It returns the position after what it read. At the end of a replica, that is offset 0 of the next
// one.
func (s *scrubber) read(p position, maxSize int) (next position, read int64) {
	log := s.cfg.Site.Logs()[p.id]
	if log == nil || p.offset >= log.HighWatermark() {
		return s.after(p.id), 0
	}
	p.offset = max(p.offset, log.StartOffset())
	raw, err := log.Read(p.offset, nil, maxSize)
	read = int64(len(raw))
	s.scrubbed.Add(read)
	lost := (*segstore.CorruptError)(nil)
	unreadable := (*segstore.UnreadableError)(nil)
	switch {
	case errors.As(err, &lost):
		s.Repair(p.id, lost.FirstOffset, lost.LastOffset)
		return position{p.id, lost.LastOffset + 1}, read
	case errors.As(err, &unreadable): // the store keeps retrying these
		return position{p.id, unreadable.LastOffset + 1}, scrubBytes
	case errors.Is(err, segstore.ErrOffsetOutOfRange): // the record has expired in the meantime
		return position{p.id, max(log.StartOffset(), 1)}, read
	case err != nil: // not a damaged record
		s.cfg.Logger.Warn("scrubbing a replica failed; it will be retried on the next pass", "partition", p.id, "offset", p.offset, "error", err)
		return s.after(p.id), read
	}
	return position{p.id, max(batch.EndOffset(raw), p.offset+1)}, read
}

// after returns the start of the next replica in name order, wrapping around after the last one.
func (s *scrubber) after(id metadata.PartitionID) position {
	ids := s.ids()
	if len(ids) == 0 {
		return position{}
	}
	i, found := slices.BinarySearchFunc(ids, id, metadata.PartitionID.Compare)
	if found {
		i++
	}
	return position{id: ids[i%len(ids)]}
}

// randomPosition returns a random starting position. Without it, a gateway that restarts every day would always
// read the same records.
func (s *scrubber) randomPosition() position {
	logs := s.cfg.Site.Logs()
	if len(logs) == 0 {
		return position{}
	}
	id := slices.Collect(maps.Keys(logs))[rand.IntN(len(logs))]
	start, end := logs[id].StartOffset(), logs[id].HighWatermark()
	return position{id, start + rand.Int64N(max(end-start, 1))}
}

func (s *scrubber) ids() []metadata.PartitionID {
	return slices.SortedFunc(maps.Keys(s.cfg.Site.Logs()), metadata.PartitionID.Compare)
}
