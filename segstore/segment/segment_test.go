package segment

import (
	"bytes"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"
)

const testSize = 16 * PageSize

func testHeader(id, firstSeq uint64) Header {
	return Header{Store: StoreID{1, 2, 3}, ID: id, FirstSeq: firstSeq, SizeBytes: testSize, Lane: 1}
}

// build writes one commit per size to image, each with a batch of that size and a state entry. It returns
// their positions.
func build(h Header, image []byte, sizes ...int) (positions []int64) {
	var e Encoder
	pos, seq := int64(0), h.FirstSeq
	for i, n := range sizes {
		e.Reset(h, pos)
		payload := bytes.Repeat([]byte{byte('a' + i)}, n)
		e.End(append(e.Begin(FrameBatch, uint32(i)), payload...))
		e.End(append(e.Begin(FrameState, 0), "state"...))
		b := e.Finish(seq, int64(seq), 0)
		copy(image[pos:], b)
		positions = append(positions, max(pos, PageSize))
		pos += int64(len(b))
		seq++
	}
	return positions
}

// seqRange is a range of commits, by sequence number.
type seqRange struct{ first, last uint64 }

func scan(t *testing.T, image []byte, h Header, seqEnd uint64) (seqs []uint64, damage []seqRange, end int64) {
	t.Helper()
	end, err := Scan(bytes.NewReader(image), h, seqEnd, func(c Commit) error {
		seqs = append(seqs, c.Seq)
		return nil
	}, func(d *Damage) { damage = append(damage, seqRange{first: d.FirstSeq, last: d.LastSeq}) })
	if err != nil {
		t.Fatal(err)
	}
	return seqs, damage, end
}

// Commits can be missing or damaged after a power failure or on a worn SD card.
func TestScanDamaged(t *testing.T) {
	h := testHeader(7, 100)
	sizes := []int{10, 5000, 20, 9000, 30}
	for _, c := range []struct {
		name   string
		damage func(image []byte, at []int64)
		seqEnd uint64
		want   []uint64
		lost   []seqRange
	}{
		{name: "undamaged", want: []uint64{100, 101, 102, 103, 104}},
		{name: "last commit missing", damage: func(m []byte, at []int64) { clear(m[at[4]:]) }, want: []uint64{100, 101, 102, 103}},
		{name: "last commit incomplete", damage: func(m []byte, at []int64) { clear(m[at[4]+64:]) }, want: []uint64{100, 101, 102, 103}},
		{name: "last commit missing, the one before incomplete", damage: func(m []byte, at []int64) { clear(m[at[4]:]); clear(m[at[3]+4096 : at[3]+8192]) },
			want: []uint64{100, 101, 102}},
		{name: "bit flipped in the header of the last commit", damage: func(m []byte, at []int64) { m[at[4]+20] ^= 1 }, want: []uint64{100, 101, 102, 103}},
		{name: "bit flipped in a frame header of the last commit", damage: func(m []byte, at []int64) { m[at[4]+CommitHeaderLen+9] ^= 0x80 }, want: []uint64{100, 101, 102, 103}},
		{name: "first commit missing", damage: func(m []byte, at []int64) { clear(m[at[0]:]) }},
		{name: "bit flipped in the middle", damage: func(m []byte, at []int64) { m[at[1]+4000] ^= 4 },
			want: []uint64{100, 101, 102, 103, 104}, lost: []seqRange{{first: 101, last: 101}}},
		{name: "two commits missing in the middle", damage: func(m []byte, at []int64) { clear(m[at[1]:at[3]]) },
			want: []uint64{100, 103, 104}, lost: []seqRange{{first: 101, last: 102}}},
		{name: "payloads of the last two commits damaged", damage: func(m []byte, at []int64) { m[at[3]+5000] ^= 4; m[at[4]+64] ^= 4 },
			want: []uint64{100, 101, 102, 103}, lost: []seqRange{{first: 103, last: 103}}},
		{name: "limited by seqEnd", seqEnd: 103, want: []uint64{100, 101, 102}},
		{name: "a gap up to seqEnd", seqEnd: 103, damage: func(m []byte, at []int64) { clear(m[at[2] : at[2]+4096]) },
			want: []uint64{100, 101}},
	} {
		t.Run(c.name, func(t *testing.T) {
			image := make([]byte, testSize)
			at := build(h, image, sizes...)
			if c.damage != nil {
				c.damage(image, at)
			}
			seqs, lost, _ := scan(t, image, h, c.seqEnd)
			if !reflect.DeepEqual(seqs, c.want) || !reflect.DeepEqual(lost, c.lost) {
				t.Errorf("commits %v, lost %+v; want %v, %+v", seqs, lost, c.want, c.lost)
			}
		})
	}
}

