package ingest

import (
	"crypto/rand"
	"encoding/binary"
	"time"

	"cistern/segstore/batch"
)

// clockSlack is how far an unset clock may drift from the time since boot. A larger deviation means that the
// clock was changed, so later records get a different clock mark. All timestamps from one clock are corrected
// together.
const clockSlack = 100 * time.Millisecond

// clockMark identifies the clock that timestamped a record. All records in a batch have the same mark.
type clockMark struct {
	unset      bool
	timeAtBoot int64 // what the clock would have read at boot, in Unix ms
}

// markOf returns the clock mark in a record's headers.
func markOf(r *batch.Record) (m clockMark) {
	value := r.ClockMark()
	if value == nil {
		return m
	}
	_, monotonic, ok := batch.ParseClockMark(value)
	if !ok {
		return m
	}
	return clockMark{unset: true, timeAtBoot: r.Timestamp - monotonic}
}

// differs reports whether m and n come from different clocks, in which case their records cannot share a
// batch.
func (m clockMark) differs(n clockMark) bool {
	if m == n {
		return false
	}
	slack := clockSlack.Milliseconds()
	d := m.timeAtBoot - n.timeAtBoot
	return m.unset != n.unset || d > slack || d < -slack
}

// HaveSameClock reports whether two records may share a batch, as far as their timestamps are concerned.
func HaveSameClock(a, b *batch.Record) bool { return !markOf(a).differs(markOf(b)) }

// clocks assigns a number to each unset clock. A batch's header carries the number of its clock, which lets
// the drain correct the timestamps without decompressing the batch; see batch.ClockID.
type clocks struct {
	producer int64 // random; shared by all clock numbers of this process
	number   int16 // number assigned to last; negative once the numbers are exhausted
	last     clockMark
}

func newClocks() clocks {
	var b [8]byte
	_, _ = rand.Read(b[:]) // never fails
	return clocks{producer: -2 - int64(binary.BigEndian.Uint64(b[:])>>2)}
}

// batchProducer returns the producer fields for a batch whose first record has mark m.
func (c *clocks) batchProducer(m clockMark) batch.Producer {
	if !m.unset {
		return batch.NoProducer
	}
	if c.number == 0 || m.differs(c.last) {
		c.last = m
		if c.number >= 0 {
			c.number++ // wraps to negative after the highest number
		}
	}
	return batch.Producer{ID: c.producer, Epoch: c.number, Sequence: -1}
}
