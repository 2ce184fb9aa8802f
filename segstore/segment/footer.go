package segment

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
)

// Footer is the index at the end of a sealed segment. It lets a store open by reading one page of each sealed
// segment instead of scanning it.
//
// The footer is right-aligned to the end of the file. It consists of the batch references of all partitions,
// a summary of each partition, and the trailer. The summary and the trailer almost always fit in the last
// page.
type Footer struct {
	Trailer
	Index Index // has no Refs if only the summary was read
}

// Trailer is the last TrailerLen bytes of a sealed segment.
//
//	 0 magic          u32
//	 4 refs length    u32
//	 8 summary length u32
//	12 refs CRC-32C   u32
//	16 summary CRC    u32
//	20 used           u32  bytes taken up by the header page and the commits
//	24 segment ID     u64
//	32 first sequence u64
//	40 last sequence  u64
//	48 age            u64  of the last commit, ms
//	56 lane           u8, 3 reserved
//	60 CRC-32C        u32  of bytes 0 to 59
type Trailer struct {
	SegmentID  uint64
	FirstSeq   uint64
	LastSeq    uint64
	AgeMillis  int64
	Used       uint32
	Lane       uint8
	refsLen    uint32
	summaryLen uint32
	refsCRC    uint32
	summaryCRC uint32
}

// TrailerLen is the on-disk size of a trailer, in bytes.
const TrailerLen = 64

const trailerMagic = 0xC157_F001

// MaxFooter returns the largest possible size of a footer for the given numbers of partitions and batches, in
// bytes, rounded up to whole pages.
func MaxFooter(partitions, batches int) int64 {
	const maxRef, maxSummary = 23, 56
	return PageAlign(int64(batches)*maxRef + int64(partitions)*maxSummary + TrailerLen)
}

// AppendTo appends the footer to dst, padded at the front to whole pages. The caller must write it so that it
// ends at the end of the file.
func (f Footer) AppendTo(dst []byte) []byte {
	ids := slices.Sorted(maps.Keys(f.Index))

	var refs, summary []byte
	summary = binary.AppendUvarint(summary, uint64(len(ids)))
	for _, id := range ids {
		e := f.Index[id]
		before := len(refs)
		refs = appendRefs(refs, e)
		for _, v := range []uint64{uint64(id), uint64(e.Base), uint64(e.Next - e.Base), uint64(e.Bytes),
			uint64(e.TruncatedTo + 1), uint64(len(e.Refs)), uint64(len(refs) - before)} {
			summary = binary.AppendUvarint(summary, v)
		}
	}
	for _, id := range ids {
		summary = binary.AppendUvarint(summary, uint64(f.Index[id].Times))
	}
	size := len(refs) + len(summary) + TrailerLen
	dst = append(dst, make([]byte, int(PageAlign(int64(size)))-size)...)
	dst = append(append(dst, refs...), summary...)
	f.refsLen = uint32(len(refs))
	f.refsCRC = checksum(refs)
	f.summaryLen = uint32(len(summary))
	f.summaryCRC = checksum(summary)
	return f.Trailer.appendTo(dst)
}

func appendRefs(dst []byte, e *PartitionIndex) []byte {
	offset := e.Base
	pos := uint32(0)
	age := int64(0)
	for _, r := range e.Refs {
		dst = binary.AppendUvarint(dst, uint64(r.Offset-offset))
		dst = binary.AppendUvarint(dst, uint64(r.Pos-pos))
		dst = binary.AppendUvarint(dst, uint64(r.Len))
		dst = binary.AppendUvarint(dst, uint64(r.Arrival.Age()-age))
		dst = binary.AppendUvarint(dst, uint64(r.Arrival.Lag()))
		offset = r.Offset
		pos = r.Pos
		age = r.Arrival.Age()
	}
	return dst
}

func (t Trailer) appendTo(dst []byte) []byte {
	start := len(dst)
	for _, v := range []uint32{trailerMagic, t.refsLen, t.summaryLen, t.refsCRC, t.summaryCRC, t.Used} {
		dst = binary.BigEndian.AppendUint32(dst, v)
	}
	for _, v := range []uint64{t.SegmentID, t.FirstSeq, t.LastSeq, uint64(t.AgeMillis)} {
		dst = binary.BigEndian.AppendUint64(dst, v)
	}
	dst = append(dst, t.Lane, 0, 0, 0)
	return binary.BigEndian.AppendUint32(dst, checksum(dst[start:]))
}

// ParseTrailer parses the trailer from the last bytes of a file. It returns [ErrNotWritten] if the segment is
// not sealed and [ErrChecksum] if the trailer is corrupt.
func ParseTrailer(tail []byte) (Trailer, error) {
	if len(tail) < TrailerLen {
		return Trailer{}, fmt.Errorf("segment trailer: %w", ErrNotWritten)
	}
	b := tail[len(tail)-TrailerLen:]
	if binary.BigEndian.Uint32(b) != trailerMagic {
		return Trailer{}, fmt.Errorf("segment trailer: %w", ErrNotWritten)
	}
	if checksum(b[:TrailerLen-4]) != binary.BigEndian.Uint32(b[TrailerLen-4:]) {
		return Trailer{}, fmt.Errorf("segment trailer: %w", ErrChecksum)
	}
	return Trailer{
		refsLen:    binary.BigEndian.Uint32(b[4:]),
		summaryLen: binary.BigEndian.Uint32(b[8:]),
		refsCRC:    binary.BigEndian.Uint32(b[12:]),
		summaryCRC: binary.BigEndian.Uint32(b[16:]),
		Used:       binary.BigEndian.Uint32(b[20:]),
		SegmentID:  binary.BigEndian.Uint64(b[24:]),
		FirstSeq:   binary.BigEndian.Uint64(b[32:]),
		LastSeq:    binary.BigEndian.Uint64(b[40:]),
		AgeMillis:  int64(binary.BigEndian.Uint64(b[48:])),
		Lane:       b[56],
	}, nil
}

