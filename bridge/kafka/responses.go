package kafka

import (
	"encoding/binary"
	"errors"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/netutil/progress"
	"cistern/gossip/base/quota"
)

const (
	// writeBatchBytes is the amount of encoded responses at which the writer flushes its buffer.
	writeBatchBytes = 64 << 10
	// maxWriteBytes is the maximum size of a single write.
	maxWriteBytes = 256 << 10
)

// MultipartResponse is a response that is written in parts, so that its records need not be copied into a
// buffer.
type MultipartResponse interface {
	kmsg.Response
	// Parts returns the encoded response.
	Parts() net.Buffers
	// Release is called exactly once, after the response has been written or the connection has closed.
	Release()
}

func release(resp kmsg.Response) {
	if r, ok := resp.(MultipartResponse); ok {
		r.Release()
	}
}

// encodedResponse is a response that has already been encoded, so its size is known.
type encodedResponse struct {
	kmsg.Response
	bytes []byte
}

func (r *encodedResponse) AppendTo(dst []byte) []byte { return append(dst, r.bytes...) }

// encode encodes resp and resizes the pending lease to match, because a small request can produce a large
// response that the client may never read. It returns resp unchanged if pending is nil or the response
// accounts for its own memory.
func (s *Server) encode(resp kmsg.Response, version int16, pending *quota.Lease) kmsg.Response {
	if _, multipart := resp.(MultipartResponse); multipart || resp == nil || pending == nil {
		return resp
	}
	resp.SetVersion(version)
	r := &encodedResponse{resp, resp.AppendTo(nil)}
	s.resize(pending, 2*int64(len(r.bytes)))
	return r
}

// resize updates the memory charged for a pending request. If that takes the pool far over its limit,
// connections of the principal that uses the most are closed.
func (s *Server) resize(pending *quota.Lease, bytes int64) {
	pending.Resize(pendingOverhead + bytes)
	s.cfg.Pending.Trim()
}

// responseQueue passes responses from a connection's handlers to its writer. It holds one entry per request,
// in request order. Entries are numbered from 0.
type responseQueue struct {
	maxEntries, maxBytes int

	mu      sync.Mutex
	space   sync.Cond // signaled when an entry is removed or the queue is closed
	ready   sync.Cond // signaled when entries[0] gets its response or the queue is closed
	entries []queuedResponse
	first   uint64    // number of entries[0]
	bytes   int       // total size of the requests in entries
	writing int       // number of responses that the writer is sending
	written time.Time // when the writer last finished
	closed  bool
}

type queuedResponse struct {
	correlation int32
	bytes       int // size of the request
	done        bool
	resp        kmsg.Response // nil if the request gets no response
	pending     *quota.Lease  // may be nil
}

func (r *queuedResponse) release() {
	release(r.resp)
	r.pending.Release()
	r.resp = nil
	r.pending = nil
}

func (q *responseQueue) init(maxEntries, maxBytes int) {
	q.maxEntries = maxEntries
	q.maxBytes = maxBytes
	q.space.L = &q.mu
	q.ready.L = &q.mu
}

func (q *responseQueue) close() {
	q.mu.Lock()
	entries := q.entries
	q.closed = true
	q.entries = nil
	q.space.Broadcast()
	q.ready.Broadcast()
	q.mu.Unlock()
	for i := range entries {
		entries[i].release()
	}
}

// isIdle reports whether no request is pending and no response has been written within the last d.
func (q *responseQueue) isIdle(d time.Duration) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.entries) == 0 && q.writing == 0 && time.Since(q.written) >= d
}

// push adds an entry for a request and returns its number. It blocks while the queue is full, although an
// empty queue accepts a request of any size. ok is false if the connection has closed.
func (q *responseQueue) push(correlation int32, bytes int) (number uint64, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for !q.closed && !q.fits(bytes) {
		q.space.Wait()
	}
	if q.closed {
		return 0, false
	}
	q.entries = append(q.entries, queuedResponse{correlation: correlation, bytes: bytes})
	q.bytes += bytes
	return q.first + uint64(len(q.entries)) - 1, true
}

// fits reports whether the queue can accept a request of the given size. q.mu must be held.
func (q *responseQueue) fits(bytes int) bool {
	if len(q.entries) == 0 {
		return true
	}
	return len(q.entries) < q.maxEntries && q.bytes+bytes <= q.maxBytes
}

// hold attaches a lease to an entry, to be released once the response has been written. If the connection has
// already closed, it releases the lease immediately and returns false.
func (q *responseQueue) hold(number uint64, lease *quota.Lease) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed {
		lease.Release()
		return false
	}
	q.entries[number-q.first].pending = lease
	return true
}

// respond stores resp as an entry's response and sets its version. The response is dropped if the entry
// already has one or the connection has closed.
func (q *responseQueue) respond(number uint64, version int16, resp kmsg.Response) {
	if !q.set(number, version, resp) {
		release(resp)
	}
}

func (q *responseQueue) set(number uint64, version int16, resp kmsg.Response) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.closed || number < q.first || q.entries[number-q.first].done {
		return false
	}
	if resp != nil {
		resp.SetVersion(version)
	}
	e := &q.entries[number-q.first]
	e.done = true
	e.resp = resp
	if number == q.first {
		q.ready.Signal()
	}
	return true
}