// If a bit is flipped in a frame, the other frames of the commit are still read.
func TestDamagedFrame(t *testing.T) {
	h, image := testHeader(7, 100), make([]byte, testSize)
	var e Encoder
	e.Reset(h, 0)
	var at []int64
	for i := range 3 {
		pos, _ := e.End(append(e.Begin(FrameBatch, uint32(i)), make([]byte, 100)...))
		at = append(at, pos)
	}
	n := copy(image, e.Finish(100, 0, 0))
	e.Reset(h, int64(n))
	e.End(e.Begin(FrameBatch, 9))
	copy(image[n:], e.Finish(101, 0, 0))
	image[at[1]+50] ^= 1
	var found []uint32
	_, err := Scan(bytes.NewReader(image), h, 0, func(c Commit) error {
		for _, f := range c.Frames {
			found = append(found, f.Partition)
		}
		return nil
	}, func(*Damage) {})
	if want := []uint32{0, 2, 9}; err != nil || !slices.Equal(found, want) {
		t.Errorf("frames of %v, want %v (%v)", found, want, err)
	}
}

// The header page is lost, possibly along with the first commits.
func TestFindHeader(t *testing.T) {
	h, image := testHeader(7, 100), make([]byte, testSize)
	at := build(h, image, 10, 10, 10)
	for lost, first := range []uint64{100, 100, 101} {
		clear(image[:at[lost]])
		want := h
		want.FirstSeq, want.Lane = first, 0
		if got, ok := FindHeader(bytes.NewReader(image), h.Store, testSize); !ok || got != want {
			t.Errorf("without the first %d commits: got %+v, %v; want %+v", lost, got, ok, want)
		}
	}
	clear(image)
	if _, ok := FindHeader(bytes.NewReader(image), h.Store, testSize); ok {
		t.Error("found a header in a file of zeros")
	}
}

// When a file is reused for another segment, the earlier segment's commits are ignored, even if they are at
// the right position and have the expected sequence number.
func TestReusedFile(t *testing.T) {
	image := make([]byte, testSize)
	old := testHeader(3, 100)
	build(old, image, 10, 10, 10, 10)
	h := testHeader(9, 100)
	build(h, image, 20)
	if seqs, damage, end := scan(t, image, h, 0); len(seqs) != 1 || damage != nil || end != 2*PageSize {
		t.Errorf("commits %v, damage %v, end %d; want one commit, none, %d", seqs, damage, end, 2*PageSize)
	}
	_, _, err := ParseFrame(image[2*PageSize+CommitHeaderLen:3*PageSize], h.Identity(), 2*PageSize+CommitHeaderLen)
	if err == nil {
		t.Error("a frame of the earlier segment was accepted")
	}
}

// A device puts a forged commit with the right segment ID into its payload, at a page boundary, and the power
// fails while the payload is being written. Scan must not find the forged commit.
func TestForgedCommit(t *testing.T) {
	h := testHeader(7, 100)
	forger := h
	forger.Store = StoreID{} // the device cannot know the real ID
	forged := make([]byte, testSize)
	build(forger, forged, 10, 10, 10)
	image := make([]byte, testSize)
	at := build(h, image, 10, 3*PageSize)
	copy(image[at[1]+PageSize:], forged[3*PageSize:4*PageSize]) // the third forged commit, with sequence number 102
	if seqs, damage, _ := scan(t, image, h, 0); len(seqs) != 1 || damage != nil {
		t.Errorf("commits %v, damage %v; want the first commit only", seqs, damage)
	}
	// With the forged store ID the commit is found, which proves that the forgery is otherwise valid.
	if seqs, _, _ := scan(t, image, forger, 0); len(seqs) != 1 || seqs[0] != 102 {
		t.Errorf("with the forged store ID: commits %v, want 102", seqs)
	}
}

func TestHeaderRoundTrip(t *testing.T) {
	h := testHeader(5, 6)
	page := h.AppendTo(nil)
	if len(page) != PageSize {
		t.Fatalf("header has %d bytes, want one page", len(page))
	}
	got, err := ParseHeader(page)
	if err != nil || got != h {
		t.Errorf("got %+v, %v; want %+v", got, err, h)
	}
	for i := range headerLen {
		page[i] ^= 1
		if _, err := ParseHeader(page); err == nil {
			t.Errorf("the header is accepted with a flipped bit in byte %d", i)
		}
		page[i] ^= 1
	}
}

