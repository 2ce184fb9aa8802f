package drain

import (
	"slices"
	"time"

	"cistern/bridge/drain/rebatch"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

// ignoredTimes counts the delivered records whose payloads had no usable time.
type ignoredTimes struct {
	status.IgnoredTimes
	total int64     // since the partition was added, with any pointer
	at    time.Time // when the last one was delivered
}

// countIgnored counts the records of an acknowledged batch that have kept their time of arrival.
func (p *partition) countIgnored(s *rebatch.DeviceTimeStats) {
	if s.Ignored == 0 {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	last := &p.ignoredTimes
	last.total += int64(s.Ignored)
	if last.Pointer != string(s.Pointer) || time.Since(last.at) >= IgnoredTimesTTL {
		last.Records = 0
	}
	last.IgnoredTimes = status.IgnoredTimes{Stream: metadata.Origin(p.id.Stream), Pointer: string(s.Pointer), Records: last.Records + int64(s.Ignored),
		Problem: string(s.Problem), Example: s.Example}
	last.at = time.Now()
}

// IgnoredTimesTTL is how long [Drainer.IgnoredTimes] lists a stream after its last such record.
const IgnoredTimesTTL = 24 * time.Hour

// IgnoredTimes returns an entry for each stream of which this process has recently delivered records without their
// device's time. It omits what an earlier pointer has caused.
func (d *Drainer) IgnoredTimes() (all []status.IgnoredTimes) {
	d.mu.Lock()
	partitions := slices.Clone(d.ordered)
	d.mu.Unlock()
	for _, p := range partitions {
		p.mu.Lock()
		last := p.ignoredTimes
		p.mu.Unlock()
		if last.Records == 0 || time.Since(last.at) >= IgnoredTimesTTL || last.Pointer != string(p.timePointer()) {
			continue
		}
		if i := slices.IndexFunc(all, func(t status.IgnoredTimes) bool { return t.Stream == last.Stream }); i >= 0 {
			all[i].Records += last.Records
		} else {
			all = append(all, last.IgnoredTimes)
		}
	}
	return all
}