// take waits until the first entry has a response, then moves up to max responses that are ready to send into
// dst. Calling it also signals that the responses from the previous call have been written. ok is false if
// the connection has closed.
func (q *responseQueue) take(dst []queuedResponse, max int) (responses []queuedResponse, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.writing = 0
	q.written = time.Now()
	for !q.closed && (len(q.entries) == 0 || !q.entries[0].done) {
		q.ready.Wait()
	}
	for len(dst) < max && len(q.entries) > 0 && q.entries[0].done {
		dst = append(dst, q.entries[0])
		q.bytes -= q.entries[0].bytes
		q.entries[0] = queuedResponse{}
		q.entries = q.entries[1:]
		q.first++
	}
	q.writing = len(dst)
	q.space.Signal()
	return dst, !q.closed
}

// write sends responses until the connection closes. It coalesces all ready responses into one write, so that
// many small ones cost a single system call and TLS record.
func (c *ServerConn) write() {
	defer c.cancel()
	var batch []queuedResponse
	var buf []byte
	for {
		var ok bool
		if batch, ok = c.responses.take(batch[:0], c.server.cfg.MaxPending); !ok {
			return
		}
		var err error
		buf = buf[:0]
		for i := range batch {
			if err == nil {
				buf, err = c.writeResponse(buf, &batch[i], i == len(batch)-1)
			}
			batch[i].release()
		}
		if errors.Is(err, progress.ErrStalled) {
			c.server.limiter.Warn("connection closed: cannot send responses", "peer", c.nc.RemoteAddr(), "error", err)
			return
		}
		if err != nil {
			c.log.Debug("cannot send responses", "error", err)
			return
		}
		if cap(buf) > 2*writeBatchBytes {
			buf = nil
		}
	}
}

// writeResponse appends an encoded response to buf, and flushes buf if it is large enough or this is the last
// response.
func (c *ServerConn) writeResponse(buf []byte, r *queuedResponse, last bool) ([]byte, error) {
	if multipart, ok := r.resp.(MultipartResponse); ok {
		parts := multipart.Parts()
		size := 0
		for _, p := range parts {
			size += len(p)
		}
		buf = appendHeader(buf, r.correlation, multipart, size)
		return buf[:0], c.send(append(net.Buffers{buf}, parts...))
	}
	buf = slices.Grow(buf, recordBytes(r.resp))
	buf = appendResponse(buf, r.correlation, r.resp)
	if len(buf) < writeBatchBytes && !last {
		return buf, nil
	}
	return buf[:0], c.send(net.Buffers{buf})
}

// send writes parts in chunks of maxWriteBytes. It keeps waiting as long as the client makes progress.
func (c *ServerConn) send(parts net.Buffers) error {
	one := make(net.Buffers, 0, len(parts))
	for len(parts) > 0 {
		size := 0
		for one = one[:0]; len(parts) > 0 && size < maxWriteBytes; {
			n := min(len(parts[0]), maxWriteBytes-size)
			one = append(one, parts[0][:n])
			size += n
			if parts[0] = parts[0][n:]; len(parts[0]) == 0 {
				parts = parts[1:]
			}
		}
		if size == 0 { // nothing to send
			continue
		}
		write := one // WriteTo modifies its receiver
		err := progress.Watch(c.nc, ServerWriteTimeout, func() error {
			_, err := write.WriteTo(c.nc)
			return err
		})
		if err != nil {
			return err
		}
	}
	return nil
}

// appendResponse encodes one frame. The header of an ApiVersions response never has tagged fields, so that a
// client can parse it regardless of the version that it requested.
func appendResponse(dst []byte, correlation int32, resp kmsg.Response) []byte {
	if resp == nil {
		return dst
	}
	start := len(dst)
	dst = resp.AppendTo(appendHeader(dst, correlation, resp, 0))
	binary.BigEndian.PutUint32(dst[start:], uint32(len(dst)-start-4))
	return dst
}

// appendHeader appends the length prefix and header for a response of size bytes.
func appendHeader(dst []byte, correlation int32, resp kmsg.Response, size int) []byte {
	tags := 0
	if resp.IsFlexible() && kmsg.Key(resp.Key()) != kmsg.ApiVersions {
		tags = 1 // one byte for the tagged field count, which is zero
	}
	dst = binary.BigEndian.AppendUint32(dst, uint32(4+tags+size))
	dst = binary.BigEndian.AppendUint32(dst, uint32(correlation))
	return append(dst, make([]byte, tags)...)
}

// recordBytes returns the approximate size of a Fetch response, or 0 for any other type. It lets the write
// buffer grow just once per response.
func recordBytes(resp kmsg.Response) int {
	fetch, ok := resp.(*kmsg.FetchResponse)
	if !ok {
		return 0
	}
	const overhead = 128 // per partition, excluding its records
	n := 0
	for i := range fetch.Topics {
		for j := range fetch.Topics[i].Partitions {
			n += len(fetch.Topics[i].Partitions[j].RecordBatches) + overhead
		}
	}
	return n
}
