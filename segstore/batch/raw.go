package batch

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"

	"cistern/gossip/metadata"
)

// Raw is a record whose key, value and headers are still encoded, so that it can be moved to another batch
// unchanged. It is valid until the next Reset of its reader.
type Raw struct {
	Offset    int64
	Timestamp int64 // Unix time in milliseconds

	payload   []byte // key, value, headers
	countAt   int    // position of the header count in payload
	headersAt int    // position of the first header in payload
	headers   int32
}

// Header returns the value of the first header with the given name. The value aliases the record's memory.
func (r *Raw) Header(name string) (value []byte, ok bool) {
	in := input{b: r.payload[r.headersAt:]}
	for range r.headers {
		key := in.bytes(in.varint32())
		value = in.nullable()
		if string(key) == name {
			return value, true
		}
	}
	return nil, false
}

// Fields returns the key and the value, with nil meaning null. Both alias the record's memory.
func (r *Raw) Fields() (key, value []byte) {
	in := input{b: r.payload}
	key = in.nullable()
	return key, in.nullable()
}

// WithValue returns a copy of the record with a different value. The copy is encoded in buf, which is also
// returned for reuse.
func (r Raw) WithValue(buf, value []byte) (Raw, []byte) {
	key, _ := r.Fields()
	buf = appendNullable(appendNullable(buf[:0], key), value)
	moved := len(buf) - r.countAt
	r.payload = append(buf, r.payload[r.countAt:]...)
	r.countAt += moved
	r.headersAt += moved
	return r, r.payload
}

// RawReader reads the records of a batch one at a time. It validates each record completely, so every record
// that it returns can be decoded. The zero value is ready to use, and the buffer is reused from one batch to
// the next.
type RawReader struct {
	header    Header
	section   []byte // buffer for decompressed records
	in        []byte // the unread part of the records section
	remaining int32  // number of records remaining
	last      int64  // offset delta of the previous record, or -1 before the first
}

// Reset starts reading b, which must be exactly one whole batch. maxSize limits the size of the decompressed
// records section. The CRC is not checked; see [Verify].
//
// In addition to the errors of [ParseHeader], Reset returns [ErrTruncated] if b is incomplete, [ErrTooLarge]
// if the records exceed maxSize, and [ErrMalformed] if there are trailing bytes or the records cannot be
// decompressed.
func (r *RawReader) Reset(b []byte, maxSize int) error {
	r.in = nil
	r.remaining = 0
	r.last = -1
	if err := r.header.parseWhole(b); err != nil {
		return err
	}
	maxSize = max(0, min(maxSize, MaxSize))
	if c := r.header.Codec(); c == metadata.CodecGzip || c == metadata.CodecZstd {
		if size := SectionSize(b); size >= cap(r.section) && size <= maxSize {
			r.section = make([]byte, 0, size+size/4+1) // leave headroom, because the next batch may be a little larger
		}
	}
	section, err := Decompress(r.section, r.header.Codec(), b[HeaderLen:], maxSize)
	if err != nil {
		return fmt.Errorf("base offset %d: %w", r.header.BaseOffset, err)
	}
	r.in = section
	r.remaining = r.header.Count
	return nil
}

// Contains reports whether text occurs anywhere in the unread records, whether in a key, a value or a header.
// It is many times faster than reading them.
func (r *RawReader) Contains(text string) bool { return bytes.Contains(r.in, []byte(text)) }

