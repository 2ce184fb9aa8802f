package packet

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"
)

// Sizes of a Reader's buffer. It starts small, since most of a gateway's connections are idle, and grows as
// data keeps arriving.
const (
	minBufferSize = 512
	maxBufferSize = 16 << 10 // exceeded only to hold a larger packet
)

// smallBuffers is a pool of buffers of minBufferSize bytes. A client that sends infrequently takes one for each
// packet.
var smallBuffers = sync.Pool{New: func() any { return new([minBufferSize]byte) }}

// ErrNoMemory is returned by Next when a packet needs a larger buffer than the Reader's Budget allows.
var ErrNoMemory = &Error{QuotaExceeded, "no memory left for packets of this size, try again later"}

// Budget limits the combined memory use of many Readers.
type Budget interface {
	Reserve(bytes int) bool // returns false if not enough is left
	Release(bytes int)
}

// Awaiter is a Budget that can wait until other Readers release memory.
type Awaiter interface {
	Budget
	Await(bytes int) bool // like Reserve, but waits; returns false on timeout
	IsScarce() bool       // if true, Readers reserve only the memory that a packet needs
}

// Reader splits a connection's byte stream into packets. It is not safe for concurrent use. If the source
// times out, Next can be called again without losing data.
type Reader struct {
	src        io.Reader
	budget     Budget
	maxSize    int
	buf        []byte
	start, end int
	truncating bool // see Truncate
	discarded  int  // bytes of the current packet discarded so far
}

// NewReader returns a Reader that rejects packets larger than maxSize bytes. budget may be nil.
func NewReader(src io.Reader, maxSize int, budget Budget) *Reader {
	return &Reader{src: src, maxSize: maxSize, budget: budget}
}

// SetMaxSize changes the size limit, starting with the next packet.
func (r *Reader) SetMaxSize(n int) { r.maxSize = n }

// Buffered returns the number of received bytes that Next has not returned yet.
func (r *Reader) Buffered() int { return r.end - r.start }

// Missing returns the number of bytes that the next packet is known to lack, and at least 1.
func (r *Reader) Missing() int {
	h, n, _ := ParseHeader(r.buf[r.start:r.end])
	if n == 0 {
		return 1
	}
	return max(1, n+h.Length-r.discarded-r.Buffered())
}

// Rest returns the received bytes that Next has not returned yet.
func (r *Reader) Rest() io.Reader { return bytes.NewReader(r.buf[r.start:r.end]) }

// Ready reports whether Next would return without reading from the source.
func (r *Reader) Ready() bool {
	h, n, err := ParseHeader(r.buf[r.start:r.end])
	if err != nil {
		return true
	}
	if n == 0 { // the header is incomplete
		return false
	}
	size := n + h.Length
	tooLarge := size > r.maxSize && !r.truncating
	return tooLarge || r.Buffered() >= size
}

// ReadAhead reads from the source once, unless bytes are buffered or the buffer is full. The body that Next has returned
// stays valid.
func (r *Reader) ReadAhead() error {
	if r.Buffered() > 0 || r.end == len(r.buf) {
		return nil
	}
	n, err := r.src.Read(r.buf[r.end:])
	r.end += n
	return err
}

// Next returns the next packet. The body is valid until the next call to Next or Shrink.
//
// It returns an [*Error] if the packet is invalid or too large. In the latter case the body holds the part
// received so far. It returns [ErrNoMemory] if the budget is exhausted. Errors from the source are returned
// unchanged, except that io.EOF in the middle of a packet becomes [io.ErrUnexpectedEOF].
func (r *Reader) Next() (Header, []byte, error) {
	for {
		h, n, err := ParseHeader(r.buf[r.start:r.end])
		if err != nil {
			return h, nil, err
		}
		size := n + h.Length
		if n > 0 && size > r.maxSize {
			if r.truncating {
				return r.readTruncated(h, n)
			}
			return h, r.buf[r.start+n : r.end], &Error{PacketTooLarge, fmt.Sprintf("a packet of %d bytes exceeds the limit of %d", size, r.maxSize)}
		}
		if n > 0 && r.Buffered() >= size {
			body := r.buf[r.start+n : r.start+size : r.start+size]
			r.start += size
			return h, body, nil
		}
		if err := r.fill(size); err != nil {
			return h, nil, err
		}
	}
}

