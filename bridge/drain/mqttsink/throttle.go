package mqttsink

import (
	"fmt"
	"math"
	"sync"
	"time"

	"cistern/gossip/base/human"
)

const (
	// throttlePause is the time without messages after which a broker's limit per second has recovered.
	throttlePause = time.Second
	// minLimit is the lowest estimate of a limit, in messages per second.
	minLimit = 1
	// headroom is the share of the estimated limit that is used between probes.
	headroom = 0.95

	// A probe begins after minHold. That time doubles, up to maxHold, with each probe that finds the same limit.
	minHold = 5 * time.Second
	maxHold = time.Minute
	// probeDoubling is the time in which a probe doubles the rate. After twice that time, the rate is 16 times as high.
	probeDoubling = 6 * time.Second
	// probeOvershoot is the multiple of its limit that a probe reaches before a broker notices, if the broker allows a burst of
	// one second's messages.
	probeOvershoot = 1.65
	// Pacing ends when a probe has lasted minProbe. That time doubles, up to maxProbe, each time the broker throttles again
	// within maxProbe: on a slow link, bursts may be too slow to reach its limit.
	minProbe = 20 * time.Second
	maxProbe = 30 * time.Minute

	// soon is the time within which a broker throttles a sender that is well above its limit.
	soon = 15 * time.Second
	// minEvidence is the number of messages that a connection must have delivered before its end suggests a rate limit.
	minEvidence = 3
)

// throttle estimates the rate limit of a broker, and paces messages to stay below it. It outlives connections. Until the
// broker throttles, it delays nothing.
//
// # Bursts
//
// If a broker rejects a message and accepts the next, which was already in flight, they arrive out of order, and the
// second one is repeated. So a paced connection sends in bursts, and begins the next one only when every message of the
// last has its response. A burst arrives too quickly for the broker's allowance to refill meanwhile. The broker therefore
// accepts its beginning and rejects the rest, which keeps the order.
//
// # The rate
//
//	unpaced ──throttled──▶ holding ──after hold──▶ probing ──after probe──▶ unpaced
//	                        ▲   │                     │
//	                        └───┴──────throttled──────┘
//
// While holding, the rate is just below the estimate. A probe raises it, slowly at first, to see whether the limit is still
// there. Only time with a backlog counts toward hold and probe, since a trickle shows nothing about a limit.
//
// # Signals
//
// A broker says that it throttles (rejected), leaves messages unacknowledged (dropped), or closes the connection (closed).
// The last two may also be due to one bad record or to a bad link. An estimate that rests on them alone is withdrawn when
// it turns out to be wrong.
type throttle struct {
	pause    time.Duration // throttlePause, or less in tests
	minLimit float64       // the constant, or more in tests

	mu      sync.Mutex
	recent  recentCount // acknowledged messages
	lastAck time.Time

	limit    float64       // messages per second; 0: unpaced
	explicit bool          // the broker has said that it throttles
	fallback float64       // the previous limit, which lasted a whole hold, while a higher one is tried; 0: none
	settled  bool          // a higher limit was tried, and was too high
	hold     time.Duration // of busy until a probe begins
	probe    time.Duration // of busy after that until pacing ends

	throttledAt time.Time // of the last signal
	pausedUntil time.Time
	resumed     bool          // a burst has begun since then
	acked       int64         // messages acknowledged since that burst began
	firstAck    time.Time     // of the first of them
	busy        time.Duration // time since then in which more messages were waiting than a burst could take

	// No rate.Limiter: its capacity is a whole number, this one is a fraction that follows the round trip. And a pause resets the tokens.
	tokens   float64   // messages that the current burst may still take
	filledAt time.Time // when tokens was last refilled
	fullAt   time.Time // when a burst last had no room for a message

	closedAt    time.Time // of the last call of closed that suggested a limit
	closedAfter int64     // messages that this connection had delivered
}

// beginBurst takes a token for the first message of a burst. If there is none, it returns the time until there is one.
// rtt is the duration of the last burst.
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
		t.resumed, t.acked, t.filledAt, t.tokens = true, 0, now, 1
	}
	elapsed := now.Sub(t.filledAt)
	if !t.fullAt.Before(t.filledAt) {
		t.busy += min(elapsed, recentSpan)
	}
	if now.Sub(t.fullAt) > soon && float64(t.recent.within(time.Second, now)) < t.limit {
		t.busy = 0 // the next backlog does not begin in the middle of a probe
	}
	if t.busy >= t.hold+t.probe {
		t.limit = 0
		return 0
	}

	// Tokens are saved up for little more than a round trip, since the broker's burst allowance may be small.
	rate, saved := t.rate(), min(rtt*3/2+20*time.Millisecond, time.Second)
	t.tokens = min(t.tokens+rate*elapsed.Seconds(), 1+rate*saved.Seconds())
	t.filledAt = now
	if t.tokens < 1 {
		t.fullAt = now
		return time.Millisecond + time.Duration((1-t.tokens)/rate*float64(time.Second))
	}
	t.tokens--
	return 0
}

