// Package batch reads and writes Kafka record batches in format v2 (KIP-98). Records are stored, replicated
// and sent upstream in this format. The package does no I/O.
//
// A batch consists of a 61-byte header followed by a records section. All integers are big endian:
//
//	pos  size  field
//	  0     8  base offset            offset of the first record
//	  8     4  length                 bytes that follow this field
//	 12     4  leader epoch           of the leader that stamped the base offset, -1: none
//	 16     1  magic                  2
//	 17     4  CRC                    CRC-32C of everything from 21 to the end
//	 21     2  attributes             bits 0-2 codec, 3 log append time,
//	                                  4 transactional, 5 control, 15 (Cistern only,
//	                                  never sent upstream) clock was unset
//	 23     4  last offset delta      offset of the last record - base offset
//	 27     8  base timestamp         ms since 1970, of the first record
//	 35     8  max timestamp          ms since 1970
//	 43     8  producer id            -1: none
//	 51     2  producer epoch         -1: none
//	 53     4  base sequence          of the first record, -1: none
//	 57     4  count                  number of records
//	 61        records                compressed as a whole when a codec is set
//
// Each record in the records section has this layout, where v is a zigzag varint:
//
//	v length · 1 attributes (0) · v timestamp delta · v offset delta ·
//	v key length (-1: null) · key · v value length (-1: null) · value ·
//	v header count · { v length · key · v length (-1: null) · value } ...
//
// These are the main types and functions, in the order in which a batch passes through them:
//
//   - [Builder] encodes records, compresses them and computes the CRC.
//   - [Stamp] sets the base offset and leader epoch when a leader appends the batch. The CRC does not cover
//     these fields, so it stays valid.
//   - [Cut], [All], [ParseHeader] and [Verify] find and validate batches read from disk or the network.
//   - [Rewrite] replaces header fields before the batch is sent upstream. It adjusts the CRC without reading
//     the records, so a bit that flipped on disk is still detected.
//   - [Records] decodes individual records. [RawReader] and [Builder.AppendRaw] move records to another batch
//     without decoding them.
//
// Functions that parse a batch never panic, and they allocate no more than the batch's length or the caller's
// limit.
//
// A batch may get a new CRC only after its stored CRC was verified. Otherwise a bit that flipped on disk would go
// unnoticed.
package batch

import "errors"

// HeaderLen is the size of a batch header in bytes. The records start at this position.
const HeaderLen = 61

// MaxSize is the size of the largest batch that can be parsed. It is far above metadata.MaxBatchBytes because
// the upstream may hold larger batches from other producers. It fits in an int on 32-bit platforms.
const MaxSize = 1 << 30

// Errors returned by this package wrap one of the following.
var (
	// ErrTruncated means that the input ends before the batch does. More input may complete it.
	ErrTruncated = errors.New("batch is truncated")
	// ErrMagic means that the input is not a v2 record batch.
	ErrMagic = errors.New("not a record batch of format v2")
	// ErrMalformed means that a field has an impossible value.
	ErrMalformed = errors.New("malformed batch")
	// ErrChecksum means that the CRC does not match the data.
	ErrChecksum = errors.New("batch checksum does not match")
	// ErrTooLarge means that a size limit would be exceeded.
	ErrTooLarge = errors.New("batch too large")
	// ErrEmpty means that a batch cannot be built because it has no records.
	ErrEmpty = errors.New("batch has no records")
)

// Record is one message in a stream.
type Record struct {
	Offset    int64
	Timestamp int64  // Unix time in milliseconds
	Key       []byte // nil means null
	Value     []byte // nil means null
	Headers   []RecordHeader
}

// RecordHeader is one of a record's headers. Their order is preserved, and a key may occur more than once.
type RecordHeader struct {
	Key   string
	Value []byte // nil means null
}

// Producer identifies the writer of a batch, so that a broker can distinguish a retry from a new batch
// (KIP-98).
type Producer struct {
	ID       int64
	Epoch    int16
	Sequence int32 // sequence number of the first record
}

// NoProducer is the producer of batches that are not idempotent.
var NoProducer = Producer{ID: -1, Epoch: -1, Sequence: -1}

// Conditional is the producer of a batch that a leader appends only at the base offset in its header, as
// proposed in Kafka's KIP-27. If several writers have read the same log end offset, only one of them
// succeeds.
var Conditional = Producer{ID: -2, Epoch: -1, Sequence: -1}
