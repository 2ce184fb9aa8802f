package drain

import (
	"cmp"
	"slices"
	"time"

	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

// assumedRate is the rate, in bytes per second, assumed for a link that has not been measured.
const assumedRate = 2 << 10

// TransferTime returns how long a request of the given size may take to transmit. An estimate is needed
// because TCP can't observe progress beyond a proxy, or a middlebox that acknowledges packets itself.
// bytesPerSecond is a rate that the link has recently achieved, or 0 if unknown.
func TransferTime(bytes int, bytesPerSecond float64) time.Duration {
	return time.Duration(float64(bytes) / cmp.Or(bytesPerSecond, assumedRate) * float64(time.Second))
}

// Status is the state of the whole drain.
type Status struct {
	Uplink         status.Uplink
	Partitions     []status.PartitionDrain // in the order in which they were added
	BufferBytes    int
	MaxBufferBytes int
}

// Status returns the state of the drain.
func (d *Drainer) Status() Status {
	d.mu.Lock()
	partitions := append([]*partition(nil), d.ordered...)
	d.mu.Unlock()
	now := d.cfg.Now()
	s := Status{Uplink: d.cfg.Sink.Uplink(), BufferBytes: d.budget.inUse(), MaxBufferBytes: d.budget.max}
	s.Uplink.Throughput = d.meter.read(now)
	if limiter := d.cfg.Limiter.Status(); limiter.IsLimiting() {
		s.Uplink.Pacing = &limiter
	}
	for _, p := range partitions {
		s.Partitions = append(s.Partitions, p.status(now))
	}
	return s
}

// severity ranks the states. A partition reports the most severe state of any of its flows.
var severity = map[string]int{
	status.DrainOff: 0, status.DrainIdle: 1, status.DrainWaiting: 2, status.DrainActive: 3, status.DrainPaced: 4, status.DrainConnecting: 5, status.DrainRetrying: 6, status.DrainRepairing: 7, status.DrainStopped: 8,
}

func (p *partition) status(now time.Time) status.PartitionDrain {
	hw := p.log.HighWatermark()
	p.mu.Lock()
	defer p.mu.Unlock()
	s := status.PartitionDrain{Partition: p.id, Cursor: p.lowest(), Target: p.live.view.target, Paused: p.paused,
		DeadLettered: p.counts.DeadLettered.Records, Missed: p.counts.Gaps.Records, Skipped: p.counts.Skipped.Records,
		Restamped: p.counts.Restamped.Records, Abandoned: p.counts.Abandoned.Records, Resent: p.resent.Load(), Throughput: p.meter.read(now),
		TimeIgnored: p.ignoredTimes.total, ProducerID: p.live.view.producer, Times: p.times, Behind: p.growth.behind()}
	if metadata.IsOrphan(p.id.Stream) {
		s.Abandoned = 0 // its site has continued under the same producer ID
	}
	for i, f := range append(slices.Clone(p.older), p.live) {
		v := f.view.FlowStatus
		v.Kind = f.kind
		v.To = f.end
		v.Lag = max(0, min(hw, v.To)-v.Position)
		if f.kind == Live {
			v.To = -1
		}
		v.State = p.reportedState(f, i)
		if v.Reason == "" && (v.State == status.DrainConnecting || v.State == status.DrainActive) {
			v.Reason = f.view.failure
		}
		if s.State == "" || severity[v.State] > severity[s.State] {
			s.State = v.State
			s.Reason = v.Reason
			s.Since = f.view.since
		}
		if s.Target == "" {
			s.Target = f.view.target
		}
		s.Lag += v.Lag
		s.LagIsBound = s.LagIsBound || (v.InDoubt && p.lastCheck < 0)
		s.Flows = append(s.Flows, v)
	}
	return s
}

// setTimes updates the partition's Times for the status.
func (p *partition) setTimes(t status.TimestampPolicy) {
	p.mu.Lock()
	p.times = t
	p.mu.Unlock()
}

// publish updates the status, and calls OnCursor if the cursor has moved.
func (f *flow) publish() {
	f.updateView()
	f.notifyCursor()
	if metadata.IsOrphan(f.id.Stream) {
		f.d.notifyOlderLog(f.partition)
	}
}

// updateView copies the cursor to the view.
func (f *flow) updateView() {
	f.mu.Lock()
	defer f.mu.Unlock()
	v := &f.view
	if position := min(f.cursor.reached(), f.end); position != v.Position {
		v.Position = position
		v.FailedAt = time.Time{}
		v.failure = ""
	}
	v.producer = f.cursor.Producer
	v.InDoubt = f.cursor.InDoubt
}

// flowView is the part of a flow that the status shows.
type flowView struct {
	status.FlowStatus
	failure  string // the reason for the failure at FailedAt
	since    time.Time
	target   string
	producer int64
}
