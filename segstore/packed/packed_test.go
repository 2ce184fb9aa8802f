package packed

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"math/rand/v2"
	"os"
	"slices"
	"syscall"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/segment"
)

// memFile is an in-memory file.
type memFile []byte

func (f *memFile) WriteAt(b []byte, pos int64) (int, error) {
	*f = append(*f, make([]byte, max(0, int(pos)+len(b)-len(*f)))...)
	return copy((*f)[pos:], b), nil
}

var (
	testIdentity = Identity{Store: segment.StoreID{1, 2, 3, 15: 16}, Partition: 7, Lane: 1, Generation: 2, CreatedAge: 9000}
	testLimits   = Limits{FileBytes: 1 << 20, BlockBytes: 1000, BlockAge: math.MaxInt64}
	codec        Codec
)

// makeBatch returns a batch with one record.
func makeBatch(t testing.TB, offset int64, value []byte) []byte {
	t.Helper()
	b := batch.NewBuilder(metadata.CodecNone)
	_, err := b.Append(&batch.Record{Timestamp: 1798459200000 + 1000*offset, Value: value})
	await.NoError(t, err)
	one, err := b.AppendTo(nil, batch.NoProducer)
	await.NoError(t, err)
	batch.Stamp(one, offset, 3)
	return one
}

func readings(t testing.TB, n int64) (all [][]byte) {
	for i := range n {
		all = append(all, makeBatch(t, 100+i, fmt.Appendf(nil, `{"temperature":%d}`, i*i%97)))
	}
	return all
}

func write(t testing.TB, limits Limits, batches [][]byte) (memFile, Header) {
	t.Helper()
	var file memFile
	w := NewWriter(&file, &codec, testIdentity, limits)
	for i, one := range batches {
		await.NoError(t, w.Add(one, int64(10*i), segment.NewArrival(int64(10*i), 0)))
	}
	h, err := w.Finish()
	await.NoError(t, err)
	return file, h
}

// salvage reads a file the way a store does. It returns the readable batches, keyed by offset.
func salvage(file []byte) (map[int64][]byte, error) {
	r := bytes.NewReader(file)
	h, err := ReadHeader(r, int64(len(file)))
	if err != nil {
		return nil, err
	}
	index, err := h.ReadIndex(r)
	if err != nil {
		if index, err = h.FindBlocks(r); err != nil {
			return nil, err
		}
	}
	found := map[int64][]byte{}
	for _, b := range index {
		raw, err := h.ReadBlock(r, &codec, b)
		if err != nil && !errors.Is(err, ErrDamaged) {
			return nil, err
		}
		for len(raw) > 0 {
			one, encoded, rest, err := batch.Cut(raw)
			if err != nil {
				return nil, err
			}
			found[one.BaseOffset], raw = encoded, rest
		}
	}
	return found, nil
}

func TestRoundTrip(t *testing.T) {
	batches := append(readings(t, 100), makeBatch(t, 200, bytes.Repeat([]byte("larger than a block"), 20_000)))
	file, written := write(t, testLimits, batches)
	h, err := ReadHeader(bytes.NewReader(file), int64(len(file)))
	await.NoError(t, err)
	want := Header{Identity: testIdentity, First: 100, Next: 201, RawBytes: int64(len(bytes.Join(batches, nil))), OldestAge: 100, NewestAge: 1000,
		Times: segment.LatestTime(1798459400000), LastEpoch: 3, IndexPos: h.IndexPos, Blocks: 11, IndexCRC: h.IndexCRC}
	if h != want || written != want || h.Size() != int64(len(file)) {
		t.Errorf("read the header %+v, wrote %+v, with %d bytes; want %+v and %d bytes", h, written, h.Size(), want, len(file))
	}
	found, err := salvage(file)
	await.NoError(t, err)
	for i, one := range batches {
		if !bytes.Equal(found[int64(100+i)], one) {
			t.Fatalf("batch %d differs from the one that was added", 100+i)
		}
	}
}

func TestWriterRejectsGapsAndPartialBatches(t *testing.T) {
	batches := readings(t, 3)
	for name, next := range map[string][]byte{"a gap": batches[2], "a duplicate": batches[0], "a partial batch": batches[1][:70], "two batches": slices.Concat(batches[1:]...)} {
		w := NewWriter(&memFile{}, &codec, testIdentity, testLimits)
		await.NoError(t, w.Add(batches[0], 0, 0))
		if err := w.Add(next, 0, 0); err == nil {
			t.Errorf("%s was accepted", name)
		}
	}
	if _, err := NewWriter(&memFile{}, &codec, testIdentity, testLimits).Finish(); err == nil {
		t.Error("an empty file was accepted")
	}
}

