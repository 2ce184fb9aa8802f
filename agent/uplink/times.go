package uplink

import (
	"sync"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// timeCache holds the time of one record for each partition, so that the status of an idle log reads nothing.
type timeCache struct{ byPartition sync.Map }

type cachedTime struct {
	offset    int64
	time      time.Time
	isUndated bool // time is from a clock that was not set
	readAt    time.Time
}

// redateInterval is how often an undated record is read again, since its time may have become known.
const redateInterval = 5 * time.Second

// age returns for how long the record at an offset has been stored, or false if that is unknown.
func (c *timeCache) age(log *segstore.Log, offset int64) (time.Duration, bool) {
	stored, _ := c.get(log.Partition(), offset, func() (time.Time, bool) {
		if age, ok := log.Age(offset); ok {
			return time.Now().Add(-age), false // on the monotonic clock
		}
		return time.Time{}, false
	})
	return time.Since(stored), !stored.IsZero()
}

// get calls read only if the offset has changed, or the last result was zero or undated.
func (c *timeCache) get(p metadata.PartitionID, offset int64, read func() (time.Time, bool)) (t time.Time, isUndated bool) {
	value, _ := c.byPartition.Load(p)
	if known, ok := value.(cachedTime); ok && known.offset == offset {
		if !known.isUndated || time.Since(known.readAt) < redateInterval {
			return known.time, known.isUndated
		}
	}
	t, isUndated = read()
	if !t.IsZero() {
		c.byPartition.Store(p, cachedTime{offset, t, isUndated, time.Now()})
	}
	return t, isUndated
}

// recordTime returns the time with which the record at an offset would be drained, or zero if it can't be read.
func (u *Upstream) recordTime(log *segstore.Log, offset int64) time.Time {
	t, _ := u.dateRecord(log, offset)
	return t
}

func (u *Upstream) dateRecord(log *segstore.Log, offset int64) (t time.Time, isUndated bool) {
	return u.ages.get(log.Partition(), offset, func() (time.Time, bool) {
		h, ok := u.correctedHeader(log, offset)
		if !ok {
			return time.Time{}, false
		}
		return time.UnixMilli(h.BaseTimestamp).UTC(), h.ClockUnset()
	})
}

// recordAge returns the age of the record at an offset, or false if it can't be read. If the record's time or the current
// one is unknown, that is how long it has been stored at least.
func (u *Upstream) recordAge(log *segstore.Log, offset int64) (time.Duration, bool) {
	now, isKnown := u.cfg.Time.Now()
	if at, isUndated := u.dateRecord(log, offset); isKnown && !isUndated {
		return max(0, now.Sub(at)), !at.IsZero()
	}
	return u.oldestStored.age(log, offset)
}

// batchTimes returns the times of the first and last record in the batch that contains offset, or zero times
// if it can't be read or is undated.
func (u *Upstream) batchTimes(log *segstore.Log, offset int64) (first, last time.Time) {
	h, ok := u.correctedHeader(log, offset)
	if !ok || h.ClockUnset() {
		return first, last
	}
	return time.UnixMilli(h.BaseTimestamp).UTC(), time.UnixMilli(h.MaxTimestamp).UTC()
}

// correctedHeader returns the header of the batch that contains offset, or false if it can't be read.
func (u *Upstream) correctedHeader(log *segstore.Log, offset int64) (h batch.Header, ok bool) {
	b, err := log.ReadUnsynced(offset, nil, 0)
	if err != nil {
		return h, false
	}
	u.cfg.Time.Shaper().Correct(b)
	h, err = batch.ParseHeader(b)
	return h, err == nil
}
