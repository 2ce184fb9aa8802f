package broker

import (
	"encoding/binary"
	"hash/crc32"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/segstore/batch"
)

// fetchBatchVersion is the first version of Fetch that supports record batches. Telegraf uses version 3 by
// default.
const fetchBatchVersion = 4

// Byte positions in a message, which consists of the offset, size, CRC and the fields covered by the CRC.
const (
	messageSizeAt  = 8
	messageCRCAt   = 12
	messageMagicAt = 16
)

// messageSet down-converts the records in batches, starting at offset first, to uncompressed magic 1
// messages. That format has no headers. It stops after the message that brings the set to maxSize bytes, and
// next is the offset to continue from. On error, set holds the records converted so far.
func messageSet(batches []byte, first int64, maxSize int) (set []byte, next int64, err error) {
	for next = first; len(batches) > 0; {
		h, one, rest, err := batch.Cut(batches)
		if err != nil {
			return set, next, err
		}
		batches = rest
		for r, err := range batch.Records(one, batch.MaxDecodedBytes) {
			if err != nil {
				return set, next, err
			}
			if r.Offset < next {
				continue
			}
			set = appendMessage(set, &r)
			next = r.Offset + 1
			if len(set) >= maxSize {
				return set, next, nil
			}
		}
		next = max(next, h.NextOffset()) // the placeholder batch for lost records is empty
	}
	return set, next, nil
}

func appendMessage(set []byte, r *batch.Record) []byte {
	start := len(set)
	set = (&kmsg.MessageV1{Offset: r.Offset, Magic: 1, Timestamp: r.Timestamp, Key: r.Key, Value: r.Value}).AppendTo(set)
	m := set[start:]
	binary.BigEndian.PutUint32(m[messageSizeAt:], uint32(len(m)-messageCRCAt))
	binary.BigEndian.PutUint32(m[messageCRCAt:], crc32.ChecksumIEEE(m[messageMagicAt:]))
	return set
}