func randomIndex(rng *rand.Rand, partitions, batches int) Index {
	x := Index{}
	for p := range partitions {
		ref := uint32(p * 3)
		offset, pos := rng.Int64N(1<<40), int64(PageSize)
		for range rng.IntN(batches + 1) {
			n := rng.Int64N(500) + 1
			size := rng.IntN(5000) + 77
			x.Append(ref, offset, offset+n, Times(rng.Uint32()), NewArrival(pos<<8, Lag(rng.Uint32())), pos, size)
			offset += n
			pos += int64(size) + rng.Int64N(9000)
		}
		if rng.IntN(5) == 0 {
			x.Truncate(ref, max(offset-rng.Int64N(1000), 0))
		}
	}
	return x
}

func TestFooterRoundTrip(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 0))
		f := Footer{Trailer: Trailer{SegmentID: rng.Uint64(), FirstSeq: 4, LastSeq: 90, AgeMillis: 1234, Used: 1 << 20, Lane: 2},
			Index: randomIndex(rng, rng.IntN(300), rng.IntN(50))}
		b := f.AppendTo(nil)
		partitions, batches := f.Index.Counts()
		if int64(len(b)) > MaxFooter(partitions, batches) {
			t.Fatalf("seed %d: footer has %d bytes, want at most FooterMax, %d", seed, len(b), MaxFooter(partitions, batches))
		}
		got, err := ParseFooter(b)
		if err != nil {
			t.Fatalf("seed %d: %v", seed, err)
		}
		sum, err := ParseSummary(b[int64(len(b))-got.SummarySize():])
		if err != nil {
			t.Fatalf("seed %d: summary: %v", seed, err)
		}
		for ref, e := range f.Index {
			g, s := got.Index[ref], sum.Index[ref]
			if diff := cmp.Diff(e, g, cmp.Comparer(slices.Equal[[]BatchRef])); diff != "" {
				t.Fatalf("seed %d, partition %d: index (-want +got):\n%s", seed, ref, diff)
			}
			wantSummary := &PartitionIndex{Base: e.Base, Next: e.Next, Times: e.Times}
			if diff := cmp.Diff(wantSummary, s, cmpopts.IgnoreFields(PartitionIndex{}, "Bytes", "TruncatedTo")); diff != "" {
				t.Fatalf("seed %d, partition %d: summary (-want +got):\n%s", seed, ref, diff)
			}
		}
	}
}

func TestTimes(t *testing.T) {
	const ms = 1_700_000_000_123
	early, late := LatestTime(ms), LatestTime(ms+2000)
	if early >= late || LatestTime(-1) != 0 || LatestTime(1<<62) < late {
		t.Errorf("times are out of order: %d, %d, %d, %d", LatestTime(-1), early, late, LatestTime(1<<62))
	}
	if got := early.Add(late); got != late {
		t.Errorf("the latest of two times is %d, want %d", got, late)
	}
	if got := late.Add(early | TimesUnknown); got != late|TimesUnknown {
		t.Errorf("with unknown times: got %d, want %d", got, late|TimesUnknown)
	}
}

func TestIndexFind(t *testing.T) {
	x := Index{}
	for _, b := range []struct{ base, next int64 }{{10, 15}, {15, 16}, {16, 30}} {
		x.Append(1, b.base, b.next, 0, 0, b.base*100, 80)
	}
	for offset, want := range map[int64]int{5: 0, 10: 0, 14: 0, 15: 1, 16: 2, 29: 2, 99: 2} {
		if got := x[1].Find(offset); got != want {
			t.Errorf("offset %d: batch %d, want %d", offset, got, want)
		}
	}
	x.Truncate(1, 16)
	x.Append(1, 16, 20, 0, 0, 9000, 80)
	wantIndex := &PartitionIndex{Base: 10, Next: 20, Bytes: 240, TruncatedTo: 16}
	if diff := cmp.Diff(wantIndex, x[1], cmpopts.IgnoreFields(PartitionIndex{}, "Refs", "Times")); diff != "" {
		t.Errorf("after truncating at 16 and appending (-want +got):\n%s", diff)
	}
	if pos := x[1].Refs[2].Pos; pos != 9000 {
		t.Errorf("the last batch is at %d, want 9000", pos)
	}
	x.Truncate(1, 4) // below all batches
	x.Append(1, 4, 5, 0, 0, 10000, 80)
	if e := x[1]; e.Base != 4 || e.Next != 5 || len(e.Refs) != 1 {
		t.Errorf("after truncating below all batches and appending: got %+v, want one batch with offset 4", e)
	}
}

