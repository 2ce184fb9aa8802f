package batch

import (
	"encoding/binary"
	"fmt"
	"iter"
	"math"

	"cistern/gossip/metadata"
)

// MaxDecodedBytes limits the decompressed size of one batch's records. Batches built by gateways never exceed
// MaxBuilderBytes.
const MaxDecodedBytes = 32 << 20

// Records returns an iterator over the records of b, which must be exactly one whole batch. maxSize limits
// the size of the decompressed records section. The CRC is not checked; see [Verify]. Keys and values alias b
// or the decompressed copy of its records, and remain valid as long as b is not modified.
//
// Iteration stops at the first error, and yields all records if there is none. In addition to the errors of
// [ParseHeader], it yields [ErrTruncated] if b is incomplete, [ErrTooLarge] if the records exceed maxSize,
// and [ErrMalformed] if they cannot be decompressed or decoded.
func Records(b []byte, maxSize int) iter.Seq2[Record, error] { return RecordsIn(nil, b, maxSize) }

// RecordAt returns the record at the given offset in the batch b. ok is false if there is no such record or
// the batch cannot be decoded within MaxDecodedBytes.
func RecordAt(b []byte, offset int64) (r Record, ok bool) {
	for r, err := range Records(b, MaxDecodedBytes) {
		if err == nil && r.Offset == offset {
			return r, true
		}
	}
	return Record{}, false
}

// RecordsIn is like [Records] but decompresses into *buf, replacing it if it is too small. Keys and values
// remain valid until buf is reused. buf may be nil.
func RecordsIn(buf *[]byte, b []byte, maxSize int) iter.Seq2[Record, error] {
	return func(yield func(Record, error) bool) {
		d, err := newDecoder(buf, b, maxSize)
		if err != nil {
			yield(Record{}, fmt.Errorf("decoding records: %w", err))
			return
		}
		for i := range d.header.Count {
			r, err := d.next()
			if err != nil {
				err = fmt.Errorf("decoding record %d of %d at base offset %d: %w",
					i+1, d.header.Count, d.header.BaseOffset, err)
			}
			if !yield(r, err) || err != nil {
				return
			}
		}
		if len(d.in) > 0 {
			yield(Record{}, fmt.Errorf("decoding records: %w: %d bytes follow the last one", ErrMalformed, len(d.in)))
		}
	}
}

type decoder struct {
	header      Header
	in          []byte         // the unread part of the records section
	last        int64          // offset delta of the previous record, or -1 before the first
	prevHeaders []RecordHeader // headers of the previous record
	spare       []RecordHeader // preallocated for the next records
}

func newDecoder(buf *[]byte, b []byte, maxSize int) (*decoder, error) {
	if buf == nil {
		buf = new([]byte)
	}
	d := &decoder{last: -1}
	if err := d.header.parseWhole(b); err != nil {
		return nil, err
	}
	var err error
	d.in, err = Decompress(*buf, d.header.Codec(), b[HeaderLen:], max(0, min(maxSize, MaxSize)))
	if err != nil {
		return nil, fmt.Errorf("base offset %d: %w", d.header.BaseOffset, err)
	}
	if d.header.Codec() != metadata.CodecNone && cap(d.in) > cap(*buf) { // without a codec, d.in aliases b
		*buf = d.in
	}
	return d, nil
}

// next decodes one record. Its fields must take up exactly the record's length.
func (d *decoder) next() (Record, error) {
	in := input{b: d.in}
	body := in.bytes(in.varint32())
	if in.failed != "" {
		return Record{}, in.err()
	}
	d.in = in.b
	in.b = body
	in.bytes(1) // attributes: none are defined, and Kafka ignores them
	timestampDelta := in.varint64()
	offsetDelta := int64(in.varint32())
	r := Record{Key: in.nullable(), Value: in.nullable(), Headers: d.headers(&in)}
	if in.failed == "" && len(in.b) > 0 {
		in.fail("bytes follow its last field")
	}
	// Compaction leaves gaps between offsets, but offsets always increase.
	if in.failed == "" && (offsetDelta <= d.last || offsetDelta > int64(d.header.LastOffsetDelta)) {
		in.fail("its offset is out of order")
	}
	if in.failed != "" {
		return Record{}, in.err()
	}
	d.last = offsetDelta
	r.Offset = d.header.BaseOffset + offsetDelta
	r.Timestamp = d.header.BaseTimestamp + timestampDelta
	if d.header.LogAppendTime() {
		r.Timestamp = d.header.MaxTimestamp
	}
	return r, nil
}

const (
	minHeaderLen    = 2  // size of an empty header, which is just the key and value lengths
	maxSpareHeaders = 64 // maximum number of headers to preallocate
)

// headers decodes a record's headers. It allocates headers for several records at a time, and reuses the key
// strings of the previous record, which are usually the same.
func (d *decoder) headers(in *input) []RecordHeader {
	n := int(in.varint32())
	if n == 0 || in.failed != "" {
		return nil
	}
	if n < 0 || n > len(in.b)/minHeaderLen {
		in.fail("it is too short for its header count")
		return nil
	}
	if n > len(d.spare) {
		d.spare = make([]RecordHeader, max(n, min(maxSpareHeaders, int(d.header.Count))))
	}
	headers := d.spare[:n:n]
	d.spare = d.spare[n:]
	for i := range headers {
		key := in.bytes(in.varint32())
		if i < len(d.prevHeaders) && d.prevHeaders[i].Key == string(key) {
			headers[i].Key = d.prevHeaders[i].Key
		} else {
			headers[i].Key = string(key)
		}
		headers[i].Value = in.nullable()
	}
	d.prevHeaders = headers
	return headers
}

// input decodes fields from a byte slice. After the first invalid field, all further reads return zero
// values.
type input struct {
	b      []byte
	failed string // the first error, or "" if there was none
}

func (in *input) err() error { return fmt.Errorf("%w: %s", ErrMalformed, in.failed) }

func (in *input) fail(reason string) {
	if in.failed == "" {
		in.failed = reason
	}
	in.b = nil
}

func (in *input) varint64() int64 {
	v, n := binary.Varint(in.b)
	if n <= 0 {
		in.fail("it is truncated or a varint is too long")
		return 0
	}
	in.b = in.b[n:]
	return v
}

func (in *input) varint32() int32 {
	v := in.varint64()
	if v < math.MinInt32 || v > math.MaxInt32 {
		in.fail("a number is out of range")
		return 0
	}
	return int32(v)
}

// bytes returns the next n bytes. The result is nil only if the input failed.
func (in *input) bytes(n int32) []byte {
	if n < 0 || int64(n) > int64(len(in.b)) || in.failed != "" {
		in.fail("a length is larger than the rest of the batch")
		return nil
	}
	v := in.b[:n:n]
	in.b = in.b[n:]
	return v
}

func (in *input) nullable() []byte {
	n := in.varint32()
	if n == -1 {
		return nil
	}
	return in.bytes(n)
}
