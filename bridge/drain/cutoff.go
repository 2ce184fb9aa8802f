package drain

import (
	"errors"
	"time"
)

// A gateway that has lost the connection to its site does not know whether another gateway has taken over its
// partitions. If both drained, they would send the same records. So the gateway checks whether the centre has
// records that it has not sent itself. If there are any, another gateway drains, and this one waits.
const (
	// CutOffInterval is the interval of these checks, both while the gateway sends and while it waits.
	CutOffInterval = 2 * time.Minute
	// CutOffPause is the time without a batch before each check. In this time the other gateway sends some, even
	// if the centre has refused its batches and it is in a back-off of BackoffMax.
	CutOffPause = 10 * time.Second
)

// errElsewhere ends an attempt because another gateway drains the partition.
var errElsewhere = errors.New("another gateway drains this partition: this one has lost the connection to its site")

func (d *Drainer) isCutOff() bool { return d.cfg.CutOff != nil && d.cfg.CutOff() }

// mustCheckCentre reports whether it is time to check the centre for records of another gateway.
func (f *flow) mustCheckCentre(now time.Time) bool {
	if !f.d.isCutOff() || now.Sub(f.checkedAt) < CutOffInterval {
		return false
	}
	f.checkedAt = now
	return true
}

// isDrainedElsewhere reports whether another gateway drains the partition: the centre has records that this one has not
// sent. It is called after the sink has read the position. before is the position until then.
func (f *flow) isDrainedElsewhere(before int64) bool {
	isFirst, isAhead := f.sent < 0, f.cursor.Position > max(before, f.sent)
	f.sent = max(f.sent, f.cursor.Position)
	return isAhead && !isFirst && f.d.isCutOff()
}
