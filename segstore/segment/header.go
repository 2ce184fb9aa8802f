package segment

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// StoreID is the random ID of a store.
type StoreID [16]byte

// Header is page 0 of a segment. It is written together with the first commit and does not change until the
// file is reused for another segment.
type Header struct {
	Store     StoreID
	ID        uint64 // unique within the store; increases with each new segment
	FirstSeq  uint64 // sequence number of the first commit
	SizeBytes uint32 // size of the file
	Lane      uint8
}

const (
	headerMagic = "CISTSEG\x01"
	headerLen   = 56
)

// Errors from parsing headers, commits and footers. Both are normal at the end of the journal and in files
// that were never used. Anywhere else they mean that the disk has lost data.
var (
	ErrNotWritten = errors.New("not written since the segment was started")
	ErrChecksum   = errors.New("checksum does not match")
)

// AppendTo appends the header, padded to a whole page.
func (h Header) AppendTo(dst []byte) []byte {
	start := len(dst)
	dst = append(dst, headerMagic...)
	dst = append(dst, h.Store[:]...)
	dst = binary.BigEndian.AppendUint64(dst, h.ID)
	dst = binary.BigEndian.AppendUint64(dst, h.FirstSeq)
	dst = binary.BigEndian.AppendUint32(dst, h.SizeBytes)
	dst = append(dst, h.Lane, 0, 0, 0)
	dst = binary.BigEndian.AppendUint32(dst, 0)
	dst = binary.BigEndian.AppendUint32(dst, checksum(dst[start:]))
	return append(dst, make([]byte, PageSize-(len(dst)-start))...)
}

// ParseHeader parses the header from page 0. It returns [ErrNotWritten] if the page has no header and
// [ErrChecksum] if the header is corrupt.
func ParseHeader(page []byte) (Header, error) {
	if len(page) < headerLen || string(page[:8]) != headerMagic {
		return Header{}, fmt.Errorf("segment header: %w", ErrNotWritten)
	}
	if checksum(page[:headerLen-4]) != binary.BigEndian.Uint32(page[headerLen-4:]) {
		return Header{}, fmt.Errorf("segment header: %w", ErrChecksum)
	}
	h := Header{
		ID:        binary.BigEndian.Uint64(page[24:]),
		FirstSeq:  binary.BigEndian.Uint64(page[32:]),
		SizeBytes: binary.BigEndian.Uint32(page[40:]),
		Lane:      page[44],
	}
	copy(h.Store[:], page[8:])
	return h, nil
}

func checksum(b []byte) uint32 { return crc32.Checksum(b, castagnoli) }