// truncatedSize is how much of a packet Truncate keeps. A longer topic is still kept in full.
const truncatedSize = 8 << 10

// Truncate makes Next return the packet that it just rejected as too large, with a truncated body. The remainder
// is discarded as it arrives, so it uses no memory.
func (r *Reader) Truncate() { r.truncating = true }

// readTruncated consumes a packet and keeps only its first part. n is the size of its fixed header.
func (r *Reader) readTruncated(h Header, n int) (Header, []byte, error) {
	for {
		first := truncatedSize
		if r.Buffered() >= n+2 {
			first = max(first, 4+int(binary.BigEndian.Uint16(r.buf[r.start+n:]))) // topic and packet id
		}
		first = min(first, h.Length)
		keep := r.start + n + first
		if more := min(r.end-keep, h.Length-first-r.discarded); more > 0 {
			r.end = keep + copy(r.buf[keep:], r.buf[keep+more:r.end])
			r.discarded += more
		}
		if r.end >= keep && r.discarded == h.Length-first {
			body := r.buf[r.start+n : keep : keep]
			r.start = keep
			r.discarded = 0
			r.truncating = false
			h.Truncated = true
			return h, body, nil
		}
		if err := r.fill(n + first + minBufferSize); err != nil {
			return h, nil, err
		}
	}
}

// fill makes space for more of a packet of the given size, and reads from the source once.
func (r *Reader) fill(size int) error {
	if r.start == r.end {
		r.start, r.end = 0, 0
	}
	if r.start > 0 && (r.end == len(r.buf) || r.start+size > len(r.buf)) {
		r.end = copy(r.buf, r.buf[r.start:r.end])
		r.start = 0
	}
	if r.end == len(r.buf) {
		if err := r.grow(size); err != nil {
			return err
		}
	}
	n, err := r.src.Read(r.buf[r.end:])
	r.end += n
	if r.end == len(r.buf) && n > 0 && len(r.buf) < maxBufferSize {
		r.growEarly()
	}
	if n > 0 {
		return nil
	}
	if errors.Is(err, io.EOF) && r.Buffered() > 0 {
		return io.ErrUnexpectedEOF
	}
	if err == nil {
		return io.ErrNoProgress
	}
	return err
}

// grow doubles the buffer when it is full, so that memory use grows with the bytes received rather than with
// the announced length.
func (r *Reader) grow(size int) error {
	next := max(minBufferSize, 2*len(r.buf))
	if next > maxBufferSize {
		next = min(next, max(size, maxBufferSize))
	}
	if !r.await(next - len(r.buf)) {
		return ErrNoMemory
	}
	r.resize(next)
	return nil
}

func (r *Reader) await(n int) bool {
	if b, ok := r.budget.(Awaiter); ok {
		return b.Await(n)
	}
	return r.budget == nil || r.budget.Reserve(n)
}

// growEarly doubles the buffer after a read has filled it, since more data is likely to follow. It does
// nothing if memory is scarce.
func (r *Reader) growEarly() {
	if b, ok := r.budget.(Awaiter); ok && b.IsScarce() {
		return
	}
	if r.budget == nil || r.budget.Reserve(len(r.buf)) {
		r.resize(2 * len(r.buf))
	}
}

func (r *Reader) resize(next int) {
	var buf []byte
	if next == minBufferSize {
		buf = smallBuffers.Get().(*[minBufferSize]byte)[:]
	} else {
		buf = make([]byte, next)
	}
	r.end = copy(buf, r.buf[r.start:r.end])
	r.start = 0
	r.buf = buf
}

// Shrink releases the buffer if it is empty. The next read starts with a small one.
func (r *Reader) Shrink() {
	if r.start != r.end {
		return
	}
	if len(r.buf) == minBufferSize {
		smallBuffers.Put((*[minBufferSize]byte)(r.buf))
	}
	r.Close()
}

// Close releases the buffer and discards its contents.
func (r *Reader) Close() {
	if r.budget != nil {
		r.budget.Release(len(r.buf))
	}
	r.buf = nil
	r.start = 0
	r.end = 0
}
