package uplink

import (
	"context"
	"errors"
	"fmt"
	"net"
	"sync"
	"time"

	"cistern/agent/config"
	"cistern/bridge/drain/pace"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/netutil/dialer"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
)

// A link that drops all packets causes no error, and the sinks' timeouts must be long enough for the slowest
// link. The status therefore does not wait for those timeouts: it shows the uplink as down while the upstream
// is unresponsive.
const (
	// probeAfter is the silence after which the sink probes the upstream. If the upstream responds, it is
	// merely slow. The next Poll sends the probe, which leaves at least 3 s for the response before
	// downAfter.
	probeAfter = 2 * time.Second
	// downAfter is the silence after which the uplink counts as down.
	downAfter = 10 * time.Second
)

var errDeadLink = errors.New("the link drops all packets")

// silence detects an unresponsive upstream. It is safe for concurrent use.
type silence struct {
	mu    sync.Mutex
	since time.Time // start of a silence that has reached downAfter; zero if there is none
}

// measure returns how long a response from the upstream has been overdue, and a description of the fault.
func (s *silence) measure(u *status.Uplink, link dialer.Link, now time.Time) (d time.Duration, what string) {
	var overdue time.Duration
	switch awaited := u.Awaited; {
	case link.Saturated: // requests are still in transit, and TCP tracks their progress
	case u.State == status.UplinkConnecting && !link.AskedAt.IsZero(): // connecting sends only small requests
		overdue = now.Sub(link.AskedAt)
	case u.State == status.UplinkUp && !awaited.Since.IsZero():
		overdue = min(now.Sub(awaited.Since), now.Sub(link.HeardAt)) - awaited.Transfer
	}
	d = max(link.Silence, overdue)
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case d >= downAfter:
		s.since = now.Add(-d)
	case link.Saturated || link.HeardAt.After(s.since):
		s.since = time.Time{}
	case !s.since.IsZero(): // the request was abandoned, for example because its drain has moved
		d = now.Sub(s.since)
	}
	if link.Silence >= probeAfter {
		return d, errDeadLink.Error()
	}
	return d, "the upstream, or a proxy on the way, does not respond"
}

// markIfSilent changes the state to down if the upstream has been silent for too long.
func (s *silence) markIfSilent(u *status.Uplink, link dialer.Link, now time.Time) {
	if u.State != status.UplinkUp && u.State != status.UplinkConnecting {
		return
	}
	if d, what := s.measure(u, link, now); d >= downAfter {
		u.State = status.UplinkDown
		u.Since = now.Add(-d)
		u.LastError = fmt.Sprintf("%s (silent for %s)", what, human.Age(d))
	}
}

type dialFunc func(ctx context.Context, network, address string) (net.Conn, error)

// dial opens a connection for the sink.
func (u *Upstream) dial(ctx context.Context, network, address string) (net.Conn, error) {
	if u.testDial != nil {
		return u.testDial(ctx, network, address)
	}
	return u.network.Dial(ctx, network, address)
}

// sharedLinks holds the dialers of the bridges. Each has its own, so that a silent broker is not mistaken for a silent
// upstream.
type sharedLinks struct {
	mu      sync.Mutex
	dialers []*dialer.Dialer
}

// Share lets a bridge use the uplink. The dialer goes through the proxy, and its bytes count toward the limits.
func (u *Upstream) Share() (client.Dialer, *pace.Limiter) {
	d := &dialer.Dialer{Proxy: u.network.Proxy}
	u.shared.mu.Lock()
	defer u.shared.mu.Unlock()
	u.shared.dialers = append(u.shared.dialers, d)
	return d.Dial, u.limiter
}

// traffic is like dialer.Dialer.Traffic, for the upstream and the bridges together.
func (u *Upstream) traffic() (sent, received int64) {
	sent, received = u.network.Traffic()
	u.shared.mu.Lock()
	defer u.shared.mu.Unlock()
	for _, d := range u.shared.dialers {
		s, r := d.Traffic()
		sent, received = sent+s, received+r
	}
	return sent, received
}

