package batch

import (
	"encoding/binary"
	"fmt"
	"slices"
	"sync"

	"github.com/klauspost/compress/snappy"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"

	"cistern/gossip/metadata"
)

// Encoders are shared by all builders, because a single encoder needs more memory than an idle partition can
// afford. The garbage collector frees those that have not been used for a while.
var (
	zstdEncoders   = sync.Pool{New: newZstdEncoder}
	lz4Compressors = sync.Pool{New: func() any { return new(lz4.Compressor) }}
)

// SmallBytes is the size up to which a stored batch may be left uncompressed even though its stream has a
// codec. It equals one journal page; package ingest explains why. Code that sends such a batch over a slow
// link compresses it first.
const SmallBytes = 4 << 10

// zstdWindow is how far back zstd looks for matches. Records mostly resemble their neighbors in the batch, so
// a larger window would find little and would cost memory both here and in every reader.
const zstdWindow = 128 << 10

func newZstdEncoder() any {
	e, err := zstd.NewWriter(nil,
		zstd.WithEncoderLevel(zstd.SpeedFastest),
		zstd.WithWindowSize(zstdWindow),
		zstd.WithEncoderConcurrency(1), // per encoder; the pool provides one encoder per concurrent caller
		zstd.WithLowerEncoderMem(true),
		zstd.WithEncoderCRC(false)) // the batch has its own CRC
	if err != nil {
		panic(err) // unreachable: the options are constants
	}
	return e
}

// compress appends the compressed form of src to dst and reports whether it is shorter than src. If it is
// not, dst is returned unchanged. level applies only to gzip.
func compress(codec metadata.Codec, level int, dst, src []byte) (_ []byte, shorter bool, err error) {
	start := len(dst)
	switch codec {
	case metadata.CodecNone:
		return dst, false, nil
	case metadata.CodecZstd:
		e := zstdEncoders.Get().(*zstd.Encoder)
		dst = e.EncodeAll(src, dst)
		zstdEncoders.Put(e)
	case metadata.CodecGzip:
		if len(src) < minGzipBytes {
			return dst, false, nil
		}
		dst, err = appendGzip(dst, src, level)
	case metadata.CodecLZ4:
		dst, err = appendLZ4(dst, src)
	case metadata.CodecSnappy:
		dst = appendSnappy(dst, src)
	default:
		err = fmt.Errorf("unknown codec: %s", codec)
	}
	if err != nil || len(dst)-start >= len(src) {
		return dst[:start], false, err
	}
	return dst, true, nil
}

// appendSnappy appends a single unframed block, as librdkafka and franz-go do. The Java client writes xerial
// framing with 32 KiB blocks but reads both forms. The unframed form is smaller and starts with its
// decompressed size, so a reader can allocate up front.
func appendSnappy(dst, src []byte) []byte {
	start := len(dst)
	dst = slices.Grow(dst, snappy.MaxEncodedLen(len(src)))
	block := snappy.Encode(dst[start:cap(dst)], src)
	return dst[:start+len(block)]
}

// LZ4 frames are written with independent blocks of at most 64 KiB and no checksums, because the batch has
// its own. Kafka clients do the same, and it keeps a reader's buffer small. The frame header never varies, so
// its checksum byte is a constant too.
const (
	lz4FrameHeader = "\x04\x22\x4d\x18" + // magic
		"\x60" + // version 1, independent blocks
		"\x40" + // blocks of at most 64 KiB
		"\x82" // second byte of the XXH32 of the previous two bytes
	maxLz4Block  = 64 << 10
	lz4BlockRaw  = 1 << 31 // set in a block's size field if the block is uncompressed
	lz4BlockSize = 4       // length of a block's size field; a size of 0 ends the frame
)

func appendLZ4(dst, src []byte) ([]byte, error) {
	c := lz4Compressors.Get().(*lz4.Compressor)
	defer lz4Compressors.Put(c)
	blocks := (len(src) + maxLz4Block - 1) / maxLz4Block
	dst = slices.Grow(dst, len(lz4FrameHeader)+len(src)+(blocks+1)*lz4BlockSize)
	dst = append(dst, lz4FrameHeader...)
	for block := range slices.Chunk(src, maxLz4Block) {
		at := len(dst) + lz4BlockSize
		// The buffer is as large as the block. If the compressed block does not fit, it is stored uncompressed.
		n, err := c.CompressBlock(block, dst[at:at+len(block)])
		if err != nil || n == 0 || n >= len(block) {
			dst = binary.LittleEndian.AppendUint32(dst, uint32(len(block))|lz4BlockRaw)
			dst = append(dst, block...)
			continue
		}
		dst = binary.LittleEndian.AppendUint32(dst, uint32(n))
		dst = dst[:at+n]
	}
	return append(dst, 0, 0, 0, 0), nil
}
