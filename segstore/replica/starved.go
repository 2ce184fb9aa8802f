package replica

import (
	"errors"
	"time"

	"cistern/segstore"
	"cistern/segstore/replica/repair"
)

// refuseRead answers a follower whose next records can't be read here. They are fetched from another
// replica, and the follower repeats its request. If no replica has them, the answer is the same as from
// a leader whose log begins behind them. So the follower restarts there, and does not wait for ever.
func (l *local) refuseRead(fp *FetchPartition, answer *FetchedPartition, err error) {
	answer.Err = readRefusal(err)
	c := (*segstore.CorruptError)(nil)
	if !errors.As(err, &c) || l.m.repairer.Repair(l.id, c.FirstOffset, c.LastOffset) != repair.Nowhere {
		return
	}
	if next := c.LastOffset + 1; l.mayRestart(fp, answer, next) {
		answer.Err, answer.LogStart = ErrOffsetOutOfRange, next
	} else if next > fp.Offset {
		l.noteStarved(c)
	}
}

// mayRestart reports whether a follower may restart at next. It loses its records below next, and may
// have the last replica of them. So it must have none, or all of them must be drained. They must also be
// confirmed, since next becomes the follower's high watermark.
func (l *local) mayRestart(fp *FetchPartition, answer *FetchedPartition, next int64) bool {
	empty := fp.LastEpoch < 0
	return next > fp.Offset && next <= answer.HighWatermark && (empty || next <= l.log.Released())
}

// Starved is a range of records that no replica has. A follower waits in front of it.
type Starved struct {
	First int64 `json:"first"`
	Last  int64 `json:"last"`
}

// starvedKept is how long after its last request a follower counts as waiting. It repeats the request
// within fetchRetryMax.
const starvedKept = 10 * time.Second

// starving returns the records in front of which a follower waits now, nil if none does; l.mu is
// held.
func (l *local) starving() *Starved {
	if l.starvedAt == 0 || l.m.now()-l.starvedAt > starvedKept {
		return nil
	}
	s := l.starved
	return &s
}

// noteStarved notes that a follower waits in front of lost records. It logs each range once.
func (l *local) noteStarved(c *segstore.CorruptError) {
	now := Starved{c.FirstOffset, c.LastOffset}
	l.mu.Lock()
	isNew := l.starvedAt == 0 || l.starved.First != now.First
	l.starved, l.starvedAt = now, l.m.now()
	l.mu.Unlock()
	if isNew {
		l.m.log.Error("a follower needs records that flash lost here and no other replica has; it stays out of sync until all earlier records are confirmed and drained, and then continues behind the lost ones: check that an uplink works and enough gateways are in sync",
			"partition", l.id, "first", c.FirstOffset, "last", c.LastOffset, "drained", l.log.Released())
	}
}
