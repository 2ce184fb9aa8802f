package packed

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"io"

	"cistern/segstore/segment"
)

// version1Header is the header of a patch file in data format 1, which had no packed files. It is followed by
// uncompressed batches from a single leader epoch. Such files are read as packed files with one block, and
// are never written.
type version1Header struct {
	Magic       [8]byte
	Store       segment.StoreID
	Partition   uint32
	Epoch       int32
	First, Next int64
	Length      uint32 // size of the batches
	CRC         uint32 // checksum of the batches
	HeaderCRC   uint32 // checksum of the preceding fields
}

const (
	version1Magic     = "CISTPAT\x01"
	version1HeaderLen = 64
)

// IsVersion1 reports whether the file is a patch file in data format 1. If so, Lane, Generation and the ages
// are 0, and Times is the latest possible value.
func (h *Header) IsVersion1() bool { return h.IndexPos == 0 }

func parseVersion1(b []byte) (Header, error) {
	var v version1Header
	n, err := binary.Decode(b, binary.BigEndian, &v)
	if err != nil {
		return Header{}, err
	}
	isPossible := 0 <= v.First && v.First < v.Next && v.Length <= maxBlockBytes
	if crc32.Checksum(b[:n-4], castagnoli) != v.HeaderCRC || !isPossible {
		return Header{}, fmt.Errorf("header: checksum does not match: %w", ErrDamaged)
	}
	return Header{
		Identity: Identity{Store: v.Store, Partition: v.Partition, IsPatch: true},
		First:    v.First, Next: v.Next, RawBytes: int64(v.Length), Times: ^segment.Times(0), LastEpoch: v.Epoch,
		Blocks: 1, IndexCRC: v.CRC,
	}, nil
}

func (h *Header) version1Block() Block {
	return Block{First: h.First, Next: h.Next, Times: h.Times, Pos: version1HeaderLen, Len: uint32(h.RawBytes), RawLen: uint32(h.RawBytes)}
}

func (h *Header) readVersion1(r io.ReaderAt) ([]byte, error) {
	raw := make([]byte, h.RawBytes)
	if err := readAt(r, raw, version1HeaderLen); err != nil {
		return nil, err
	}
	if crc32.Checksum(raw, castagnoli) != h.IndexCRC {
		return nil, fmt.Errorf("batches: checksum does not match: %w", ErrDamaged)
	}
	return raw, nil
}
