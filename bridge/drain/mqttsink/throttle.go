package mqttsink

import (
	"fmt"
	"math"
	"sync"
	"time"

	"cistern/gossip/base/human"
)

const (
	// throttlePause is how long a broker's per-second limit takes to recover when no messages are sent.
	throttlePause = time.Second
	// minLimit is the lowest estimate of a limit, in messages per second.
	minLimit = 1
	// headroom is the fraction of the estimated limit that is used between probes.
	headroom = 0.95

	// A probe starts after minHold. That time doubles, up to maxHold, with each probe that finds the same
	// limit.
	minHold = 5 * time.Second
	maxHold = time.Minute
	// probeDoubling is how long a probe takes to double the rate. After twice that time, the rate is 16 times
	// as high.
	probeDoubling = 6 * time.Second
	// probeOvershoot is the multiple of the limit that a probe reaches before the broker notices, assuming
	// that the broker allows a burst of one second's worth of messages.
	probeOvershoot = 1.65
	// Pacing stops once a probe has lasted minProbe. That time doubles, up to maxProbe, whenever the broker
	// throttles again within maxProbe, because on a slow link the bursts may be too slow to reach its limit.
	minProbe = 20 * time.Second
	maxProbe = 30 * time.Minute

	// throttleHorizon is how quickly a broker throttles a sender that is well above its limit.
	throttleHorizon = 15 * time.Second
	// minEvidence is how many messages a connection must have delivered before its closing suggests a rate
	// limit.
	minEvidence = 3
)

// throttle estimates a broker's rate limit and paces messages to stay below it. It outlives individual
// connections, and delays nothing until the broker starts throttling.
//
// # Bursts
//
// If a broker rejects a message and accepts the next one, which was already in flight, they arrive out of
// order and the second is duplicated. A paced connection therefore sends in bursts, and only starts a burst
// once every message of the previous one has its response. A burst arrives too quickly for the broker's
// allowance to refill in the meantime, so the broker accepts a prefix of it and rejects the rest, which
// preserves the order.
//
// # The rate
//
//	unpaced ──throttled──▶ holding ──after hold──▶ probing ──after probe──▶ unpaced
//	                        ▲   │                     │
//	                        └───┴──────throttled──────┘
//
// While holding, the rate stays just below the estimate. A probe raises it, slowly at first, to see whether
// the limit still applies. Only time spent with a backlog counts toward the hold and probe durations, since a
// trickle reveals nothing about a limit.
//
// # Signals
//
// A broker may say that it is throttling (rejected), leave messages unacknowledged (dropped), or close the
// connection (closed). The last two can also be caused by a single bad record or a bad link, so an estimate
// that is based only on them is abandoned if it turns out to be wrong.
type throttle struct {
	pause    time.Duration // throttlePause, or less in tests
	minLimit float64       // the minLimit constant, or more in tests

	mu      sync.Mutex
	recent  recentCount // acknowledged messages
	lastAck time.Time

	limit    float64       // messages per second, or 0 if unpaced
	explicit bool          // the broker has said that it is throttling
	fallback float64       // while a higher limit is being tried, the previous one, which lasted a full hold; otherwise 0
	settled  bool          // a higher limit was tried and turned out to be too high
	hold     time.Duration // busy time until a probe starts
	probe    time.Duration // further busy time until pacing stops

	throttledAt time.Time // time of the last signal
	pausedUntil time.Time
	resumed     bool          // a burst has started since the pause
	acked       int64         // messages acknowledged since that burst started
	firstAck    time.Time     // when the first of them was acknowledged
	busy        time.Duration // time since then during which more messages were waiting than a burst could carry

	// rate.Limiter does not fit here: its capacity is an integer, whereas this one is a fraction that follows
	// the round-trip time. A pause also resets the tokens.
	tokens   float64   // messages that may still be added to the current burst
	filledAt time.Time // when tokens was last refilled
	fullAt   time.Time // when a burst was last too full for a message

	closedAt    time.Time // time of the last call to closed that suggested a limit
	closedAfter int64     // messages that this connection had delivered
	noGain      bool      // it was paced, and delivered no more than the one before it
}

// beginBurst takes a token for the first message of a burst. If none is available, it returns how long to
// wait for one. rtt is the duration of the previous burst.
func (t *throttle) beginBurst(now time.Time, rtt time.Duration) (delay time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.limit == 0 {
		return 0
	}
	if !t.resumed {
		if delay := t.pausedUntil.Sub(now); delay > 0 {
			return delay
		}
		t.resumed = true
		t.acked = 0
		t.filledAt = now
		t.tokens = 1
	}
	elapsed := now.Sub(t.filledAt)
	if !t.fullAt.Before(t.filledAt) {
		t.busy += min(elapsed, recentSpan)
	}
	if now.Sub(t.fullAt) > throttleHorizon && float64(t.recent.within(time.Second, now)) < t.limit {
		t.busy = 0 // so that the next backlog does not start in the middle of a probe
	}
	if t.busy >= t.hold+t.probe {
		t.limit = 0
		return 0
	}

	// Tokens accumulate for little more than a round trip, because the broker's burst allowance may be small.
	rate := t.rate()
	saved := min(rtt*3/2+20*time.Millisecond, time.Second)
	t.tokens = min(t.tokens+rate*elapsed.Seconds(), 1+rate*saved.Seconds())
	t.filledAt = now
	if t.tokens < 1 {
		t.fullAt = now
		return time.Millisecond + time.Duration((1-t.tokens)/rate*float64(time.Second))
	}
	t.tokens--
	return 0
}