// A file stays within its size limit even if nothing compresses, records of very different ages do not
// share a block, and each batch keeps its arrival.
func TestLimits(t *testing.T) {
	var file memFile
	w := NewWriter(&file, &codec, testIdentity, Limits{FileBytes: 20_000, BlockBytes: 4000, BlockAge: 25})
	rng, value := rand.NewChaCha8([32]byte{}), make([]byte, 300)
	arrival := func(i int64) segment.Arrival { return segment.NewArrival(i/2<<33, segment.Lag(1000-i/2)) }
	var err error
	for i := int64(0); err == nil; i++ {
		_, _ = rng.Read(value) // never fails
		err = w.Add(makeBatch(t, i, value), 10*i, arrival(i))
	}
	h, firstErr := w.Finish()
	if !errors.Is(err, ErrFileFull) {
		t.Fatalf("got %v, want ErrFileFull", err)
	}
	await.NoError(t, firstErr)
	if len(file) > 20_000 || len(file) < 18_000 {
		t.Fatalf("the file has %d bytes, want nearly 20,000", len(file))
	}
	if want := (h.Next + 2) / 3; int64(h.Blocks) != want {
		t.Errorf("%d batches in %d blocks, want %d", h.Next, h.Blocks, want)
	}
	index, err := h.ReadIndex(bytes.NewReader(file))
	await.NoError(t, err)
	at := int64(0)
	for _, b := range index {
		spans, err := h.ReadSpans(bytes.NewReader(file), b)
		await.NoError(t, err)
		for _, span := range spans {
			if want := (Span{min(at/2*2+2, b.Next), arrival(at)}); span != want {
				t.Fatalf("offset %d: got the span %v, want %v", at, span, want)
			}
			at = span.Next
		}
	}
	if at != h.Next {
		t.Errorf("the spans end at %d, want %d", at, h.Next)
	}
}

// A corrupt byte loses at most the block that contains it, and never causes a read to return different bytes
// than were written.
func TestEveryDamagedByte(t *testing.T) {
	batches := readings(t, 50)
	file, h := write(t, testLimits, batches)
	index, err := h.ReadIndex(bytes.NewReader(file))
	await.NoError(t, err)
	for _, withoutIndex := range []bool{false, true} {
		for pos := range int64(len(file)) {
			damaged := slices.Clone(file)
			damaged[pos] ^= 0x10
			if withoutIndex {
				damaged[h.IndexPos+1] ^= 1
			}
			found, err := salvage(damaged)
			await.NoError(t, err)
			for i, one := range batches {
				offset := int64(100 + i)
				b := index[slices.IndexFunc(index, func(b Block) bool { return b.Next > offset })]
				isHit := int64(b.Pos) <= pos && pos < b.end()
				if got, ok := found[offset]; (ok && !bytes.Equal(got, one)) || (!ok && !isHit) {
					t.Fatalf("byte %d damaged, index damaged %t: batch %d is lost or changed, its block is at %d to %d", pos, withoutIndex, offset, b.Pos, b.end())
				}
			}
		}
	}
}

func TestTruncatedFile(t *testing.T) {
	file, h := write(t, testLimits, readings(t, 50))
	index, err := h.ReadIndex(bytes.NewReader(file))
	await.NoError(t, err)
	for size := range int64(len(file)) {
		want := 0
		for _, b := range index {
			if b.end() <= size {
				want += int(b.Next - b.First)
			}
		}
		if found, err := salvage(file[:size]); len(found) != want || (err != nil && !errors.Is(err, ErrDamaged)) {
			t.Fatalf("%d of %d bytes: %d batches, error %v; want %d", size, len(file), len(found), err, want)
		}
	}
}

// badPage is a file with a page that the disk cannot read.
type badPage struct {
	io.ReaderAt
	pos int64
}

func (p badPage) ReadAt(b []byte, pos int64) (int, error) {
	if pos >= p.pos+segment.PageSize || pos+int64(len(b)) <= p.pos {
		return p.ReaderAt.ReadAt(b, pos)
	}
	n, _ := p.ReaderAt.ReadAt(b[:max(0, p.pos-pos)], pos)
	return n, syscall.EIO
}

