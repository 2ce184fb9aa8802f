package batch

import (
	"bytes"
	"encoding/binary"
	"slices"
	"sync"

	"github.com/klauspost/compress/gzip"

	"cistern/gossip/base/sched"
	"cistern/gossip/metadata"
)

// MaxLevel is the gzip level with the best compression. Level 1 is the fastest.
const MaxLevel = gzip.BestCompression

// minGzipBytes is the smallest input that is worth compressing. A single sensor reading is below it, because
// gzip would save little and decompressing would account for two thirds of the CPU time that the drain spends
// on it.
const minGzipBytes = 384

// gzipStepBytes is the amount of input that is compressed between yields to other goroutines.
const gzipStepBytes = 32 << 10

// Encoders and decoders are shared by all builders and readers, like those of the other codecs.
var (
	gzipEncoders [MaxLevel + 1]sync.Pool // pools of *gzipEncoder, indexed by level
	gzipDecoders = sync.Pool{New: func() any { return new(gzipDecoder) }}
)

// SetCodec sets the codec for the batch. level applies only to gzip and ranges from 1 to MaxLevel; 0 is
// treated as 1.
func (b *Builder) SetCodec(codec metadata.Codec, level int) {
	b.codec = codec
	b.level = level
}

// gzipEncoder is a gzip.Writer that appends its output to out.
type gzipEncoder struct {
	w   *gzip.Writer
	out []byte
}

// Write implements io.Writer. It receives the output of w.
func (e *gzipEncoder) Write(b []byte) (int, error) {
	e.out = append(e.out, b...)
	return len(b), nil
}

// appendGzip appends the compressed form of src to dst.
func appendGzip(dst, src []byte, level int) (_ []byte, err error) {
	level = min(max(level, gzip.BestSpeed), MaxLevel)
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
	var y sched.Yielder
	for step := range slices.Chunk(src, gzipStepBytes) {
		y.Yield()
		if _, err = e.w.Write(step); err != nil {
			break
		}
	}
	if err == nil {
		err = e.w.Close()
	}
	dst = e.out
	e.out = nil
	return dst, err
}

// gzipDecoder is a gzip.Reader that reads from in.
type gzipDecoder struct {
	r  gzip.Reader
	in bytes.Reader
}

// decompressGzip implements decompress for gzip.
func decompressGzip(buf, src []byte, maxSize int) ([]byte, error) {
	d := gzipDecoders.Get().(*gzipDecoder)
	defer gzipDecoders.Put(d)
	d.in.Reset(src)
	defer d.in.Reset(nil)
	if err := d.r.Reset(&d.in); err != nil {
		return nil, err
	}
	if size := min(gzipSize(src), maxSize) + 1; cap(buf) < size { // one extra byte, so that reading EOF does not grow the buffer
		buf = make([]byte, 0, size)
	}
	return readBounded(&d.r, buf[:0], maxSize)
}

// maxGzipRatio is the highest compression ratio of deflate.
const maxGzipRatio = 1032

// gzipSize returns the uncompressed size that src declares in its last four bytes (RFC 1952), capped at the
// most that src could expand to. Only decompressing can show whether it is accurate.
func gzipSize(src []byte) int {
	if len(src) < 4 {
		return 0
	}
	return int(min(int64(binary.LittleEndian.Uint32(src[len(src)-4:])), int64(len(src))*maxGzipRatio, MaxSize))
}
