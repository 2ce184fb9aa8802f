package packed

import (
	"sync"

	"github.com/klauspost/compress/zstd"
)

// zstdWindow is large enough to cover a whole block of the usual size.
const zstdWindow = 64 << 10

// Codec holds the zstd encoders and decoders that writers and readers share. The garbage collector frees
// those that have not been used for a while. The zero value is ready to use, and a Codec is safe for
// concurrent use.
type Codec struct{ encoders, decoders sync.Pool }

func must[T any](v T, err error) T {
	if err != nil {
		panic(err) // unreachable: the options are constants
	}
	return v
}

// compress appends the compressed form of src to dst.
func (c *Codec) compress(dst, src []byte) []byte {
	e, ok := c.encoders.Get().(*zstd.Encoder)
	if !ok {
		e = must(zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithWindowSize(zstdWindow),
			zstd.WithEncoderConcurrency(1), zstd.WithLowerEncoderMem(true),
			zstd.WithEncoderCRC(true))) // covers the uncompressed batches, so reading a new file back also verifies the compression
	}
	defer c.encoders.Put(e)
	return e.EncodeAll(src, dst)
}

// decompress decompresses src. It fails if the result is larger than size.
func (c *Codec) decompress(src []byte, size int) ([]byte, error) {
	d, ok := c.decoders.Get().(*zstd.Decoder)
	if !ok {
		d = must(zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true),
			zstd.WithDecoderMaxWindow(maxBlockBytes), zstd.WithDecodeAllCapLimit(true)))
	}
	defer c.decoders.Put(d)
	const slack = 16 // lets the decoder copy whole words, which is faster
	return d.DecodeAll(src, make([]byte, 0, size+slack))
}