func TestFindBlocksAroundBadPage(t *testing.T) {
	file, h := write(t, testLimits, readings(t, 600))
	want, err := h.ReadIndex(bytes.NewReader(file))
	await.NoError(t, err)
	want = slices.DeleteFunc(want, func(b Block) bool { return b.end() > segment.PageSize && b.Pos < 2*segment.PageSize })
	got, err := h.FindBlocks(badPage{bytes.NewReader(file), segment.PageSize})
	if !errors.Is(err, syscall.EIO) || !slices.Equal(got, want) {
		t.Errorf("found %d blocks, error %v; want %d and EIO", len(got), err, len(want))
	}
}

// A device cannot forge a block in its payload, because it does not know the store's ID.
func TestBlockOfAnotherStore(t *testing.T) {
	file, h := write(t, testLimits, readings(t, 50))
	h.Store[0]++
	if found, err := h.FindBlocks(bytes.NewReader(file)); len(found) > 0 || err != nil {
		t.Errorf("found %d blocks, error %v; want none", len(found), err)
	}
}

// The file in testdata was written in format 5, and must remain readable until segstore.Format changes.
func TestStoredFile(t *testing.T) {
	file, err := os.ReadFile("testdata/readings.pack")
	await.NoError(t, err)
	found, err := salvage(file)
	await.NoError(t, err)
	for i, one := range readings(t, 30) {
		if !bytes.Equal(found[int64(100+i)], one) {
			t.Fatalf("batch %d differs from the one that was stored", 100+i)
		}
	}
}

// reseal fixes up the checksums of a modified file so that the fuzzer reaches the checks that follow them.
func reseal(file []byte) {
	var h Header
	if _, err := binary.Decode(file[min(len(file), len(headerMagic)):], binary.BigEndian, &h); err != nil || len(file) < HeaderLen {
		return
	}
	if end := int64(h.IndexPos) + int64(h.Blocks)*indexEntryLen; end <= int64(len(file)) {
		index := make([]Block, h.Blocks)
		_, _ = binary.Decode(file[h.IndexPos:], binary.BigEndian, index) // cannot fail: the file is long enough
		for _, b := range index {
			if b.end() <= int64(len(file)) {
				data := file[b.end()-int64(b.Len) : b.end()]
				binary.BigEndian.PutUint32(file[b.Pos+blockHeaderLen-4:], h.checksum(appendFixed(nil, &b), data))
			}
		}
		binary.BigEndian.PutUint32(file[HeaderLen-8:], h.checksum(file[h.IndexPos:end]))
	}
	binary.BigEndian.PutUint32(file[HeaderLen-4:], crc32.Checksum(file[:HeaderLen-4], castagnoli))
}

// No input makes a reader panic, hang or return batches outside the header's offsets.
func FuzzRead(f *testing.F) {
	file, _ := write(f, testLimits, readings(f, 30))
	f.Add([]byte(file), true)
	f.Add([]byte(file[:len(file)/2]), false)
	f.Fuzz(func(t *testing.T, file []byte, hasChecksums bool) {
		file = slices.Clone(file)
		if hasChecksums {
			reseal(file)
		}
		found, err := salvage(file)
		if err != nil && !errors.Is(err, ErrDamaged) {
			t.Fatalf("got %v, want ErrDamaged", err)
		}
		h, _ := ReadHeader(bytes.NewReader(file), int64(len(file)))
		for offset := range found {
			if offset < h.First || offset >= h.Next {
				t.Fatalf("got a batch at %d, the file has %d to %d", offset, h.First, h.Next-1)
			}
		}
	})
}

// Whatever is written is read back unchanged.
func FuzzRoundTrip(f *testing.F) {
	f.Add([]byte("one,two,,three"), uint16(100))
	f.Fuzz(func(t *testing.T, values []byte, blockBytes uint16) {
		var batches [][]byte
		for i, value := range bytes.SplitN(values, []byte(","), 1000) {
			batches = append(batches, makeBatch(t, int64(i), value))
		}
		file, _ := write(t, Limits{FileBytes: math.MaxInt32, BlockBytes: int(blockBytes), BlockAge: 1000}, batches)
		found, err := salvage(file)
		await.NoError(t, err)
		for i, one := range batches {
			if !bytes.Equal(found[int64(i)], one) {
				t.Fatalf("batch %d differs from the one that was added", i)
			}
		}
	})
}
