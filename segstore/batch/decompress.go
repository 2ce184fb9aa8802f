package batch

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/klauspost/compress/snappy"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"

	"cistern/gossip/metadata"
)

var (
	zstdDecoders = sync.Pool{New: newZstdDecoder}
	lz4Readers   = sync.Pool{New: func() any { return lz4.NewReader(nil) }}
)

// maxZstdWindow is the window size that RFC 8878 recommends every decoder support. It matters only for frames
// that do not declare their content size.
const maxZstdWindow = 8 << 20

func newZstdDecoder() any {
	d, err := zstd.NewReader(nil,
		zstd.WithDecoderConcurrency(1),
		zstd.WithDecoderLowmem(true),
		zstd.WithDecoderMaxWindow(maxZstdWindow),
		zstd.WithDecodeAllCapLimit(true)) // never decode past the capacity of the caller's buffer
	if err != nil {
		panic(err) // unreachable: the options are constants
	}
	return d
}

// Decompress decompresses src to at most maxSize bytes, reusing buf if it is large enough. If the codec is
// CodecNone, it returns src itself. Its errors wrap [ErrTooLarge] or [ErrMalformed].
func Decompress(buf []byte, codec metadata.Codec, src []byte, maxSize int) (out []byte, err error) {
	switch codec {
	case metadata.CodecNone:
		if len(src) > maxSize {
			return nil, tooLarge(maxSize)
		}
		return src, nil
	case metadata.CodecZstd:
		out, err = decompressZstd(buf, src, maxSize)
	case metadata.CodecLZ4:
		out, err = decompressLZ4(buf, src, maxSize)
	case metadata.CodecSnappy:
		out, err = decompressSnappy(buf, src, maxSize)
	case metadata.CodecGzip:
		out, err = decompressGzip(buf, src, maxSize)
	default:
		err = errors.New("unknown codec")
	}
	if err != nil && !errors.Is(err, ErrTooLarge) {
		err = fmt.Errorf("%w: %s: %w", ErrMalformed, codec, err)
	}
	return out, err
}

func tooLarge(maxSize int) error {
	return fmt.Errorf("%w: its records exceed %d bytes", ErrTooLarge, maxSize)
}

// When the output size is unknown, the first buffer is decompressGrowth times the size of the input. It grows
// by the same factor, up to maxSize.
const (
	decompressGrowth    = 4
	minDecompressBuffer = 512
)

// firstBuffer returns buf truncated to length 0, or a new buffer if buf is too small.
func firstBuffer(buf, src []byte, maxSize int) []byte {
	if size := min(maxSize, max(minDecompressBuffer, growth(len(src), maxSize))); cap(buf) < size {
		return make([]byte, 0, size)
	}
	return buf[:0]
}

func growth(size, maxSize int) int {
	if size > maxSize/decompressGrowth {
		return maxSize
	}
	return size * decompressGrowth
}

// decompressZstd decompresses a frame in one step if it declares its content size, as frames written by
// gateways do. Other frames are decoded as a stream. A streaming decoder allocates a window, so it is not
// pooled.
func decompressZstd(buf, src []byte, maxSize int) ([]byte, error) {
	var frame zstd.Header
	if err := frame.Decode(src); err != nil {
		return nil, err
	}
	if !frame.HasFCS {
		d := newZstdDecoder().(*zstd.Decoder)
		defer d.Close()
		if err := d.Reset(bytes.NewReader(src)); err != nil {
			return nil, err
		}
		return readBounded(d, firstBuffer(buf, src, maxSize), maxSize)
	}
	if frame.FrameContentSize > uint64(maxSize) {
		return nil, tooLarge(maxSize)
	}
	d := zstdDecoders.Get().(*zstd.Decoder)
	defer zstdDecoders.Put(d)
	size := max(1, int(frame.FrameContentSize))
	if cap(buf) < size {
		buf = make([]byte, 0, size)
	}
	return d.DecodeAll(src, buf[:0:size])
}

