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
	// windowBytesSmall is the size below which only the request timeout shrinks a window. The delay may come from other
	// traffic on the uplink, and the drain must not yield all of it.
	windowBytesSmall = 64 << 10

	// batchesPerWindow is the number of merged batches that fill a window. While one waits for its response,
	// the others keep the uplink busy.
	batchesPerWindow = 3
	// A window grows until a response takes delayRoundTrips times as long as the fastest one, or delayMin if that is
	// longer.
	delayRoundTrips = 3
	delayMin        = time.Second
)

// window limits the unanswered bytes of a connection. It grows while responses are fast, until the uplink is full. It
// shrinks when they take long: more bytes would only wait in a queue, delay the records of other streams, and at last
// run into the request timeout. After a timeout, the next connection continues with a smaller window.
type window struct {
	min, max int
	timeout  time.Duration // the request timeout

	mu      sync.Mutex
	size    int
	sending int           // unanswered bytes
	fastest time.Duration // the shortest response time on the present connection; 0: no response yet
	resized time.Time     // responses to earlier requests don't change the size again
}

// sentRequest is a request that counts against a window.
type sentRequest struct {
	bytes  int
	at     time.Time
	queued bool // behind other requests
}

func newWindow(requestBytes int, timeout time.Duration) *window {
	return &window{
		min:     min(WindowBytesMin, requestBytes),
		size:    min(windowBytesInitial, requestBytes),
		max:     drain.InFlightMax * requestBytes,
		timeout: timeout,
	}
}

// room returns the number of bytes that may be sent now. idle reports that no bytes are unanswered: then one
// batch of any size may be sent.
func (w *window) room() (bytes int, idle bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.size - w.sending, w.sending == 0
}

// preferredBytes returns drain.Traits.PreferredBytes.
func (w *window) preferredBytes() int {
	w.mu.Lock()
	defer w.mu.Unlock()
	return max(1, w.size/batchesPerWindow)
}

// sent notes that a request is sent. extra is the time to add to
// the request timeout, for a batch that is larger than the window.
func (w *window) sent(bytes int) (r sentRequest, extra time.Duration) {
	w.mu.Lock()
	defer w.mu.Unlock()
	r = sentRequest{bytes: bytes, at: time.Now(), queued: w.sending > 0}
	w.sending += bytes
	if bytes <= w.size {
		return r, 0
	}
	return r, time.Duration(float64(w.timeout) * float64(bytes-w.size) / float64(w.size))
}

// answered notes the response to a request.
func (w *window) answered(r sentRequest) {
	w.mu.Lock()
	defer w.mu.Unlock()
	isUsed := w.sending+r.bytes > w.size/2
	w.sending -= r.bytes
	took := time.Since(r.at)
	if w.fastest == 0 || took < w.fastest {
		w.fastest = took
	}
	switch goal := w.delayGoal(r); {
	case r.at.Before(w.resized):
	case took > 2*goal:
		w.resize(w.size / 2)
	case took < goal && isUsed:
		w.resize(w.size * 2)
	}
}

// delayGoal returns the response time below which the window may grow. Above twice that time it shrinks.
func (w *window) delayGoal(r sentRequest) time.Duration {
	inTime := w.timeout / 6
	if !r.queued || w.size <= windowBytesSmall { // a smaller window would not have made it faster, or is too small
		return inTime
	}
	return min(inTime, max(delayMin, delayRoundTrips*w.fastest))
}

// lost notes that a request gets no response, because its connection has ended. The next one may take another route.
func (w *window) lost(r sentRequest) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.sending -= r.bytes
	w.fastest = 0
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
