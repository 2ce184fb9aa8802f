package kafkasink

import (
	"sync"
	"time"

	"cistern/bridge/drain"
)

// Window sizes and timing.
const (
	// MinWindowBytes is the lowest limit on bytes in flight, used on the slowest uplinks.
	MinWindowBytes = 8 << 10
	// windowBytesInitial saturates 5 Mbit/s at a round-trip time of 100 ms, and takes 4 s to send at 256
	// kbit/s.
	windowBytesInitial = 128 << 10
	// windowBytesNewConn is how much of its window a new connection may use. It takes 14 s to send at 9.6
	// kbit/s.
	windowBytesNewConn = 16 << 10
	// windowBytesSmall is the size below which a window only shrinks to avoid the request timeout. The delay
	// may be caused by other traffic on the uplink, and the drain must not give up its entire share.
	windowBytesSmall = 64 << 10

	// serialBatches is the number of merged batches that fill the window of a serial sender. Each of them has to keep
	// the uplink busy for a round trip.
	serialBatches = 3
	// A window grows until a response takes delayRoundTrips times as long as the fastest one, or minDelay,
	// whichever is longer. It shrinks at twice that delay.
	delayRoundTrips = 3
	minDelay        = time.Second
	// holdAfterShrink is how long a window is kept from growing after it has shrunk. It would only grow back
	// to the size that was too large.
	holdAfterShrink = 30 * time.Second
)

// window limits the bytes in flight on a connection. It grows while responses are fast, until the uplink is
// saturated. It shrinks when they are slow, because more bytes would only sit in a queue, delay the records
// of other streams, and eventually hit the request timeout.
type window struct {
	min, max int
	timeout  time.Duration // the request timeout

	mu            sync.Mutex
	size          int
	requests      int           // requests in flight
	bytesInFlight int           // bytes in flight
	fastest       time.Duration // the shortest response time, or 0 before the first response
	measuredRate  float64       // lower bound on the current connection's throughput, in bytes per second
	resized       time.Time     // last size change; responses to earlier requests don't change the size again
	shrunk        time.Time     // when slow responses last made it smaller
	speed         speed
}

// sentRequest is a request that counts against a window.
type sentRequest struct {
	bytes int
	at    time.Time
	ahead int // bytes of earlier requests that were in flight at that time
}

func newWindow(requestBytes int, timeout time.Duration) *window {
	return &window{
		min:     min(MinWindowBytes, requestBytes),
		size:    min(windowBytesInitial, requestBytes),
		max:     drain.MaxInFlight * requestBytes,
		timeout: timeout,
	}
}

// available returns the number of bytes that may be sent now. If starved is true, one batch of any size may be
// sent, because with fewer than two requests in flight the uplink would sit idle while waiting for a
// response.
func (w *window) available() (bytes int, starved bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	room := w.usable() - w.bytesInFlight
	return room, w.requests < 2 && room > 0
}

// requestBytes returns the size up to which batches are combined into one request, which is half the window.
// After a larger request, the remaining space would be too small to keep the uplink busy for a round trip,
// and large and small requests would then alternate.
func (w *window) requestBytes() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.usable() / 2
}

// preferredBytes returns drain.Traits.PreferredBytes. Batches are no larger than it takes to fill the window, since an
// outage wastes the one that is being transmitted.
func (w *window) preferredBytes(serial bool) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	if serial {
		return max(1, w.usable()/serialBatches)
	}
	return max(1, w.usable()/drain.MaxInFlight)
}

// usable returns the part of the window that the connection has shown it can transfer in half the request
// timeout. As a result, the first batch on a connection is small, and its response time is little more than
// the round-trip time.
func (w *window) usable() int {
	measured := max(windowBytesNewConn, w.measuredRate*w.timeout.Seconds()/2)
	return int(min(measured, float64(w.size)))
}

// sent records that a request is being sent. extra is the time to add to the request timeout if the request
// is larger than the window.
func (w *window) sent(bytes int) (r sentRequest, extra time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r = sentRequest{bytes: bytes, at: time.Now(), ahead: w.bytesInFlight}
	w.requests++
	w.bytesInFlight += bytes
	if bytes <= w.size {
		return r, 0
	}
	return r, time.Duration(float64(w.timeout) * float64(bytes-w.size) / float64(w.size))
}

// completed records the response to a request.
func (w *window) completed(r sentRequest) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.requests--
	w.bytesInFlight -= r.bytes
	took := max(time.Since(r.at), 1)
	if w.fastest == 0 || took < w.fastest {
		w.fastest = took
	}
	w.speed.observe(r.bytes, took)
	w.measuredRate = max(w.measuredRate, float64(r.ahead+r.bytes)/took.Seconds())
	switch {
	case r.at.Before(w.resized):
	case w.isTooLarge(r, took):
		w.resize(w.size / 2)
		w.shrunk = time.Now()
	case w.mayGrow(r, took):
		w.resize(w.size * 2)
	}
}

// targetDelay returns the target response time for a full window.
func (w *window) targetDelay() time.Duration {
	return min(w.safeDelay(), max(minDelay, delayRoundTrips*w.fastest))
}

// safeDelay returns a response time that is safely below the request timeout.
func (w *window) safeDelay() time.Duration { return w.timeout / 6 }

// isTooLarge reports whether the given response time calls for a smaller window.
func (w *window) isTooLarge(r sentRequest, took time.Duration) bool {
	if r.ahead == 0 || w.size <= windowBytesSmall { // the request did not queue behind others, or the window is already small
		return took > 2*w.safeDelay()
	}
	return took > 2*w.targetDelay()
}

// mayGrow reports whether the window is being used, and responses would still be fast if it were full.
func (w *window) mayGrow(r sentRequest, took time.Duration) bool {
	used := r.ahead + r.bytes
	if used <= w.size/2 {
		return false
	}
	whenFull := w.fastest + time.Duration(float64(took-w.fastest)*float64(w.size)/float64(used))
	if w.size < windowBytesSmall { // without a hold, or a series of brief outages would leave nothing of it
		return whenFull < w.safeDelay()
	}
	return whenFull < w.targetDelay() && time.Since(w.shrunk) >= holdAfterShrink
}

// lost records that a request will get no response because its connection has closed.
func (w *window) lost(r sentRequest) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.requests--
	w.bytesInFlight -= r.bytes
}

// closed resets the measured rate, because the next connection may take a different route. After a timeout the window
// shrinks, but not below what the connection has carried in time. Otherwise every outage would shrink it further.
func (w *window) closed(timedOut bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if timedOut {
		proven := min(w.measuredRate*w.safeDelay().Seconds(), float64(w.size))
		w.resize(max(w.size/4, int(proven)))
	}
	w.measuredRate = 0
}

// opened records the round-trip time of a new connection. Its first request is often a large one that is being resent.
// Taken for the fastest, it would inflate the window, so the previous measurement stays if it is plausible.
func (w *window) opened(roundTrip time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.fastest > 0 {
		w.fastest = max(w.fastest, roundTrip)
	}
}

func (w *window) resize(size int) {
	size = min(max(size, w.min), w.max)
	if size != w.size {
		w.size = size
		w.resized = time.Now()
	}
}
