package segment

import (
	"encoding/binary"
	"fmt"
	"hash/crc32"
)

// CommitHeaderLen and FrameHeaderLen are the on-disk sizes of the headers, in bytes.
const (
	CommitHeaderLen = 48
	FrameHeaderLen  = 16
)

const commitMagic = 0xC157_C0A1

// CommitHeader is the header at the start of a commit. Its on-disk layout is:
//
//	 0 magic      u32
//	 4 length     u32  header and frames, without the padding
//	 8 segment ID u64
//	16 sequence   u64  one higher than the previous commit, across segments
//	24 age        u64  total ms that the store has been open, across restarts
//	32 wall clock i64  ms since 1970; for information only
//	40 frames     u32
//	44 CRC-32C    u32  of bytes 0 to 43, seeded by the Identity
type CommitHeader struct {
	Length     uint32
	SegmentID  uint64
	Seq        uint64
	AgeMillis  int64
	WallMillis int64
	Frames     uint32
}

// FrameType is the kind of a frame's payload.
type FrameType uint8

const (
	FrameBatch    FrameType = 1 // a v2 Kafka record batch, stamped with its offset and epoch
	FrameTruncate FrameType = 2 // i64: new end offset of the partition's log; u64: its generation
	FrameState    FrameType = 3 // a state entry: u64 version, u16 key length, key, value
	FrameSnapshot FrameType = 4 // state entries and log end offsets; the first frame of every segment
	FrameReset    FrameType = 5 // i64: offset at which the emptied log continues; u64: number of resets; u64: its generation
	FrameDrop     FrameType = 6 // a range of removed state entries: u64 version, u16 length of the first key, first key, exclusive end key
)

// String returns the name that the inspector prints.
func (t FrameType) String() string {
	names := [...]string{1: "batch", 2: "truncate", 3: "state", 4: "snapshot", 5: "reset", 6: "drop"}
	if int(t) < len(names) && names[t] != "" {
		return names[t]
	}
	return fmt.Sprintf("type %d", uint8(t))
}

// Frame is one part of a commit. Its on-disk layout is:
//
//	 0 type      u8
//	 1 lag       u24
//	 4 partition u32  the partition's number in the store
//	 8 length    u32  of the payload
//	12 CRC-32C   u32  of bytes 0 to 11 and the payload, seeded by the Identity
//	16 payload
type Frame struct {
	Type      FrameType
	Lag       Lag // only for a FrameBatch
	Partition uint32
	Payload   []byte
	Pos       int64 // position of the frame header in the segment
}

// Identity identifies one use of a file as a segment. A file is reused for one segment after another, and
// each use has a different checksum seed. The seed also includes the store's random ID, so a device cannot
// forge a commit inside a payload for a scan to find after a power failure.
type Identity struct {
	id   uint64 // segment ID
	seed uint32 // checksum seed
}

// NewIdentity returns the identity of the segment with the given ID in the given store.
func NewIdentity(store StoreID, id uint64) Identity {
	var b [len(store) + 8]byte
	copy(b[:], store[:])
	binary.BigEndian.PutUint64(b[len(store):], id)
	return Identity{id, checksum(b[:])}
}

// Identity returns the identity of the segment that the header belongs to.
func (h Header) Identity() Identity { return NewIdentity(h.Store, h.ID) }

func (i Identity) crc(parts ...[]byte) uint32 {
	crc := i.seed
	for _, b := range parts {
		crc = crc32.Update(crc, castagnoli, b)
	}
	return crc
}

// Encoder builds one commit at a time, reusing its buffer.
type Encoder struct {
	buf      []byte
	start    int   // position of the commit in buf, after the segment header page if there is one
	pos      int64 // position of buf in the segment
	identity Identity
	frames   uint32
}

// Reset starts a commit that will be written at position pos of segment h.ID. If pos is 0, the buffer starts
// with the segment header and the commit follows on page 1, so that both go out in a single write.
func (e *Encoder) Reset(h Header, pos int64) {
	e.buf = e.buf[:0]
	if pos == 0 {
		e.buf = h.AppendTo(e.buf)
	}
	e.start = len(e.buf)
	e.pos = pos
	e.identity = h.Identity()
	e.frames = 0
	var zero [CommitHeaderLen]byte
	e.buf = append(e.buf, zero[:]...)
}

// Begin starts a frame. The caller appends the payload to the returned buffer and passes the result to End.
func (e *Encoder) Begin(t FrameType, partition uint32) []byte { return e.begin(t, partition, 0) }

// BeginBatch is like Begin for a FrameBatch with a lag.
func (e *Encoder) BeginBatch(partition uint32, lag Lag) []byte {
	return e.begin(FrameBatch, partition, lag)
}

func (e *Encoder) begin(t FrameType, partition uint32, lag Lag) []byte {
	e.buf = binary.BigEndian.AppendUint32(e.buf, uint32(t)<<lagBits|uint32(lag&maxLag))
	e.buf = binary.BigEndian.AppendUint32(e.buf, partition)
	return append(e.buf, 0, 0, 0, 0, 0, 0, 0, 0)
}

