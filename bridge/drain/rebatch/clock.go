package rebatch

import (
	"sync"

	"cistern/segstore/batch"
)

// maxClocks is the maximum number of cached clocks. A gateway has one for each of its processes and, in a
// site, one for each partition as well.
const maxClocks = 1024

// Correct fixes, in place, the timestamps of the records in run that were stored before the clock was set.
// Only batch headers change, because record timestamps are relative to the header's base timestamp. If the
// boot time is unknown, the batch is left unchanged, with Header.ClockUnset still set.
//
// Batches carry the ID of their clock, so only one batch per clock has to be decompressed. A batch without an
// ID is always decompressed.
func (s *Shaper) Correct(run []byte) {
	if s == nil {
		return
	}
	for h, b := range batch.All(run) {
		if h.ClockUnset() {
			s.correct(b, &h)
		}
	}
}

func (s *Shaper) correct(b []byte, h *batch.Header) {
	c, ok := s.clocks.find(h)
	if !ok {
		c = s.readClock(b, h)
	}
	bootAt, ok := s.cfg.BootAt(c.boot)
	if !ok {
		return
	}
	shift := bootAt - c.timeAtBoot
	var buf [batch.HeaderLen]byte
	if header, err := shiftTimestamps(h, shift).AppendHeader(buf[:0], b); err == nil {
		copy(b, header)
	}
}

// readClock decodes the first record of b and returns its clock. A damaged batch may not yield one; the
// upstream will reject it later.
func (s *Shaper) readClock(b []byte, h *batch.Header) (c clock) {
	w := s.workers.get()
	defer s.workers.put(w)
	if w.reader.Reset(b, maxSectionBytes) != nil || w.reader.Next(&w.raw) != nil {
		return c
	}
	value, _ := w.raw.Header(batch.HeaderClock)
	boot, monotonic, ok := batch.ParseClockMark(value)
	if !ok {
		return c
	}
	c = clock{boot: string(boot), timeAtBoot: w.raw.Timestamp - monotonic}
	if id, named := h.ClockID(); named {
		if _, err := batch.Verify(b); err == nil {
			s.clocks.add(id, c)
		}
	}
	return c
}

// clock is the wall clock of a gateway before it was set.
type clock struct {
	boot       string
	timeAtBoot int64 // the time that the clock showed at that boot, in Unix milliseconds
}

// clocks caches clocks by the ID in the batch header.
type clocks struct {
	mu   sync.Mutex
	byID map[batch.ClockID]clock
}

func (c *clocks) find(h *batch.Header) (clock, bool) {
	id, named := h.ClockID()
	if !named {
		return clock{}, false
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	found, ok := c.byID[id]
	return found, ok
}

// add caches a clock, evicting an arbitrary one if there are already maxClocks.
func (c *clocks) add(id batch.ClockID, one clock) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if len(c.byID) >= maxClocks {
		for other := range c.byID {
			delete(c.byID, other)
			break
		}
	}
	c.byID[id] = one
}
