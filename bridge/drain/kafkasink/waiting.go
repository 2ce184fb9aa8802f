package kafkasink

import (
	"time"

	"cistern/bridge/drain"
	"cistern/gossip/base/retry"
)

// throttleShownFor is how long the status names the quota after a broker's throttle time is over.
const throttleShownFor = 10 * time.Second

const quotaBottleneck = "Kafka throttles this gateway: raise its quota, producer_byte_rate or request_percentage, with kafka-configs.sh"

// describeWaiting sets Awaited and Bottleneck from the connections for Produce requests.
func (s *Sink) describeWaiting(u *drain.Uplink) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, d := range s.dials {
		if !retry.IsReady(d.done) || d.broker == nil {
			continue
		}
		throttledUntil := d.broker.conn.ThrottledUntil()
		if time.Since(throttledUntil) < throttleShownFor {
			u.Bottleneck = quotaBottleneck
		}
		since, bytes, ok := d.broker.conn.Oldest()
		if !ok {
			continue
		}
		if throttledUntil.After(since) { // the broker reads no request until then
			since = throttledUntil
		}
		if u.Awaited.Since.IsZero() || since.Before(u.Awaited.Since) {
			u.Awaited.Since = since
		}
		u.Awaited.Transfer += d.broker.window.transferTime(bytes)
	}
}

// speedKeptFor is how long a measurement outlasts requests that are too small for a new one.
const speedKeptFor = time.Minute

// speed is a rate that the link has reached. It is too low rather than too high, since a response time includes queues.
type speed struct {
	bytesPerSecond float64 // 0: not known
	at             time.Time
}

// note notes the response time of a request. That of a small one says nothing about the link's rate.
func (s *speed) note(bytes int, took time.Duration) {
	switch {
	case bytes >= WindowBytesMin:
		*s = speed{float64(bytes) / max(took, time.Millisecond).Seconds(), time.Now()}
	case time.Since(s.at) >= speedKeptFor:
		*s = speed{}
	}
}

// transferTime returns drain.Awaited.Transfer for a request.
func (w *window) transferTime(bytes int) time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return drain.TransferTime(bytes, w.speed.bytesPerSecond)
}