// Next reads the next record into raw. It returns [io.EOF] after the last record, and [ErrMalformed] if a
// record is invalid or bytes follow the last one.
func (r *RawReader) Next(raw *Raw) error {
	if r.remaining == 0 {
		if len(r.in) > 0 {
			return fmt.Errorf("base offset %d: %w: %d bytes follow the last record", r.header.BaseOffset, ErrMalformed, len(r.in))
		}
		return io.EOF
	}
	in := input{b: r.in}
	body := in.bytes(in.varint32())
	r.in = in.b
	in.b = body
	in.bytes(1) // attributes: none are defined
	timestampDelta := in.varint64()
	offsetDelta := int64(in.varint32())
	raw.parse(&in)
	if in.failed == "" && (offsetDelta <= r.last || offsetDelta > int64(r.header.LastOffsetDelta)) {
		in.fail("its offset is out of order")
	}
	if in.failed != "" {
		return fmt.Errorf("record %d of %d at base offset %d: %w", r.header.Count-r.remaining+1, r.header.Count, r.header.BaseOffset, in.err())
	}
	r.remaining--
	r.last = offsetDelta
	raw.Offset = r.header.BaseOffset + offsetDelta
	raw.Timestamp = r.header.BaseTimestamp + timestampDelta
	if r.header.LogAppendTime() {
		raw.Timestamp = r.header.MaxTimestamp
	}
	return nil
}

// parse validates the key, value and headers, which must take up exactly the rest of in.
func (r *Raw) parse(in *input) {
	r.payload = in.b
	in.nullable()
	in.nullable()
	r.countAt = len(r.payload) - len(in.b)
	r.headers = in.varint32()
	if r.headers < 0 || int(r.headers) > len(in.b)/minHeaderLen {
		in.fail("it is too short for its header count")
		return
	}
	r.headersAt = len(r.payload) - len(in.b)
	for range r.headers {
		in.bytes(in.varint32())
		in.nullable()
		if in.failed != "" {
			return
		}
	}
	if in.failed == "" && len(in.b) > 0 {
		in.fail("bytes follow its last field")
	}
}

// Release releases the current batch. It also releases the buffer if it is larger than keep bytes.
func (r *RawReader) Release(keep int) {
	r.in = nil
	r.remaining = 0
	if cap(r.section) > keep {
		r.section = nil
	}
}

// MaxBuilderBytes is the upper limit on the batch size that AppendRaw allows.
const MaxBuilderBytes = 1 << maxPooledBits

// AppendRaw appends r with the extra headers added after its own, ignoring r.Offset. If the uncompressed
// batch would exceed maxSize, it appends nothing and returns false.
func (b *Builder) AppendRaw(r *Raw, extra []RecordHeader, maxSize int) bool {
	headers := int64(r.headers) + int64(len(extra))
	payload := len(r.payload) - (r.headersAt - r.countAt) + varintLen(headers)
	for i := range extra {
		payload += headerLen(&extra[i])
	}
	if b.count == 0 {
		b.base = r.Timestamp
		b.max = r.Timestamp
	}
	timestampDelta := r.Timestamp - b.base
	body := 1 + varintLen(timestampDelta) + varintLen(int64(b.count)) + payload
	size := varintLen(int64(body)) + body
	if b.Size()+size > min(maxSize, MaxBuilderBytes) {
		return false
	}
	b.reserve(size)
	b.records = binary.AppendVarint(b.records, int64(body))
	b.records = append(b.records, 0) // attributes: none are defined
	b.records = binary.AppendVarint(b.records, timestampDelta)
	b.records = binary.AppendVarint(b.records, int64(b.count))
	b.records = append(b.records, r.payload[:r.countAt]...)
	b.records = binary.AppendVarint(b.records, headers)
	b.records = append(b.records, r.payload[r.headersAt:]...)
	for i := range extra {
		b.records = appendHeader(b.records, &extra[i])
	}
	b.max = max(b.max, r.Timestamp)
	b.count++
	return true
}

// Truncate removes all but the first n records.
func (b *Builder) Truncate(n int) {
	if n >= int(b.count) {
		return
	}
	at := 0
	latest := b.base
	for range n {
		body, lengthLen := binary.Varint(b.records[at:])
		at += lengthLen
		timestampDelta, _ := binary.Varint(b.records[at+1:]) // skip the attributes byte
		latest = max(latest, b.base+timestampDelta)
		at += int(body)
	}
	b.records = b.records[:at]
	b.max = latest
	b.count = int32(n)
}
