package segment

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// Commit is a commit that was read back, with its undamaged frames.
type Commit struct {
	CommitHeader
	Pos    int64 // position of the commit header in the segment
	Frames []Frame
}

// Next returns the position after the commit and its padding.
func (c Commit) Next() int64 { return PageAlign(c.Pos + int64(c.Length)) }

// Damage is a range of unreadable commits that is followed by a readable one, which means that the disk has
// lost acknowledged records.
type Damage struct {
	SegmentID uint64
	From, To  int64 // positions in the segment
	FirstSeq  uint64
	LastSeq   uint64
	Cause     error
}

func (d *Damage) Error() string {
	return fmt.Sprintf("segment %d, bytes %d to %d (commits %d to %d): %v",
		d.SegmentID, d.From, d.To-1, d.FirstSeq, d.LastSeq, d.Cause)
}

func (d *Damage) Unwrap() error { return d.Cause }

// Scan reads the commits of the segment with header h from r and calls fn for each one in order. The frames
// are valid only during the call. Scan stops at the first incomplete commit, before the commit with sequence
// number seqEnd (0 means no limit), or when fn fails. It returns the position at which it stopped.
//
// An incomplete commit at the end of the journal is normal after a power failure, and was never acknowledged.
// However, a commit is written only after the previous one has been synced, so if the segment has a later
// commit, the incomplete ones before it were acknowledged. In that case Scan calls damaged with their range,
// calls fn with the undamaged frames of the first of them, and continues with the later commit.
//
// Scan returns only errors from r and from fn. Corruption is reported through damaged.
func Scan(r io.ReaderAt, h Header, seqEnd uint64, fn func(Commit) error, damaged func(*Damage)) (end int64, err error) {
	s := scanner{r: r, identity: h.Identity(), limit: int64(h.SizeBytes)}
	pos := int64(PageSize)
	seq := h.FirstSeq
	for seqEnd == 0 || seq < seqEnd {
		c, err := s.read(pos, seq)
		if errors.Is(err, ErrChecksum) { // the bytes may have been damaged on their way from the disk
			s.ahead = nil
			c, err = s.read(pos, seq)
		}
		if err == nil {
			if err := fn(c); err != nil {
				return pos, err
			}
			pos = c.Next()
			seq++
			continue
		}
		if _, isIO := errors.AsType[ioError](err); isIO {
			return pos, err
		}
		at, next, ioErr := s.findAfter(pos+PageSize, seq)
		if ioErr != nil {
			return pos, ioErr
		}
		if at == 0 || (seqEnd != 0 && next >= seqEnd) {
			return pos, nil
		}
		damaged(&Damage{SegmentID: h.ID, From: pos, To: at, FirstSeq: seq, LastSeq: next - 1, Cause: err})
		if c, _ = s.read(pos, seq); len(c.Frames) > 0 {
			if err := fn(c); err != nil {
				return pos, err
			}
		}
		pos = at
		seq = next
	}
	return pos, nil
}

// ioError is a read error. Unlike a parse error, it does not mean that the journal ends there.
type ioError struct{ error }

func (e ioError) Unwrap() error { return e.error }

type scanner struct {
	r        io.ReaderAt
	identity Identity
	limit    int64
	buf      []byte
	// ahead holds the bytes that have been read ahead, starting at position aheadPos, so that a scan does not
	// need a read for every commit.
	ahead    []byte
	aheadPos int64
}

// readAheadBytes is the size of each read during a scan, in bytes.
const readAheadBytes = 256 << 10

// bytes returns the n bytes at pos, which are valid until the next call. It does not reread bytes that are
// already buffered.
func (s *scanner) bytes(pos, n int64) ([]byte, error) {
	if pos+n > s.limit {
		return nil, fmt.Errorf("commit at %d extends past the end of the segment", pos)
	}
	off := pos - s.aheadPos
	if off < 0 || off > int64(len(s.ahead)) {
		off = int64(len(s.ahead)) // none of the buffered bytes are needed
	}
	rest := s.ahead[off:]
	if n <= int64(len(rest)) {
		return rest[:n], nil
	}
	want := min(max(n, readAheadBytes), s.limit-pos)
	if int64(cap(s.buf)) < want {
		s.buf = make([]byte, want)
	}
	buffered := int64(copy(s.buf[:want], rest))
	s.ahead = nil
	got, err := s.r.ReadAt(s.buf[buffered:want], pos+buffered)
	have := buffered + int64(got)
	if err != nil && !(errors.Is(err, io.EOF) && have >= n) {
		return nil, ioError{fmt.Errorf("read %d bytes at %d: %w", want-buffered, pos+buffered, err)}
	}
	s.ahead = s.buf[:have]
	s.aheadPos = pos
	return s.ahead[:n], nil
}

// read returns the commit at pos, which must have the given sequence number. If a frame is damaged, it
// returns an error along with the undamaged frames.
func (s *scanner) read(pos int64, seq uint64) (Commit, error) {
	b, err := s.bytes(pos, CommitHeaderLen)
	if err != nil {
		return Commit{}, err
	}
	h, err := ParseCommitHeader(b, s.identity)
	if err != nil {
		return Commit{}, err
	}
	if h.Seq != seq {
		return Commit{}, fmt.Errorf("commit at %d has sequence number %d, expected %d", pos, h.Seq, seq)
	}
	if b, err = s.bytes(pos, int64(h.Length)); err != nil {
		return Commit{}, err
	}
	c := Commit{CommitHeader: h, Pos: pos}
	for at := int64(CommitHeaderLen); at < int64(len(b)); {
		f, rest, frameErr := ParseFrame(b[at:], s.identity, pos+at)
		if frameErr != nil {
			if err == nil {
				err = frameErr
			}
			at += frameLen(b[at:])
			continue
		}
		c.Frames = append(c.Frames, f)
		at = int64(len(b) - len(rest))
	}
	if err == nil && uint32(len(c.Frames)) != h.Frames {
		err = fmt.Errorf("commit at %d has %d frames, its header says %d", pos, len(c.Frames), h.Frames)
	}
	return c, err
}

// findAfter searches for a commit at or after pos with a sequence number above seq. It returns the commit's
// position and sequence number, or a position of 0 if there is none.
func (s *scanner) findAfter(pos int64, seq uint64) (at int64, next uint64, err error) {
	for ; pos+CommitHeaderLen <= s.limit; pos += PageSize {
		b, err := s.bytes(pos, CommitHeaderLen)
		if err != nil {
			return 0, 0, err
		}
		if h, err := ParseCommitHeader(b, s.identity); err == nil && h.Seq > seq {
			return pos, h.Seq, nil
		}
	}
	return 0, 0, nil
}

// FindHeader reconstructs a segment's header from the first readable commit, for when the disk has lost the
// header page. The lane cannot be recovered. size is the size of the file.
func FindHeader(r io.ReaderAt, store StoreID, size int64) (h Header, ok bool) {
	b := make([]byte, CommitHeaderLen)
	for pos := int64(PageSize); pos+CommitHeaderLen <= size; pos += PageSize {
		if _, err := r.ReadAt(b, pos); err != nil {
			continue // a later page may be readable
		}
		h = Header{Store: store, ID: binary.BigEndian.Uint64(b[8:]), SizeBytes: uint32(size)}
		c, err := ParseCommitHeader(b, h.Identity())
		if err != nil {
			continue
		}
		h.FirstSeq = c.Seq
		if pos > PageSize {
			h.FirstSeq-- // may really be lower, because the earlier commits are lost
		}
		return h, true
	}
	return Header{}, false
}