// End finishes the frame that Begin started. It returns the frame's position in the segment and its payload.
// The payload may be modified until the next call to Begin, which allows stamping a batch's base offset.
func (e *Encoder) End(buf []byte) (pos int64, payload []byte) {
	head := len(e.buf) - 8
	e.buf = buf
	e.frames++
	binary.BigEndian.PutUint32(buf[head+8:], uint32(len(buf)-head-FrameHeaderLen))
	return e.pos + int64(head), buf[head+FrameHeaderLen:]
}

// Len returns the size of the commit so far, including any segment header but not the padding.
func (e *Encoder) Len() int { return len(e.buf) }

// Cap returns the capacity of the encoder's buffer.
func (e *Encoder) Cap() int { return cap(e.buf) }

// Finish computes the checksums, completes the header, and pads the commit to whole
// pages. The result is valid until Reset.
func (e *Encoder) Finish(seq uint64, ageMillis, wallMillis int64) []byte {
	body := e.buf[e.start+CommitHeaderLen:]
	for len(body) > 0 {
		n := FrameHeaderLen + int(binary.BigEndian.Uint32(body[8:]))
		binary.BigEndian.PutUint32(body[12:], e.identity.crc(body[:12], body[FrameHeaderLen:n]))
		body = body[n:]
	}
	CommitHeader{
		Length:     uint32(len(e.buf) - e.start),
		SegmentID:  e.identity.id,
		Seq:        seq,
		AgeMillis:  ageMillis,
		WallMillis: wallMillis,
		Frames:     e.frames,
	}.put(e.buf[e.start:], e.identity)
	pad := int(PageAlign(int64(len(e.buf)))) - len(e.buf)
	e.buf = append(e.buf, zeroPage[:pad]...)
	return e.buf
}

var zeroPage [PageSize]byte

func (h CommitHeader) put(b []byte, u Identity) {
	binary.BigEndian.PutUint32(b[0:], commitMagic)
	binary.BigEndian.PutUint32(b[4:], h.Length)
	binary.BigEndian.PutUint64(b[8:], h.SegmentID)
	binary.BigEndian.PutUint64(b[16:], h.Seq)
	binary.BigEndian.PutUint64(b[24:], uint64(h.AgeMillis))
	binary.BigEndian.PutUint64(b[32:], uint64(h.WallMillis))
	binary.BigEndian.PutUint32(b[40:], h.Frames)
	binary.BigEndian.PutUint32(b[44:], u.crc(b[:44]))
}

// ParseCommitHeader parses a commit header. It returns [ErrNotWritten] if no commit from this use of the file
// starts at b, and [ErrChecksum] if the header is corrupt. It also fails if the length is impossible.
func ParseCommitHeader(b []byte, u Identity) (CommitHeader, error) {
	if len(b) < CommitHeaderLen || binary.BigEndian.Uint32(b) != commitMagic ||
		binary.BigEndian.Uint64(b[8:]) != u.id {
		return CommitHeader{}, fmt.Errorf("commit header: %w", ErrNotWritten)
	}
	if u.crc(b[:44]) != binary.BigEndian.Uint32(b[44:]) {
		return CommitHeader{}, fmt.Errorf("commit header: %w", ErrChecksum)
	}
	h := CommitHeader{
		Length:     binary.BigEndian.Uint32(b[4:]),
		SegmentID:  u.id,
		Seq:        binary.BigEndian.Uint64(b[16:]),
		AgeMillis:  int64(binary.BigEndian.Uint64(b[24:])),
		WallMillis: int64(binary.BigEndian.Uint64(b[32:])),
		Frames:     binary.BigEndian.Uint32(b[40:]),
	}
	if h.Length < CommitHeaderLen {
		return CommitHeader{}, fmt.Errorf("commit header: length is %d, want at least %d", h.Length, CommitHeaderLen)
	}
	return h, nil
}

// ParseFrame parses the first frame in b and returns the rest of b. pos is the frame's position in the
// segment. The payload aliases b. ParseFrame returns [ErrChecksum] if the frame is corrupt, and also fails if
// b is too short to hold it.
func ParseFrame(b []byte, u Identity, pos int64) (f Frame, rest []byte, err error) {
	if len(b) < FrameHeaderLen {
		return f, nil, fmt.Errorf("frame at %d: %d bytes left, a frame header has %d", pos, len(b), FrameHeaderLen)
	}
	n := int64(binary.BigEndian.Uint32(b[8:]))
	if n > int64(len(b)-FrameHeaderLen) {
		return f, nil, fmt.Errorf("frame at %d: length is %d, %d bytes left", pos, n, len(b)-FrameHeaderLen)
	}
	payload := b[FrameHeaderLen : FrameHeaderLen+n]
	if u.crc(b[:12], payload) != binary.BigEndian.Uint32(b[12:]) {
		return f, nil, fmt.Errorf("frame at %d: %w", pos, ErrChecksum)
	}
	f = Frame{Type: FrameType(b[0]), Partition: binary.BigEndian.Uint32(b[4:]), Payload: payload, Pos: pos}
	f.Lag = Lag(binary.BigEndian.Uint32(b) & maxLag)
	return f, b[FrameHeaderLen+n:], nil
}

// frameLen returns the length of the first frame in b according to its header, which may be corrupt.
func frameLen(b []byte) int64 {
	if len(b) < FrameHeaderLen {
		return int64(len(b))
	}
	return FrameHeaderLen + int64(binary.BigEndian.Uint32(b[8:]))
}
