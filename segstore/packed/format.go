package packed

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"

	"cistern/segstore/segment"
)

// ErrDamaged means that part of a file is missing or does not match its checksum.
var ErrDamaged = errors.New("the file is damaged")

// Limits that are checked before memory is allocated.
const (
	maxBlockBytes = 64 << 20 // uncompressed; no batch is larger than the largest segment
	maxBlocks     = 1 << 16
)

// Identity is the part of a header that the file's creator chooses.
type Identity struct {
	Store     segment.StoreID
	Partition uint32 // the partition's number in the store
	Lane      uint8
	IsPatch   bool // the batches were fetched from another replica because this one had lost them
	_         [2]byte

	// Generation is the number of times that the log had been truncated when the batches were read. A later
	// truncation may have removed some of them from the log.
	Generation uint64
	CreatedAge int64 // age of the store in ms when the file was written
}

// Header describes a file. Its fields are stored big-endian in declaration order, between the magic number
// and a CRC-32C.
type Header struct {
	Identity
	First, Next          int64 // the file holds offsets First through Next-1
	RawBytes             int64 // uncompressed size of all batches
	OldestAge, NewestAge int64 // range of the blocks' ages; see Block.Age
	Times                segment.Times
	LastEpoch            int32  // leader epoch of the last batch
	IndexPos             uint32 // position where the blocks end and the index starts
	Blocks               uint32
	IndexCRC             uint32
}

// Block is an index entry. Its fields are stored big-endian in declaration order.
type Block struct {
	First, Next int64 // the block holds offsets First through Next-1
	Age         int64 // age of the store in ms when the block's newest batch was committed, or slightly later
	Times       segment.Times
	Pos         uint32 // position of the block's header in the file
	Len         uint32 // size of the spans and the compressed batches
	RawLen      uint32 // uncompressed size of the batches
}

const (
	headerMagic = "CISTPAK\x01"
	blockMagic  = "\xC1\x57\xB1\x0C"

	// HeaderLen is the size of a header on disk, in bytes.
	HeaderLen      = 112
	indexEntryLen  = 40
	blockHeaderLen = 48 // magic number, index entry, and a CRC-32C of the entry, the spans and the compressed batches
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// Size returns the size of the whole file in bytes.
func (h *Header) Size() int64 {
	return int64(h.IndexPos) + int64(h.Blocks)*indexEntryLen + HeaderLen
}

// end returns the position just past the block.
func (b *Block) end() int64 { return int64(b.Pos) + blockHeaderLen + int64(b.Len) }

// checksum returns the CRC of a block or of the index. The CRC is seeded with the identity, which includes
// the store's random ID, so it rejects both a block that a device forged inside a payload and one that an
// older file left on the disk.
func (id *Identity) checksum(parts ...[]byte) uint32 {
	crc := crc32.Checksum(appendFixed(nil, id), castagnoli)
	for _, b := range parts {
		crc = crc32.Update(crc, castagnoli, b)
	}
	return crc
}

// appendFixed appends the encoding of a value whose fields all have fixed sizes.
func appendFixed(dst []byte, v any) []byte {
	dst, err := binary.Append(dst, binary.BigEndian, v)
	if err != nil {
		panic(err) // unreachable: failure depends only on the type
	}
	return dst
}

func (h *Header) encode() []byte {
	b := appendFixed([]byte(headerMagic), h)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
}

// parseHeader decodes HeaderLen bytes.
func parseHeader(b []byte) (h Header, err error) {
	body := b[:HeaderLen-4]
	crc := binary.BigEndian.Uint32(b[HeaderLen-4:])
	if string(b[:len(headerMagic)]) != headerMagic || crc32.Checksum(body, castagnoli) != crc {
		return h, fmt.Errorf("header: checksum does not match: %w", ErrDamaged)
	}
	if _, err := binary.Decode(body[len(headerMagic):], binary.BigEndian, &h); err != nil {
		return Header{}, err
	}
	hasRecords := 0 <= h.First && h.First < h.Next
	hasBlocks := 0 < h.Blocks && h.Blocks <= maxBlocks && h.IndexPos > HeaderLen
	if !hasRecords || !hasBlocks {
		return Header{}, fmt.Errorf("header: a field has an impossible value: %w", ErrDamaged)
	}
	return h, nil
}

// canFollow reports whether b is a plausible block to come after previous in the file.
func (h *Header) canFollow(previous, b *Block) bool {
	offsetsFit := previous.Next <= b.First && b.First < b.Next && b.Next <= h.Next
	bytesFit := previous.end() <= int64(b.Pos) && b.end() <= int64(h.IndexPos)
	sizesFit := b.RawLen <= maxBlockBytes && int64(b.Len) <= 2*maxCompressedLen(int64(b.RawLen)) // a span is smaller than a batch
	return offsetsFit && bytesFit && sizesFit
}

// beforeFirst returns an empty block that ends where the first one starts.
func (h *Header) beforeFirst() Block { return Block{Next: h.First, Pos: HeaderLen - blockHeaderLen} }

// maxCompressedLen returns an upper bound on the size of zstd's output for n incompressible bytes.
func maxCompressedLen(n int64) int64 { return n + n/256 + 64 }
