package batch

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"

	"cistern/gossip/metadata"
)

// Builder builds batches. Append encodes each record immediately, so the caller may reuse the record and its
// slices. AppendTo produces the finished batch. A Builder is not safe for concurrent use, and it does not
// allocate in steady state.
//
// A partition keeps its Builder while it waits for records. To keep the memory use of a thousand idle
// partitions low, Reset retains a buffer of at most MaxIdleBytes and returns larger ones to a pool that all
// builders share.
type Builder struct {
	codec   metadata.Codec
	records []byte        // the uncompressed records section, backed by own or pooled
	own     []byte        // buffer of at most MaxIdleBytes, retained across Reset
	pooled  *pooledBuffer // buffer for larger batches, or nil if own is large enough; Reset returns it to its pool
	count   int32
	base    int64 // timestamp of the first record; the others are stored relative to it
	max     int64 // largest timestamp

	clockUnset   bool
	noneRetained bool
	level        int // gzip compression level
}

// NewBuilder returns a Builder that compresses with codec.
func NewBuilder(codec metadata.Codec) *Builder { return &Builder{codec: codec} }

// Count returns the number of records appended so far.
func (b *Builder) Count() int { return int(b.count) }

// Size returns the uncompressed size in bytes of the batch so far, including the header. The finished batch
// is never larger.
func (b *Builder) Size() int { return HeaderLen + len(b.records) }

// MarkClockUnset sets the Header.ClockUnset bit until the next Reset.
func (b *Builder) MarkClockUnset() { b.clockUnset = true }

// MarkNoneRetained sets the Header.NoneRetained bit until the next Reset, provided that the batch is compressed.
// An uncompressed one is cheap to search.
func (b *Builder) MarkNoneRetained() { b.noneRetained = true }

// SingleRecordSize returns the uncompressed size of a batch that contains only r. It may overestimate by a few
// bytes.
func SingleRecordSize(r *Record) int { return HeaderLen + maxOverhead + payloadLen(r) }

// Append adds r to the batch, ignoring r.Offset. If r does not fit, Append adds nothing and returns full =
// true, and the caller should finish this batch and append r to the next one. Only a single-record batch can
// exceed metadata.MaxBatchBytes.
//
// Append returns [ErrTooLarge] if r is too large for any batch.
func (b *Builder) Append(r *Record) (full bool, err error) {
	payload := payloadLen(r)
	if size := payload + maxOverhead; HeaderLen+size > metadata.MaxLargeBatchBytes {
		return false, fmt.Errorf("%w: one record of %d bytes, at most %d fit",
			ErrTooLarge, size, metadata.MaxLargeBatchBytes-HeaderLen)
	}
	if b.count == 0 {
		b.base = r.Timestamp
		b.max = r.Timestamp
	}
	timestampDelta := r.Timestamp - b.base
	body := 1 + varintLen(timestampDelta) + varintLen(int64(b.count)) + payload
	size := varintLen(int64(body)) + body
	if b.count > 0 && b.Size()+size > metadata.MaxBatchBytes {
		return true, nil
	}
	b.reserve(size)
	b.records = binary.AppendVarint(b.records, int64(body))
	b.records = append(b.records, 0) // attributes: none are defined
	b.records = binary.AppendVarint(b.records, timestampDelta)
	b.records = binary.AppendVarint(b.records, int64(b.count))
	b.records = appendPayload(b.records, r)
	b.max = max(b.max, r.Timestamp)
	b.count++
	return false, nil
}

// AppendTo appends the finished batch to dst, compressing it if that makes it smaller. The base offset is 0
// and the leader epoch is -1 until a leader calls Stamp. The Builder keeps its records until Reset.
//
// AppendTo returns [ErrEmpty] if there are no records. It also fails if the codec is unknown.
func (b *Builder) AppendTo(dst []byte, p Producer) ([]byte, error) {
	if b.count == 0 {
		return dst, ErrEmpty
	}
	start := len(dst)
	dst = slices.Grow(dst, b.Size())
	out, shorter, err := compress(b.codec, b.level, dst[:start+HeaderLen], b.records)
	if err != nil {
		return dst[:start], fmt.Errorf("building a batch: %w", err)
	}
	var attributes int16
	if shorter {
		attributes = int16(b.codec)
	} else {
		out = append(out, b.records...)
	}
	if shorter && b.noneRetained {
		attributes |= attrNoneRetained
	}
	if b.clockUnset {
		attributes |= attrClockUnset
	}
	b.putHeader(out[start:], attributes, p)
	return out, nil
}

// putHeader writes the header of an encoded batch. The CRC is written last because it covers the other
// fields.
func (b *Builder) putHeader(encoded []byte, attributes int16, p Producer) {
	Stamp(encoded, 0, -1)
	be.PutUint32(encoded[posLength:], uint32(len(encoded)-lengthEnd))
	encoded[posMagic] = magicV2
	be.PutUint16(encoded[posAttributes:], uint16(attributes))
	be.PutUint32(encoded[posLastOffsetDelta:], uint32(b.count-1))
	be.PutUint64(encoded[posBaseTimestamp:], uint64(b.base))
	be.PutUint64(encoded[posMaxTimestamp:], uint64(b.max))
	putProducer(encoded, p)
	be.PutUint32(encoded[posCount:], uint32(b.count))
	be.PutUint32(encoded[posCRC:], crc32.Checksum(encoded[posAttributes:], castagnoli))
}

// Reset removes all records.
func (b *Builder) Reset() {
	b.release()
	b.count = 0
	b.base = 0
	b.max = 0
	b.clockUnset = false
	b.noneRetained = false
}
