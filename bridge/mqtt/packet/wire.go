package packet

import (
	"bytes"
	"encoding/binary"
	"unicode/utf8"
)

// parseVarint parses a variable byte integer. n is its size, or 0 if b is too short. ok is false if the
// encoding is longer than four bytes or is not minimal.
func parseVarint(b []byte) (v uint32, n int, ok bool) {
	for i := 0; i < len(b) && i < 4; i++ {
		v |= uint32(b[i]&0x7f) << (7 * i)
		if b[i]&0x80 == 0 {
			return v, i + 1, i == 0 || b[i] != 0
		}
	}
	return 0, 0, len(b) < 4
}

func appendVarint(dst []byte, v uint32) []byte { return binary.AppendUvarint(dst, uint64(v)) }

func varintSize(v uint32) int {
	n := 1
	for ; v >= 0x80; v >>= 7 {
		n++
	}
	return n
}

func appendUint16(dst []byte, v uint16) []byte { return binary.BigEndian.AppendUint16(dst, v) }

// appendField appends a string or binary field. Callers must enforce MaxStringBytes. A longer field is
// truncated so that subsequent packets can still be parsed.
func appendField[T string | []byte](dst []byte, s T) []byte {
	s = s[:min(len(s), MaxStringBytes)]
	return append(appendUint16(dst, uint16(len(s))), s...)
}

// fieldReader reads fields from a packet's body. After an error, all reads return zero values, so a decoder
// only needs to check err once.
type fieldReader struct {
	b   []byte // unread bytes
	err error  // the first error
}

func (f *fieldReader) fail(err error) {
	if f.err == nil {
		f.err = err
	}
	f.b = nil
}

// take returns the next n bytes, or nil if there are fewer.
func (f *fieldReader) take(n int) []byte {
	if n > len(f.b) {
		f.fail(malformed("the packet is truncated"))
		return nil
	}
	b := f.b[:n:n]
	f.b = f.b[n:]
	return b
}

func (f *fieldReader) uint8() byte {
	if b := f.take(1); b != nil {
		return b[0]
	}
	return 0
}

func (f *fieldReader) uint16() uint16 {
	if b := f.take(2); b != nil {
		return binary.BigEndian.Uint16(b)
	}
	return 0
}

func (f *fieldReader) uint32() uint32 {
	if b := f.take(4); b != nil {
		return binary.BigEndian.Uint32(b)
	}
	return 0
}

func (f *fieldReader) varint() uint32 {
	v, n, ok := parseVarint(f.b)
	if n == 0 || !ok {
		f.fail(malformed("a varint is truncated or longer than needed"))
		return 0
	}
	f.b = f.b[n:]
	return v
}

// packetID reads a packet identifier, which is never 0.
func (f *fieldReader) packetID() uint16 {
	id := f.uint16()
	if id == 0 && f.err == nil {
		f.fail(protocol("packet identifier 0"))
	}
	return id
}

func (f *fieldReader) binary() []byte { return f.take(int(f.uint16())) }

// text reads a UTF-8 string, which must be well formed and contain no surrogates or U+0000.
func (f *fieldReader) text() []byte {
	s := f.binary()
	if f.err == nil && !validText(s) {
		f.fail(malformed("a string is not valid UTF-8 or contains U+0000"))
		return nil
	}
	return s
}

// done returns the first error, or an error if there are trailing bytes.
func (f *fieldReader) done() error {
	if f.err == nil && len(f.b) > 0 {
		return malformed("trailing bytes after the packet's last field")
	}
	return f.err
}

func validText(s []byte) bool {
	return utf8.Valid(s) && bytes.IndexByte(s, 0) < 0
}
