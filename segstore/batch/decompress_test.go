package batch

import (
	"bytes"
	"compress/gzip"
	"errors"
	"runtime"
	"testing"

	"github.com/klauspost/compress/snappy/xerial"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"

	"cistern/gossip/metadata"
)

// forms lists all compressed forms of a records section, both those that Cistern writes and those that other
// Kafka clients write.
var forms = []struct {
	name     string
	codec    metadata.Codec
	compress func([]byte) []byte
}{
	{"zstd", metadata.CodecZstd, compressWith(metadata.CodecZstd)},
	{"zstd, as a stream without its size", metadata.CodecZstd, func(b []byte) []byte {
		var out bytes.Buffer
		w, _ := zstd.NewWriter(&out)
		w.Write(b[:len(b)/2])
		w.Flush()
		w.Write(b[len(b)/2:])
		w.Close()
		return out.Bytes()
	}},
	{"lz4", metadata.CodecLZ4, compressWith(metadata.CodecLZ4)},
	{"lz4, blocks of 4 MiB with checksums", metadata.CodecLZ4, func(b []byte) []byte {
		var out bytes.Buffer
		w := lz4.NewWriter(&out)
		w.Apply(lz4.BlockSizeOption(lz4.Block4Mb), lz4.BlockChecksumOption(true), lz4.ChecksumOption(true))
		w.Write(b)
		w.Close()
		return out.Bytes()
	}},
	{"snappy", metadata.CodecSnappy, compressWith(metadata.CodecSnappy)},
	{"snappy, with the frame of the Java client", metadata.CodecSnappy, func(b []byte) []byte { return xerial.Encode(nil, b) }},
	{"gzip", metadata.CodecGzip, func(b []byte) []byte {
		var out bytes.Buffer
		w := gzip.NewWriter(&out)
		w.Write(b)
		w.Close()
		return out.Bytes()
	}},
}

// compressWith returns a function that compresses the way a Builder does.
func compressWith(codec metadata.Codec) func([]byte) []byte {
	return func(b []byte) []byte {
		out, _, err := compress(codec, 0, nil, b)
		if err != nil {
			panic(err)
		}
		return out
	}
}

// repetitive returns n bytes that compress well.
func repetitive(n int) []byte {
	return bytes.Repeat([]byte("record batch "), n/13+1)[:n]
}

func TestDecompress(t *testing.T) {
	for _, form := range forms {
		for _, n := range []int{200, 5000, 300_000} {
			want := repetitive(n)
			got, err := Decompress(nil, form.codec, form.compress(want), n)
			if err != nil || !bytes.Equal(got, want) {
				t.Errorf("%s: got %d bytes, want %d (%v)", form.name, len(got), n, err)
			}
		}
	}
}

// With every codec, a buffer that is large enough is reused, and the size limit still applies.
func TestDecompressReusesItsBuffer(t *testing.T) {
	buf, want := bytes.Repeat([]byte{0xff}, 1<<20), repetitive(5000)
	for _, form := range forms {
		got, err := Decompress(buf, form.codec, form.compress(want), len(want))
		if err != nil || !bytes.Equal(got, want) || (form.codec != metadata.CodecNone && &got[0] != &buf[0]) {
			t.Errorf("%s: got %d bytes, want %d in the same buffer (%v)", form.name, len(got), len(want), err)
		}
		if _, err := Decompress(buf, form.codec, form.compress(want), len(want)-1); !errors.Is(err, ErrTooLarge) {
			t.Errorf("%s: one byte above the limit: got %v", form.name, err)
		}
	}
}

// A small batch that decompresses to many megabytes is rejected without using much memory.
func TestDecompressionLimit(t *testing.T) {
	const bomb, maxSize = 12 << 20, 100_000
	for _, form := range forms {
		small := form.compress(repetitive(maxSize + 1))
		if _, err := Decompress(nil, form.codec, small, maxSize); !errors.Is(err, ErrTooLarge) {
			t.Errorf("%s: one byte over the limit: %v, want ErrTooLarge", form.name, err)
		}
		b := form.compress(repetitive(bomb))
		used := allocated(func() {
			if _, err := Decompress(nil, form.codec, b, maxSize); !errors.Is(err, ErrTooLarge) {
				t.Errorf("%s: %v, want ErrTooLarge", form.name, err)
			}
		})
		// LZ4 blocks of 4 MiB and zstd windows of 8 MiB count as working memory.
		if used > 10<<20 {
			t.Errorf("%s: %d bytes were allocated before %d were rejected, want at most 10 MiB", form.name, used, bomb)
		}
	}
}

func TestMalformedCompression(t *testing.T) {
	want := repetitive(70_000)
	for _, form := range forms {
		whole := form.compress(want)
		for _, cut := range []int{0, 1, 4, 7, len(whole) / 2, len(whole) - 1} {
			if got, err := Decompress(nil, form.codec, whole[:cut], 1<<20); err == nil && bytes.Equal(got, want) {
				t.Errorf("%s: cut at %d of %d bytes: no error", form.name, cut, len(whole))
			} else if err != nil && !errors.Is(err, ErrMalformed) {
				t.Errorf("%s: cut at %d: %v, want ErrMalformed", form.name, cut, err)
			}
		}
		if _, err := Decompress(nil, form.codec, append(bytes.Clone(whole), "more"...), 1<<20); !errors.Is(err, ErrMalformed) {
			t.Errorf("%s: bytes after the end: %v, want ErrMalformed", form.name, err)
		}
	}
}

// Compressed data that declares an impossible size is rejected before anything is allocated.
func TestImpossibleSizes(t *testing.T) {
	tests := map[string]struct {
		codec metadata.Codec
		b     []byte
	}{
		"snappy block of 4 GiB":              {metadata.CodecSnappy, []byte("\xff\xff\xff\xff\x0f\x00")},
		"snappy block of 800 MB":             {metadata.CodecSnappy, []byte("\x80\x80\x80\xff\x02\x00")},
		"xerial block longer than the input": {metadata.CodecSnappy, []byte(xerialMagic + "\x00\x00\x00\x01\x00\x00\x00\x01\x7f\xff\xff\xff")},
	}
	for name, c := range tests {
		used := allocated(func() {
			if _, err := Decompress(nil, c.codec, c.b, MaxSize); !errors.Is(err, ErrMalformed) {
				t.Errorf("%s: %v, want ErrMalformed", name, err)
			}
		})
		if used > 100_000 {
			t.Errorf("%s: %d bytes allocated, want at most 100000", name, used)
		}
	}
}

// allocated returns how many bytes f allocates.
func allocated(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}
