package kafkasink

import (
	"sync"
	"time"

	"cistern/bridge/drain"
)

// Sizes of a window.
const (
	// WindowBytesMin is the smallest limit of unanswered bytes, for the slowest uplink.
	WindowBytesMin = 8 << 10
	// windowBytesInitial fills 5 Mbit/s at a round trip of 100 ms, and takes 4 s at 256 kbit/s.
	windowBytesInitial = 128 << 10
	// windowBytesUnproven is the part of a window that a new connection may use. That takes 14 s at 9.6 kbit/s.
	windowBytesUnproven = 16 << 10
	// windowBytesSmall is the size below which only the request timeout shrinks a window. The delay may come from other
	// traffic on the uplink, and the drain must not yield all of it.
	windowBytesSmall = 64 << 10

	// batchesPerWindow is the number of merged batches that fill a window. While one waits for its response,
	// the others keep the uplink busy.
	batchesPerWindow = 3
	// A window grows until a response takes delayRoundTrips times as long as the fastest one, or delayMin if that is
	// longer. It shrinks at twice that time.
	delayRoundTrips = 3
	delayMin        = time.Second
	// holdAfterShrink is the time for which a window does not grow again. It would only return to the size that was too large.
	holdAfterShrink = 30 * time.Second
)

// window limits the unanswered bytes of a connection. It grows while responses are fast, until the uplink is full. It
// shrinks when they take long: more bytes would only wait in a queue, delay the records of other streams, and at last
// run into the request timeout. After a timeout, the next connection continues with a smaller window.
type window struct {
	min, max int
	timeout  time.Duration // the request timeout

	mu         sync.Mutex
	size       int
	requests   int           // unanswered
	sending    int           // unanswered bytes
	fastest    time.Duration // the shortest response time on the present connection; 0: no response yet
	provenRate float64       // bytes per second that the present connection has carried at least
	resized    time.Time     // responses to earlier requests don't change the size again
	shrunk     time.Time     // when slow responses last made it smaller
	speed      speed
}

// sentRequest is a request that counts against a window.
type sentRequest struct {
	bytes int
	at    time.Time
	ahead int // unanswered bytes of earlier requests at that time
}

func newWindow(requestBytes int, timeout time.Duration) *window {
	return &window{
		min:     min(WindowBytesMin, requestBytes),
		size:    min(windowBytesInitial, requestBytes),
		max:     drain.InFlightMax * requestBytes,
		timeout: timeout,
	}
}

// room returns the number of bytes that may be sent now. If starved is set, one batch of any size may be sent: with
// less than two requests in flight, the uplink would stand still while a response is awaited.
func (w *window) room() (bytes int, starved bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	room := w.usable() - w.sending
	return room, w.requests < 2 && room > 0
}

// requestBytes returns the size up to which batches share a request: half of the window. A larger request would leave
// room only for one that is too small to keep the uplink busy for a round trip, and the two sizes would then alternate.
func (w *window) requestBytes() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.usable() / 2
}

// preferredBytes returns drain.Traits.PreferredBytes.
func (w *window) preferredBytes() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return max(1, w.usable()/batchesPerWindow)
}

// usable returns the part of the window that the connection has shown to carry in half the request timeout. So its first
// batch is small, and that response time is little more than the round trip.
func (w *window) usable() int {
	proven := max(windowBytesUnproven, w.provenRate*w.timeout.Seconds()/2)
	return int(min(proven, float64(w.size)))
}

// sent notes that a request is sent. extra is the time to add to
// the request timeout, for a batch that is larger than the window.
func (w *window) sent(bytes int) (r sentRequest, extra time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r = sentRequest{bytes: bytes, at: time.Now(), ahead: w.sending}
	w.requests, w.sending = w.requests+1, w.sending+bytes
	if bytes <= w.size {
		return r, 0
	}
	return r, time.Duration(float64(w.timeout) * float64(bytes-w.size) / float64(w.size))
}

// answered notes the response to a request.
func (w *window) answered(r sentRequest) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.requests, w.sending = w.requests-1, w.sending-r.bytes
	took := max(time.Since(r.at), 1)
	if w.fastest == 0 || took < w.fastest {
		w.fastest = took
	}
	w.speed.note(r.bytes, took)
	w.provenRate = max(w.provenRate, float64(r.ahead+r.bytes)/took.Seconds())
	switch {
	case r.at.Before(w.resized):
	case w.isTooLarge(r, took):
		w.resize(w.size / 2)
		w.shrunk = time.Now()
	case w.mayGrow(r, took):
		w.resize(w.size * 2)
	}
}

// delayGoal returns the response time that a full window should have.
func (w *window) delayGoal() time.Duration {
	return min(w.safeDelay(), max(delayMin, delayRoundTrips*w.fastest))
}

// safeDelay returns the response time that leaves enough margin to the request timeout.
func (w *window) safeDelay() time.Duration { return w.timeout / 6 }

// isTooLarge reports whether a response that took so long calls for a smaller window.
func (w *window) isTooLarge(r sentRequest, took time.Duration) bool {
	if r.ahead == 0 || w.size <= windowBytesSmall { // the request did not wait for others, or the window is small already
		return took > 2*w.safeDelay()
	}
	return took > 2*w.delayGoal()
}

// mayGrow reports whether the window is in use, and a full one would still have fast responses.
func (w *window) mayGrow(r sentRequest, took time.Duration) bool {
	used := r.ahead + r.bytes
	if used <= w.size/2 || time.Since(w.shrunk) < holdAfterShrink {
		return false
	}
	whenFull := w.fastest + time.Duration(float64(took-w.fastest)*float64(w.size)/float64(used))
	if w.size < windowBytesSmall {
		return whenFull < w.safeDelay()
	}
	return whenFull < w.delayGoal()
}

// lost notes that a request gets no response, because its connection has ended. The next one may take another route.
func (w *window) lost(r sentRequest) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.requests, w.sending = w.requests-1, w.sending-r.bytes
	w.fastest, w.provenRate = 0, 0
}

// timedOut notes that a connection has ended by the request timeout.
func (w *window) timedOut() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.resize(w.size / 4)
}

func (w *window) resize(size int) {
	size = min(max(size, w.min), w.max)
	if size != w.size {
		w.size, w.resized = size, time.Now()
	}
}