// addLink adds what is known about the link to the state that the sink reports.
func (u *Upstream) addLink(uplink *status.Uplink) {
	link := u.network.Link()
	u.silence.markIfSilent(uplink, link, time.Now())
	uplink.RoundTripSeconds = link.RoundTrip.Seconds()
	uplink.SaturatedBytesPerSecond = u.load.saturatedRate()
	if uplink.State == status.UplinkUp { // otherwise the average is of traffic that has stopped
		uplink.BytesPerMonth = u.load.bytesPerMonth()
	}
}

// pollLink does the periodic work of the uplink.
func (u *Upstream) pollLink() {
	uplink := u.sink.Uplink()
	link := u.network.Link()
	now := time.Now()
	d, _ := u.silence.measure(&uplink, link, now)
	if u.config.Uplink.Upstream() == config.UpstreamKafka {
		u.checkKafkaLink(&uplink, link, d)
	}
	sent, received := u.traffic()
	u.load.add(loadSample{now, link.Delivered, sent + received, link.Saturated})
	u.silence.markIfSilent(&uplink, link, now)
	u.Drain.SampleBacklogs(uplink)
}

// checkKafkaLink probes a link that may have failed, and closes the connections of one that has. TCP retransmits
// less and less often, so a new connection notices much sooner when the link is back. With MQTT, it would cost duplicates.
func (u *Upstream) checkKafkaLink(uplink *status.Uplink, link dialer.Link, overdue time.Duration) {
	const roundTrips = 10 // enough for TCP to recover from a few losses in a row
	if link.Silence >= max(downAfter, roundTrips*link.RoundTrip, u.config.Uplink.Kafka.Timeout/3) {
		u.network.Abort(errDeadLink)
	}
	suspect := u.hasPeerFailed() || link.Closed || overdue >= probeAfter
	if suspect && uplink.State == status.UplinkUp {
		u.sink.RetryNow()
	}
}

// hasPeerFailed reports whether another gateway has lost its uplink since the last call. They may well share it.
func (u *Upstream) hasPeerFailed() bool {
	before := u.peersDown
	u.peersDown = u.site.PeersWithUplink(status.UplinkDown)
	if u.peersDown <= before {
		return false
	}
	u.peerFailedAt.Store(new(time.Now()))
	return true
}

// isUnconfirmed reports whether the probe after a peer's failure is overdue. The site must not move the drain here then:
// on a link with short contacts, it would lose its lease in every gap.
func (u *Upstream) isUnconfirmed(link dialer.Link) bool {
	at := u.peerFailedAt.Load()
	if at == nil || link.AskedAt.IsZero() {
		return false
	}
	return link.HeardAt.Before(*at) && time.Since(*at) >= probeAfter
}

// Numbers of polls.
const (
	loadSamples  = 5   // to decide whether the link is saturated
	billSamples  = 120 // to estimate the bill: ten minutes, in which all periodic requests recur
	startSamples = 2   // left out of the estimate, because they have the handshakes after a start
)

// linkLoad holds the latest samples of the link's load. It is safe for concurrent use.
type linkLoad struct {
	mu      sync.Mutex
	samples []loadSample // oldest first
}

type loadSample struct {
	at        time.Time
	sent      int64 // dialer.Link.Delivered
	billed    int64 // dialer.Dialer.Traffic, in both directions
	saturated bool
}

func (l *linkLoad) add(s loadSample) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.samples = append(l.samples[max(0, len(l.samples)-startSamples-billSamples):], s)
}

// bytesPerMonth returns status.Uplink.BytesPerMonth.
func (l *linkLoad) bytesPerMonth() int64 {
	const month = 30 * 24 * time.Hour
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.samples) < loadSamples {
		return 0
	}
	first, last := l.samples[startSamples], l.samples[len(l.samples)-1]
	return int64(float64(max(0, last.billed-first.billed)) * month.Seconds() / last.at.Sub(first.at).Seconds())
}

// saturatedRate returns the send rate in bytes per second if the link was saturated in all but at most one
// sample. Otherwise it returns 0.
func (l *linkLoad) saturatedRate() float64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	saturated := 0
	recent := l.samples[max(0, len(l.samples)-loadSamples):]
	for _, s := range recent {
		if s.saturated {
			saturated++
		}
	}
	if saturated < loadSamples-1 {
		return 0
	}
	first, last := recent[0], recent[len(recent)-1]
	return max(0, float64(last.sent-first.sent)/last.at.Sub(first.at).Seconds())
}
