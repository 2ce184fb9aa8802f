package kafkasink

import (
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/kafka"
	"cistern/bridge/status"
	"cistern/gossip/base/chans"
)

const quotaBottleneck = "Kafka throttles this gateway: raise its quota, producer_byte_rate or request_percentage, with kafka-configs.sh"

// describeInFlight fills in u.Awaited and u.Bottleneck from the state of the Produce connections.
func (s *Sink) describeInFlight(u *status.Uplink) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, d := range s.dials {
		if !chans.IsReady(d.done) || d.broker == nil {
			continue
		}
		throttledUntil := d.broker.conn.ThrottledUntil()
		if time.Since(throttledUntil) < kafka.ThrottleShownFor {
			u.Bottleneck = quotaBottleneck
		}
		since, bytes, ok := d.broker.conn.Oldest()
		if !ok {
			continue
		}
		if throttledUntil.After(since) { // the broker does not read requests until then
			since = throttledUntil
		}
		if u.Awaited.Since.IsZero() || since.Before(u.Awaited.Since) {
			u.Awaited.Since = since
		}
		u.Awaited.Transfer += d.broker.window.transferTime(bytes)
	}
}

// speedTTL is how long a measurement stays valid while requests are too small to produce a new one.
const speedTTL = time.Minute

// speed is a transfer rate that the link has achieved. It errs on the low side, because response times
// include queueing.
type speed struct {
	bytesPerSecond float64 // 0 if unknown
	at             time.Time
}

// observe updates the rate from a request's response time. Small requests say nothing about the link's rate.
func (s *speed) observe(bytes int, took time.Duration) {
	switch {
	case bytes >= MinWindowBytes:
		*s = speed{float64(bytes) / max(took, time.Millisecond).Seconds(), time.Now()}
	case time.Since(s.at) >= speedTTL:
		*s = speed{}
	}
}

// transferTime returns drain.Awaited.Transfer for a request.
func (w *window) transferTime(bytes int) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return drain.TransferTime(bytes, w.speed.bytesPerSecond)
}
