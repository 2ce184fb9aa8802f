package packet

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"
)

// Sizes of a Reader's buffer. It starts small, since most connections of a gateway are idle, and
// grows while data keeps coming.
const (
	bufferMin = 512
	bufferMax = 16 << 10 // a larger buffer is only for larger packets
)

// smallBuffers has unused buffers of bufferMin bytes. A client that sends seldom needs one for each packet.
var smallBuffers = sync.Pool{New: func() any { return new([bufferMin]byte) }}

// ErrNoMemory is returned by Next when a packet needs more buffer than the
// Reader's Budget grants.
var ErrNoMemory = &Error{QuotaExceeded, "no memory left for packets of this size, try again later"}

// Budget bounds the memory of many Readers together.
type Budget interface {
	Reserve(bytes int) bool // false if there is too little left
	Release(bytes int)
}

// Awaiter is a Budget that can wait until other Readers release memory.
type Awaiter interface {
	Budget
	Await(bytes int) bool // like Reserve; false after a timeout
	IsScarce() bool       // if true, Readers reserve only the memory that a packet needs
}

// Reader splits the bytes of a connection into packets. It is for one goroutine. After a timeout of
// the source, Next can be called again, and no bytes are lost.
type Reader struct {
	src        io.Reader
	budget     Budget
	sizeMax    int
	buf        []byte
	start, end int
	isCutting  bool // see Cut
	discarded  int  // bytes of the current packet
}

// NewReader returns a Reader that refuses packets of more than sizeMax bytes.
// budget may be nil.
func NewReader(src io.Reader, sizeMax int, budget Budget) *Reader {
	return &Reader{src: src, sizeMax: sizeMax, budget: budget}
}

// SetSizeMax changes the size limit from the next packet on.
func (r *Reader) SetSizeMax(n int) { r.sizeMax = n }

// Buffered returns the number of received bytes that Next has not returned yet.
func (r *Reader) Buffered() int { return r.end - r.start }

// Rest returns the received bytes that Next has not returned yet.
func (r *Reader) Rest() io.Reader { return bytes.NewReader(r.buf[r.start:r.end]) }

// Ready reports whether Next would return without reading from the source.
func (r *Reader) Ready() bool {
	h, n, err := ParseHeader(r.buf[r.start:r.end])
	return err != nil || n > 0 && (n+h.Length > r.sizeMax && !r.isCutting || r.Buffered() >= n+h.Length)
}

// Next returns the next packet. The body is valid until the next call of Next or Shrink. Errors of
// the source are returned unchanged, except that io.EOF inside a packet is io.ErrUnexpectedEOF. An
// invalid or too large packet gives an *Error. If it is too large, the body is the part that was
// received.
func (r *Reader) Next() (Header, []byte, error) {
	for {
		h, n, err := ParseHeader(r.buf[r.start:r.end])
		if err != nil {
			return h, nil, err
		}
		size := n + h.Length
		if n > 0 && size > r.sizeMax {
			if r.isCutting {
				return r.cut(h, n)
			}
			return h, r.buf[r.start+n : r.end], &Error{PacketTooLarge, fmt.Sprintf("a packet of %d bytes; allowed are %d", size, r.sizeMax)}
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

// CutBytes is the size of the part that Cut keeps of a packet. A longer topic is kept whole.
const CutBytes = 8 << 10

// Cut makes Next return the packet that it has just refused as too large, with the first part of
// its body. The rest is discarded when it is received, so it takes no memory.
func (r *Reader) Cut() { r.isCutting = true }

// cut reads a packet to its end, and keeps the first part. n is the size of its fixed header.
func (r *Reader) cut(h Header, n int) (Header, []byte, error) {
	for {
		first := CutBytes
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
			r.start, r.discarded, r.isCutting = keep, 0, false
			h.Cut = true
			return h, body, nil
		}
		if err := r.fill(n + first + bufferMin); err != nil {
			return h, nil, err
		}
	}
}

// fill makes room for more of a packet of the given size, and reads once.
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
	if r.end == len(r.buf) && n > 0 && len(r.buf) < bufferMax {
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

// grow doubles the full buffer. So memory grows with the received bytes, not with the announced
// length.
func (r *Reader) grow(size int) error {
	next := max(bufferMin, 2*len(r.buf))
	if next > bufferMax {
		next = min(next, max(size, bufferMax))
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

// growEarly doubles the buffer after a read that has filled it, since more data is likely. If
// memory is scarce, the buffer stays as it is.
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
	if next == bufferMin {
		buf = smallBuffers.Get().(*[bufferMin]byte)[:]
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
	if len(r.buf) == bufferMin {
		smallBuffers.Put((*[bufferMin]byte)(r.buf))
	}
	r.Close()
}

// Close releases the buffer, with its content.
func (r *Reader) Close() {
	if r.budget != nil {
		r.budget.Release(len(r.buf))
	}
	r.buf, r.start, r.end = nil, 0, 0
}
