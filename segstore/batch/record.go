package batch

import (
	"encoding/binary"
	"math/bits"
	"slices"
)

// HeaderRetain marks a record that was published with MQTT's retain flag; see [Header.NoneRetained].
const HeaderRetain = "mqtt.retain"

// IsRetained reports whether r has a HeaderRetain.
func (r *Record) IsRetained() bool {
	return slices.ContainsFunc(r.Headers, func(h RecordHeader) bool { return h.Key == HeaderRetain && h.Value != nil })
}

// maxOverhead is the largest possible size of a record apart from its payload: the length, the attributes and
// the two deltas. Using it makes a record's size limit independent of its position in the batch.
const maxOverhead = binary.MaxVarintLen32 + 1 + binary.MaxVarintLen64 + binary.MaxVarintLen32

// payloadLen returns the encoded size of a record's key, value and headers.
func payloadLen(r *Record) int {
	n := nullableLen(r.Key) + nullableLen(r.Value) + varintLen(int64(len(r.Headers)))
	for i := range r.Headers {
		n += headerLen(&r.Headers[i])
	}
	return n
}

// appendPayload appends the encoded key, value and headers, which take payloadLen(r) bytes.
func appendPayload(dst []byte, r *Record) []byte {
	dst = appendNullable(dst, r.Key)
	dst = appendNullable(dst, r.Value)
	dst = binary.AppendVarint(dst, int64(len(r.Headers)))
	for i := range r.Headers {
		dst = appendHeader(dst, &r.Headers[i])
	}
	return dst
}

func headerLen(h *RecordHeader) int {
	return varintLen(int64(len(h.Key))) + len(h.Key) + nullableLen(h.Value)
}

func appendHeader(dst []byte, h *RecordHeader) []byte {
	dst = binary.AppendVarint(dst, int64(len(h.Key)))
	dst = append(dst, h.Key...)
	return appendNullable(dst, h.Value)
}

func appendNullable(dst, b []byte) []byte {
	if b == nil {
		return binary.AppendVarint(dst, -1)
	}
	dst = binary.AppendVarint(dst, int64(len(b)))
	return append(dst, b...)
}

func nullableLen(b []byte) int {
	if b == nil {
		return 1
	}
	return varintLen(int64(len(b))) + len(b)
}

// varintLen returns the size of v as a zigzag varint, which holds seven bits per byte.
func varintLen(v int64) int {
	return (bits.Len64(uint64(v<<1^v>>63)|1) + 6) / 7
}