// SummarySize returns the combined size of the summary and the trailer, in bytes.
func (t Trailer) SummarySize() int64 { return int64(t.summaryLen) + TrailerLen }

// Size returns the size of the footer without padding, in bytes.
func (t Trailer) Size() int64 { return int64(t.refsLen) + t.SummarySize() }

// ParseSummary parses the footer without its batch references. tail must hold at least the last SummarySize
// bytes of the file.
//
// It returns [ErrNotWritten] if the segment is not sealed and [ErrChecksum] if the trailer or the summary is
// corrupt. It also fails if tail is too short or a field has an impossible value.
func ParseSummary(tail []byte) (Footer, error) {
	f, _, err := parseSummary(tail)
	return f, err
}

// ParseFooter parses the whole footer. tail must hold at least the last Size bytes of the file. It returns
// the same errors as [ParseSummary], and [ErrChecksum] also if the batch references are corrupt.
func ParseFooter(tail []byte) (Footer, error) {
	f, order, err := parseSummary(tail)
	if err != nil {
		return f, err
	}
	if int64(len(tail)) < f.Size() {
		return f, fmt.Errorf("segment footer: read %d of %d bytes", len(tail), f.Size())
	}
	refs := tail[int64(len(tail))-f.Size():][:f.refsLen]
	if checksum(refs) != f.refsCRC {
		return f, fmt.Errorf("segment footer references: %w", ErrChecksum)
	}
	for _, s := range order {
		if uint64(len(refs)) < s.refsLen {
			return f, errFooterRefs
		}
		if err := parseRefs(f.Index[s.id], refs[:s.refsLen], s.count); err != nil {
			return f, err
		}
		refs = refs[s.refsLen:]
	}
	return f, nil
}

var (
	errFooterRefs    = errors.New("segment footer references: lengths do not add up")
	errFooterSummary = errors.New("segment footer summary: a field has an impossible value")
)

// partitionRefs describes the references of one partition.
type partitionRefs struct {
	id      uint32
	count   uint64
	refsLen uint64 // in bytes
}

func parseSummary(tail []byte) (Footer, []partitionRefs, error) {
	t, err := ParseTrailer(tail)
	if err != nil {
		return Footer{}, nil, err
	}
	f := Footer{Trailer: t, Index: Index{}}
	if int64(len(tail)) < t.SummarySize() {
		return f, nil, fmt.Errorf("segment footer: read %d of the summary's %d bytes", len(tail), t.SummarySize())
	}
	b := tail[int64(len(tail))-t.SummarySize():][:t.summaryLen]
	if checksum(b) != t.summaryCRC {
		return f, nil, fmt.Errorf("segment footer summary: %w", ErrChecksum)
	}
	d := uvarints{b: b}
	n := d.next()
	var order []partitionRefs
	for range n {
		id := d.next()
		base := d.next()
		length := d.next()
		size := d.next()
		truncated := d.next()
		o := partitionRefs{id: uint32(id), count: d.next(), refsLen: d.next()}
		if d.failed || id > 1<<32-1 || o.count > uint64(t.Used) {
			return f, nil, errFooterSummary
		}
		f.Index[o.id] = &PartitionIndex{Base: int64(base), Next: int64(base + length), Bytes: int64(size),
			TruncatedTo: int64(truncated) - 1}
		order = append(order, o)
	}
	for _, o := range order {
		f.Index[o.id].Times = Times(d.next())
	}
	if d.failed {
		return f, nil, errFooterSummary
	}
	if !slices.IsSortedFunc(order, func(a, b partitionRefs) int { return cmp.Compare(a.id, b.id) }) || len(order) != len(f.Index) {
		return f, nil, errFooterSummary
	}
	return f, order, nil
}

func parseRefs(e *PartitionIndex, b []byte, count uint64) error {
	d := uvarints{b: b}
	if count > uint64(len(b)) { // a reference takes at least five bytes
		return errFooterRefs
	}
	e.Refs = make([]BatchRef, 0, count)
	offset := e.Base
	pos := uint64(0)
	age := int64(0)
	for range count {
		offset += int64(d.next())
		pos += d.next()
		length := d.next()
		age += int64(d.next())
		arrival := NewArrival(age, Lag(d.next()))
		if d.failed || pos > 1<<32-1 || length > 1<<32-1 {
			return errFooterRefs
		}
		e.Refs = append(e.Refs, BatchRef{Offset: offset, Pos: uint32(pos), Len: uint32(length), Arrival: arrival})
	}
	return nil
}

// uvarints reads a sequence of unsigned varints.
type uvarints struct {
	b      []byte
	failed bool // a varint was invalid
}

func (u *uvarints) next() uint64 {
	v, n := binary.Uvarint(u.b)
	if n <= 0 {
		u.failed = true
		return 0
	}
	u.b = u.b[n:]
	return v
}
