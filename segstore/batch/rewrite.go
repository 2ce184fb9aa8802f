package batch

import (
	"fmt"
	"hash/crc32"
)

// Rewrite has new values for the header of a batch. The records section is neither
// read nor changed.
type Rewrite struct {
	BaseOffset  int64
	LeaderEpoch int32
	Producer    Producer

	// Corrected timestamps for a batch that was made before the clock was set. If both
	// are nil, the batch keeps its own. Records have their times relative to
	// BaseTimestamp, so all are corrected.
	BaseTimestamp *int64
	MaxTimestamp  *int64

	// KeepClockUnset keeps the bit of Header.ClockUnset: the batch stays on site.
	KeepClockUnset bool
}

// AppendHeader appends the new header of b, which must be exactly one whole batch. To
// send the batch without copying it, write this header, then b[HeaderLen:].
//
// The CRC is corrected, not computed again. CRCs are linear: the change of the CRC is
// the CRC of the header's change, shifted by the length of the records. So if b's CRC
// did not match, the new one does not match either.
//
// The bit for log append time is cleared, since brokers refuse it from clients.
func (r Rewrite) AppendHeader(dst, b []byte) ([]byte, error) {
	var h Header
	if err := h.parseWhole(b); err != nil {
		return dst, fmt.Errorf("rewriting: %w", err)
	}
	if h.Control() {
		return dst, fmt.Errorf("rewriting: %w: control batches come from brokers only", ErrMalformed)
	}
	dst = append(dst, b[:HeaderLen]...)
	header := dst[len(dst)-HeaderLen:]
	Stamp(header, r.BaseOffset, r.LeaderEpoch)
	be.PutUint16(header[posAttributes:], uint16(r.attributes(h.Attributes)))
	putProducer(header, r.Producer)
	if r.BaseTimestamp != nil {
		be.PutUint64(header[posBaseTimestamp:], uint64(*r.BaseTimestamp))
	}
	if r.MaxTimestamp != nil {
		be.PutUint64(header[posMaxTimestamp:], uint64(*r.MaxTimestamp))
	}
	be.PutUint32(header[posCRC:], h.CRC^crcChange(b[:HeaderLen], header, len(b)-HeaderLen))
	return dst, nil
}

// Apply appends a rewritten copy of b, which must be exactly one whole batch.
func (r Rewrite) Apply(dst, b []byte) ([]byte, error) {
	dst, err := r.AppendHeader(dst, b)
	if err != nil {
		return dst, err
	}
	return append(dst, b[HeaderLen:]...), nil
}

func (r Rewrite) attributes(a int16) int16 {
	a &^= attrLogAppendTime | attrTransactional
	if !r.KeepClockUnset {
		a &^= attrClockUnset
	}
	return a
}

func putProducer(header []byte, p Producer) {
	be.PutUint64(header[posProducerID:], uint64(p.ID))
	be.PutUint16(header[posProducerEpoch:], uint16(p.Epoch))
	be.PutUint32(header[posSequence:], uint32(p.Sequence))
}

// crcChange returns the change of the CRC (to XOR) if header a is replaced by b, with size
// bytes after it. The inversions of crc32 cancel out.
func crcChange(a, b []byte, size int) uint32 {
	return shift(crc32.Checksum(a[posAttributes:], castagnoli)^crc32.Checksum(b[posAttributes:], castagnoli), size)
}