// extendBurst reports whether a message may follow others that are in flight, and takes its token. open reports whether
// all of them still wait for their responses, and hasRoom whether the window has room for the message.
func (t *throttle) extendBurst(now time.Time, open, hasRoom bool) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch {
	case t.limit == 0:
		return hasRoom
	case !open:
		return false
	case !hasRoom || t.tokens < 1:
		t.fullAt = now
		return false
	}
	t.tokens--
	return true
}

// rate returns the messages per second that may be sent now. The caller holds t.mu.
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

// isProbing reports whether the rate is above the estimate. The caller holds t.mu.
func (t *throttle) isProbing() bool { return t.limit > 0 && t.rate() > t.limit }

// acknowledge notes that the broker has accepted a message.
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

// rejected notes that the broker has named its rate limit or quota as the reason for a failure.
func (t *throttle) rejected(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.slowDown(now)
	t.explicit = true
}

// dropped notes that the broker has acknowledged some messages of a connection, and ignored others.
func (t *throttle) dropped(now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.slowDown(now)
	t.pausedUntil = now // the wait for the responses was the pause
}

// closed notes that the broker, or the network, has closed a connection without a reason while messages were in
// flight. The connection had lasted for age, and delivered acked messages.
//
// Once is chance, so pacing begins after the second time. A rate limit lets a slower connection deliver more messages
// before it ends. A bad link does not, and then pacing ends again.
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
	if age > soon {
		return
	}
	again := now.Sub(t.closedAt) < 2*soon
	inVain := t.limit > 0 && again && acked <= t.closedAfter
	t.closedAt, t.closedAfter = now, acked
	switch {
	case inVain && !t.explicit:
		t.limit, t.closedAt = 0, time.Time{}
	case t.limit > 0 || again:
		t.slowDown(now)
	}
}

// blameRecord notes a failure that no rate limit explains. Earlier drops and closes probably had the same cause.
func (t *throttle) blameRecord() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if !t.explicit {
		t.limit, t.closedAt = 0, time.Time{}
	}
}

// slowDown corrects the estimate after the broker has throttled, and begins a pause. The caller holds t.mu.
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
		return // the message was in flight with the one that began the pause
	case t.acked == 0:
		// The broker accepts nothing at any rate.
	case !t.isProbing() && t.fallback > 0:
		t.limit, t.fallback, t.settled = t.fallback, 0, true
	case !t.isProbing():
		t.limit = t.rate()
		// The broker has accepted all that it could, including the allowance that it saved up in the pause.
		if sending := t.lastAck.Sub(t.firstAck); sending < soon {
			t.limit = min(t.limit, float64(t.acked)/(sending+throttlePause).Seconds())
		}
	case peak >= 2*t.limit:
		t.startAt(peak)
	case t.settled:
		t.limit, t.hold = max(t.limit, peak/probeOvershoot), min(2*t.hold, maxHold)
	default:
		// The limit is between the rate that was held and the peak, depending on the broker's burst allowance.
		t.fallback, t.limit, t.hold = t.limit, (t.limit+peak)/2, min(2*t.hold, maxHold)
	}
	t.limit = max(t.limit, t.minLimit)
	t.throttledAt, t.pausedUntil, t.fullAt = now, now.Add(t.pause), now
	t.resumed, t.busy, t.tokens = false, 0, 0
}

// startAt replaces the estimate by a peak rate, which may include the broker's burst allowance. The caller holds t.mu.
func (t *throttle) startAt(peak float64) {
	t.limit, t.hold, t.fallback, t.settled = peak, minHold, 0, false
}

// bottleneck returns a sentence for the status while pacing holds messages back. paced is true during all of a probe.
func (t *throttle) bottleneck(now time.Time) (text string, paced bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.limit == 0 {
		return "", false
	}
	if now.Sub(t.fullAt) > soon || t.rate() > 2*t.limit {
		return "", true
	}
	does := "throttles"
	if !t.explicit {
		does = "drops messages or connections under load, and seems to throttle"
	}
	return fmt.Sprintf("the broker %s this gateway to about %s messages/s; raise its rate limit or quota", does, human.Rate(t.limit)), true
}