// SectionSize returns the uncompressed size of a batch's records section. If the size cannot be determined
// without decompressing, it returns an estimate.
func SectionSize(b []byte) int {
	if len(b) < HeaderLen {
		return 0
	}
	section := b[HeaderLen:]
	switch metadata.Codec(be.Uint16(b[posAttributes:]) & attrCodecMask) {
	case metadata.CodecNone:
		return len(section)
	case metadata.CodecGzip:
		return gzipSize(section)
	case metadata.CodecZstd:
		var frame zstd.Header
		if err := frame.Decode(section); err == nil && frame.HasFCS {
			return int(min(frame.FrameContentSize, MaxSize))
		}
	case metadata.CodecSnappy:
		if size, err := snappy.DecodedLen(section); err == nil && !bytes.HasPrefix(section, []byte(xerialMagic)) {
			return min(size, MaxSize)
		}
	}
	return growth(len(section), MaxSize)
}

// lz4Magic starts the only kind of frame that Kafka clients write. It is checked because the library would
// also accept legacy frames and skip over user data frames.
const lz4Magic = "\x04\x22\x4d\x18"

func decompressLZ4(buf, src []byte, maxSize int) ([]byte, error) {
	if !bytes.HasPrefix(src, []byte(lz4Magic)) {
		return nil, errors.New("no frame header")
	}
	in := bytes.NewReader(src)
	r := lz4Readers.Get().(*lz4.Reader)
	r.Reset(in)
	defer func() {
		r.Reset(nil)
		lz4Readers.Put(r)
	}()
	return readBounded(r, firstBuffer(buf, src, maxSize), maxSize)
}

// readBounded reads r until EOF, which must come within maxSize bytes. out is the initial buffer and must be
// empty.
func readBounded(r io.Reader, out []byte, maxSize int) ([]byte, error) {
	for {
		if len(out) == cap(out) {
			// Allow one extra byte, to detect output that is too long.
			out = slices.Grow(out, growth(cap(out), maxSize)+1-len(out))
		}
		n, err := r.Read(out[len(out):cap(out)])
		out = out[:len(out)+n]
		switch {
		case len(out) > maxSize:
			return nil, tooLarge(maxSize)
		case err == io.EOF:
			return out, nil
		case err != nil:
			return nil, err
		}
	}
}

// xerialMagic starts the frame that the Java client writes around Snappy blocks. The frame consists of the
// magic, two int32 versions, and the blocks, each prefixed with its int32 length. No unframed block can start
// with these bytes, because its first element would copy from before the start of the output.
const (
	xerialMagic  = "\x82SNAPPY\x00"
	xerialHeader = len(xerialMagic) + 8
)

func decompressSnappy(buf, src []byte, maxSize int) ([]byte, error) {
	if !bytes.HasPrefix(src, []byte(xerialMagic)) {
		return appendSnappyBlock(buf[:0], src, maxSize)
	}
	if len(src) < xerialHeader {
		return nil, io.ErrUnexpectedEOF
	}
	out := firstBuffer(buf, src, maxSize)
	for src = src[xerialHeader:]; len(src) > 0; {
		if len(src) < 4 {
			return nil, io.ErrUnexpectedEOF
		}
		size := binary.BigEndian.Uint32(src)
		if src = src[4:]; uint64(size) > uint64(len(src)) {
			return nil, io.ErrUnexpectedEOF
		}
		var err error
		if out, err = appendSnappyBlock(out, src[:size], maxSize); err != nil {
			return nil, err
		}
		src = src[size:]
	}
	return out, nil
}

// maxSnappyRatio exceeds the compression ratio of any unframed block, since a 3-byte element decompresses to
// at most 64 bytes.
const maxSnappyRatio = 22

func appendSnappyBlock(dst, block []byte, maxSize int) ([]byte, error) {
	size, err := snappy.DecodedLen(block)
	if err != nil {
		return nil, err
	}
	if size/maxSnappyRatio > len(block) {
		return nil, errors.New("the declared size is more than the block can decompress to")
	}
	if size > maxSize-len(dst) {
		return nil, tooLarge(maxSize)
	}
	if len(dst)+size > cap(dst) {
		dst = slices.Grow(dst, max(size, growth(len(dst), maxSize)-len(dst)))
	}
	out, err := snappy.Decode(dst[len(dst):len(dst)+size], block)
	if err != nil {
		return nil, err
	}
	return dst[:len(dst)+len(out)], nil
}