// extendBurst reports whether a message may follow the ones in flight, and if so takes its token. open is
// true if none of them has received a response yet, and hasSpace is true if the message fits in the window.
func (t *throttle) extendBurst(now time.Time, open, hasSpace bool) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.limit == 0:
		return hasSpace
	case !open:
		return false
	case !hasSpace || t.tokens < 1:
		t.fullAt = now
		return false
	}
	t.tokens--
	return true
}

// rate returns the current sending rate in messages per second. The caller must hold t.mu.
func (t *throttle) rate() float64 {
	x := min(max(0, t.busy-t.hold), minProbe).Seconds() / probeDoubling.Seconds()
	return headroom * t.limit * math.Exp2(x*x)
}

// isPacing reports whether the broker is believed to have a rate limit.
func (t *throttle) isPacing() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.limit > 0
}

// isProbing reports whether the rate is above the estimate. The caller must hold t.mu.
func (t *throttle) isProbing() bool { return t.limit > 0 && t.rate() > t.limit }

// acknowledge records that the broker has accepted a message.
func (t *throttle) acknowledge(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.recent.add(now)
	if t.acked == 0 {
		t.firstAck = now
	}
	t.lastAck = now
	t.acked++
}

// rejected records that the broker gave its rate limit or quota as the reason for a failure.
func (t *throttle) rejected(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.slowDown(now)
	t.explicit = true
}

// dropped records that the broker acknowledged some messages on a connection and ignored others.
func (t *throttle) dropped(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.slowDown(now)
	t.pausedUntil = now // waiting for the responses already served as the pause
}

// closed records that the broker or the network closed a connection without a reason while messages were in
// flight. The connection had lasted for age and delivered acked messages.
//
// One such close may be a coincidence, so pacing only starts after the second. Under a rate limit, a slower
// connection delivers more messages before it is closed. On a bad link it does not, and pacing is turned off
// after two such connections in a row. One proves nothing: where a broker counts per calendar second, a fast
// connection that starts just before a full second gets two allowances.
func (t *throttle) closed(now time.Time, age time.Duration, acked int64) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if acked < minEvidence {
		return
	}
	if t.isProbing() {
		t.slowDown(now)
		t.closedAt = time.Time{}
		return
	}
	if age > throttleHorizon {
		return
	}
	repeated := now.Sub(t.closedAt) < 2*throttleHorizon
	noGain := t.limit > 0 && repeated && acked <= t.closedAfter
	ineffective := noGain && t.noGain
	t.closedAt = now
	t.closedAfter = acked
	t.noGain = noGain
	switch {
	case ineffective && !t.explicit:
		t.limit = 0
		t.closedAt = time.Time{}
	case t.limit > 0 || repeated:
		t.slowDown(now)
	}
}

// blameRecord records a failure that no rate limit can explain. Earlier drops and closes probably had the
// same cause.
func (t *throttle) blameRecord() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.explicit {
		t.limit = 0
		t.closedAt = time.Time{}
	}
}

// slowDown corrects the estimate after the broker has throttled, and starts a pause. The caller must hold
// t.mu.
func (t *throttle) slowDown(now time.Time) {
	peak := float64(t.recent.within(time.Second, t.lastAck))
	switch {
	case t.limit == 0:
		if now.Sub(t.throttledAt) < maxProbe {
			t.probe = min(2*t.probe, maxProbe)
		} else {
			t.probe = minProbe
		}
		t.startAt(peak)
		t.explicit = false
	case !t.resumed:
		return // the message was in flight together with the one that started the pause
	case t.acked == 0:
		// The broker accepts nothing, regardless of the rate.
	case !t.isProbing() && t.fallback > 0:
		t.limit = t.fallback
		t.fallback = 0
		t.settled = true
	case !t.isProbing():
		t.limit = t.rate()
		// The broker accepted as much as it could, including the allowance that built up during the pause.
		if sending := t.lastAck.Sub(t.firstAck); sending < throttleHorizon {
			t.limit = min(t.limit, float64(t.acked)/(sending+throttlePause).Seconds())
		}
	case peak >= 2*t.limit:
		t.startAt(peak)
	case t.settled:
		t.limit = max(t.limit, peak/probeOvershoot)
		t.hold = min(2*t.hold, maxHold)
	default:
		// The limit is between the rate that was held and the peak, depending on the broker's burst allowance.
		t.fallback = t.limit
		t.limit = (t.limit + peak) / 2
		t.hold = min(2*t.hold, maxHold)
	}
	t.limit = max(t.limit, t.minLimit)
	t.throttledAt = now
	t.pausedUntil = now.Add(t.pause)
	t.fullAt = now
	t.resumed = false
	t.busy = 0
	t.tokens = 0
}

// startAt resets the estimate to a peak rate, which may include the broker's burst allowance. The caller must
// hold t.mu.
func (t *throttle) startAt(peak float64) {
	t.limit = peak
	t.hold = minHold
	t.fallback = 0
	t.settled = false
}

// bottleneck returns a sentence for the status while pacing is delaying messages. paced remains true
// throughout a probe.
func (t *throttle) bottleneck(now time.Time) (text string, paced bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.limit == 0 {
		return "", false
	}
	if now.Sub(t.fullAt) > throttleHorizon || t.rate() > 2*t.limit {
		return "", true
	}
	behavior := "throttles"
	if !t.explicit {
		behavior = "drops messages or connections under load, and seems to throttle"
	}
	return fmt.Sprintf("the broker %s this gateway to about %s messages/s; raise its rate limit or quota", behavior, human.Rate(t.limit)), true
}