func FuzzScan(f *testing.F) {
	image := make([]byte, testSize)
	h := testHeader(7, 100)
	build(h, image, 10, 5000, 20)
	f.Add(image, uint64(7), uint64(100))
	f.Fuzz(func(t *testing.T, image []byte, id, first uint64) {
		h := Header{ID: id, FirstSeq: first, SizeBytes: uint32(len(image))}
		last := first
		Scan(bytes.NewReader(image), h, 0, func(c Commit) error {
			if c.Seq < last || c.Next() > PageAlign(int64(len(image))) {
				t.Fatalf("commit %d ends at %d, in a file of %d bytes", c.Seq, c.Next(), len(image))
			}
			last = c.Seq + 1
			return nil
		}, func(*Damage) {})
	})
}

func FuzzFooter(f *testing.F) {
	rng := rand.New(rand.NewPCG(1, 1))
	f.Add(Footer{Trailer: Trailer{SegmentID: 1, Used: 1 << 20}, Index: randomIndex(rng, 3, 4)}.AppendTo(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		// Random input hardly ever has a valid checksum, so also parse the parts without checking it.
		ParseFooter(b)
		parseRefs(&PartitionIndex{}, b, uint64(len(b))/3)
		if len(b) > TrailerLen {
			tr := Trailer{summaryLen: uint32(len(b) - TrailerLen), Used: 1 << 30}
			tr.summaryCRC = checksum(b[:len(b)-TrailerLen])
			ParseFooter(tr.appendTo(b[: len(b)-TrailerLen : len(b)-TrailerLen]))
		}
	})
}

func FuzzFrame(f *testing.F) {
	image := make([]byte, testSize)
	build(testHeader(7, 100), image, 10)
	f.Add(image[PageSize+CommitHeaderLen:2*PageSize], uint64(7))
	f.Fuzz(func(t *testing.T, b []byte, id uint64) {
		ParseCommitHeader(b, Identity{id: id})
		ParseHeader(b)
		if fr, rest, err := ParseFrame(b, Identity{id: id}, 0); err == nil && FrameHeaderLen+len(fr.Payload)+len(rest) != len(b) {
			t.Fatalf("payload of %d bytes, rest of %d; with the header, want the %d bytes of the input", len(fr.Payload), len(rest), len(b))
		}
	})
}

// countingReader counts the bytes that are read.
type countingReader struct {
	*bytes.Reader
	n int64
}

func (r *countingReader) ReadAt(b []byte, off int64) (int, error) {
	r.n += int64(len(b))
	return r.Reader.ReadAt(b, off)
}

// Scan reads each byte only once, because SD cards are slow.
func TestScanReadsEveryByteOnce(t *testing.T) {
	const size = 8 * readAheadBytes
	h := Header{ID: 1, FirstSeq: 1, SizeBytes: size}
	image := make([]byte, size)
	var sizes []int
	for i := range 30 {
		sizes = append(sizes, 1000+i*i*50) // some commits span two reads
	}
	build(h, image, sizes...)
	r := &countingReader{Reader: bytes.NewReader(image)}
	commits := 0
	if _, err := Scan(r, h, 0, func(Commit) error { commits++; return nil }, func(d *Damage) { t.Error(d) }); err != nil {
		t.Fatal(err)
	}
	if commits != len(sizes) || r.n > size {
		t.Errorf("got %d commits, want %d; %d bytes read, want at most %d", commits, len(sizes), r.n, size)
	}
}

// glitchingReader returns one wrong byte, once.
type glitchingReader struct {
	*bytes.Reader
	at int64
}

func (r *glitchingReader) ReadAt(b []byte, off int64) (int, error) {
	n, err := r.Reader.ReadAt(b, off)
	if off <= r.at && r.at < off+int64(n) {
		b[r.at-off] ^= 1
		r.at = -1
	}
	return n, err
}

// One wrong read must not make a commit count as damaged, or the last one as torn.
func TestScanRereadsAfterWrongChecksum(t *testing.T) {
	h, image := testHeader(7, 100), make([]byte, testSize)
	for _, pos := range build(h, image, 500, 500, 500) {
		for _, at := range []int64{pos + 20, pos + 200} { // in the header and in the payload
			commits := 0
			r := &glitchingReader{bytes.NewReader(image), at}
			_, err := Scan(r, h, 0, func(Commit) error { commits++; return nil }, func(d *Damage) { t.Error(d) })
			if commits != 3 || err != nil {
				t.Errorf("wrong byte at %d: got %d commits, %v; want 3", at, commits, err)
			}
		}
	}
}
