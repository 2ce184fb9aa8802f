package mqttsink

import (
	"context"
	"sync"
	"time"

	"cistern/gossip/base/chans"
)

// minWindow is the number of messages that may be in flight before the broker has acknowledged any.
const minWindow = 64

// window decides when a message may be sent on a connection. All flows share it and take turns.
//
// The number of messages in flight is limited to the number that the broker has acknowledged recently, but to
// no less than minWindow and no more than size. The window therefore doubles with each round trip until the
// link is saturated, and then holds one second of traffic, or two round trips. Anything more would only queue
// up ahead of urgent records, and a clean shutdown could not wait for all of it (drain.StopGrace).
//
// While the broker is throttling, messages are sent in bursts instead; see [throttle].
type window struct {
	size     int // the lower of the broker's Receive Maximum and Config.Window
	throttle *throttle
	flush    func()        // called before waiting, because buffered messages would never get a response
	turn     chan struct{} // holds a value while a flow is in acquire
	released chan struct{} // wakes that flow

	mu        sync.Mutex // locked before throttle.mu
	inFlight  credit
	burstOpen bool        // no credit has been released since the window was last empty
	fullAt    time.Time   // when size messages were last in flight
	acked     recentCount // acknowledged messages
	sizeBound recentCount // those that were delayed by size although the link had spare capacity
	rtt       roundTrips
}

// roundTrips holds the times from a PUBLISH to its acknowledgment. They are all 0 until the first
// acknowledgment.
type roundTrips struct{ fastest, slowest, latest time.Duration }

// credit is the part of a window that messages occupy.
type credit struct {
	messages, bytes int
	atSize          bool // the window was full just before this message was sent
}

func newWindow(size int, t *throttle, flush func()) *window {
	return &window{size: size, throttle: t, flush: flush, turn: make(chan struct{}, 1), released: make(chan struct{}, 1)}
}

// acquire blocks until a message may be sent. If exclusive is set, it waits until no message is in flight, and no
// other message may follow until release. It only returns an error if ctx is canceled.
func (w *window) acquire(ctx context.Context, bytes int, exclusive bool) (credit, error) {
	select {
	case w.turn <- struct{}{}:
	default:
		w.flush()
		select {
		case w.turn <- struct{}{}:
		case <-ctx.Done():
			return credit{}, ctx.Err()
		}
	}
	defer func() { <-w.turn }()

	c := credit{messages: 1, bytes: bytes}
	if exclusive {
		c.messages = w.size
	}
	for {
		ok, delay := w.admit(&c, time.Now())
		if err := ctx.Err(); err != nil { // checked after admit, because the failure of an earlier message may be what freed the space
			if ok {
				w.release(c)
			}
			return credit{}, err
		}
		if ok {
			return c, nil
		}
		w.flush()
		var due <-chan time.Time
		if delay > 0 {
			due = time.After(delay)
		}
		select {
		case <-w.released:
		case <-due:
		case <-ctx.Done():
		}
	}
}

// admit adds c to the window if its message may be sent now. Otherwise the caller should try again after
// delay, or after the next release if delay is 0.
func (w *window) admit(c *credit, now time.Time) (ok bool, delay time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.inFlight.messages == 0 {
		if delay := w.throttle.beginBurst(now, w.rtt.latest); delay > 0 {
			return false, delay
		}
		w.burstOpen = true
	} else if !w.throttle.extendBurst(now, w.burstOpen, w.hasSpace(*c, now)) {
		return false, 0
	}
	c.atSize = now.Sub(w.fullAt) <= w.rtt.latest/2
	w.inFlight.messages += c.messages
	w.inFlight.bytes += c.bytes
	return true, 0
}

// hasSpace reports whether c fits alongside the messages in flight. The caller must hold w.mu.
func (w *window) hasSpace(c credit, now time.Time) bool {
	span := min(max(time.Second, 2*w.rtt.fastest), recentSpan)
	limit := min(w.size, max(minWindow, w.acked.within(span, now)))
	return w.inFlight.messages+c.messages <= limit && w.inFlight.bytes+c.bytes <= MaxWindowBytes
}

// release returns the credit of a message that was acknowledged or has failed.
func (w *window) release(c credit) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if c.messages == 1 && w.inFlight.messages == w.size {
		w.fullAt = time.Now()
	}
	w.inFlight.messages -= c.messages
	w.inFlight.bytes -= c.bytes
	w.burstOpen = w.burstOpen && c.messages == 0
	chans.Wake(w.released)
}

// acknowledge records that the broker accepted a message rtt after it was sent.
func (w *window) acknowledge(c credit, rtt time.Duration, now time.Time) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.rtt.fastest == 0 || rtt < w.rtt.fastest {
		w.rtt.fastest = rtt
	}
	w.rtt.slowest = max(w.rtt.slowest, rtt)
	w.rtt.latest = rtt
	w.acked.add(now)
	// If the link or the broker is the bottleneck, messages queue up there, and a larger window would not
	// help.
	queued := rtt > w.rtt.fastest*3/2+10*time.Millisecond
	if c.atSize && !queued {
		w.sizeBound.add(now)
	}
}

// isBottleneck reports whether a larger size would raise the throughput.
func (w *window) isBottleneck(now time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	acked := w.acked.within(recentSpan, now)
	return acked > w.size && w.sizeBound.within(recentSpan, now) > acked*3/4
}

// slowestRTT returns the longest time that an acknowledgment has taken on this connection.
func (w *window) slowestRTT() time.Duration {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.rtt.slowest
}

// acksWithin returns the number of messages that were acknowledged in the span before now. span must not
// exceed recentSpan.
func (w *window) acksWithin(span time.Duration, now time.Time) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.acked.within(span, now)
}
