package batch

import (
	"bytes"
	"encoding/binary"
	"slices"
	"sync"

	"github.com/klauspost/compress/gzip"

	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// LevelMax is the level of gzip with the best compression. 1 is the fastest.
const LevelMax = gzip.BestCompression

// gzipBytesMin is the least that is worth compressing. A single reading is less: gzip saves little of it, and
// decompressing it would be two thirds of the CPU time that the drain spends on it.
const gzipBytesMin = 384

// gzipStepBytes is compressed without yielding to other goroutines.
const gzipStepBytes = 32 << 10

// Encoders and decoders are shared by all builders and readers, like those of the other codecs.
var (
	gzipEncoders [LevelMax + 1]sync.Pool // of *gzipEncoder, by level
	gzipDecoders = sync.Pool{New: func() any { return new(gzipDecoder) }}
)

// SetCodec sets the codec of the batch. level is for gzip, from 1 to LevelMax; 0 is 1.
func (b *Builder) SetCodec(codec metadata.Codec, level int) { b.codec, b.level = codec, level }

// gzipEncoder appends to out.
type gzipEncoder struct {
	w   *gzip.Writer
	out []byte
}

// Write implements io.Writer for w.
func (e *gzipEncoder) Write(b []byte) (int, error) {
	e.out = append(e.out, b...)
	return len(b), nil
}

// appendGzip appends src to dst, compressed.
func appendGzip(dst, src []byte, level int) (_ []byte, err error) {
	level = min(max(level, gzip.BestSpeed), LevelMax)
	e, _ := gzipEncoders[level].Get().(*gzipEncoder)
	if e == nil {
		e = new(gzipEncoder)
		if e.w, err = gzip.NewWriterLevel(nil, level); err != nil {
			return dst, err
		}
	}
	defer gzipEncoders[level].Put(e)
	e.out = dst
	e.w.Reset(e)
	var y retry.Yielder
	for step := range slices.Chunk(src, gzipStepBytes) {
		y.Yield()
		if _, err = e.w.Write(step); err != nil {
			break
		}
	}
	if err == nil {
		err = e.w.Close()
	}
	dst, e.out = e.out, nil
	return dst, err
}

// gzipDecoder reads from in.
type gzipDecoder struct {
	r  gzip.Reader
	in bytes.Reader
}

// decompressGzip is decompressTo for gzip.
func decompressGzip(buf, src []byte, sizeMax int) ([]byte, error) {
	d := gzipDecoders.Get().(*gzipDecoder)
	defer gzipDecoders.Put(d)
	d.in.Reset(src)
	defer d.in.Reset(nil)
	if err := d.r.Reset(&d.in); err != nil {
		return nil, err
	}
	if size := min(gzipSize(src), sizeMax) + 1; cap(buf) < size { // one byte more, to read the end without growing
		buf = make([]byte, 0, size)
	}
	return readBounded(&d.r, buf[:0], sizeMax)
}

// gzipRatioMax is the highest compression ratio of deflate.
const gzipRatioMax = 1032

// gzipSize returns the size of src before compression, as its last four bytes state it (RFC 1952), but at most
// what src can hold. Only decompressing shows whether it is true.
func gzipSize(src []byte) int {
	if len(src) < 4 {
		return 0
	}
	return int(min(int64(binary.LittleEndian.Uint32(src[len(src)-4:])), int64(len(src))*gzipRatioMax, SizeMax))
}
