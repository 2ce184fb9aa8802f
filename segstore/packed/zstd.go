package packed

import (
	"sync"

	"github.com/klauspost/compress/zstd"
)

// zstdWindow covers a whole block of the usual size.
const zstdWindow = 64 << 10

// The garbage collector frees encoders and decoders that were not used for a while.
var (
	encoders = sync.Pool{New: func() any {
		return must(zstd.NewWriter(nil, zstd.WithEncoderLevel(zstd.SpeedFastest), zstd.WithWindowSize(zstdWindow),
			zstd.WithEncoderConcurrency(1), zstd.WithLowerEncoderMem(true),
			zstd.WithEncoderCRC(true))) // of the batches: reading a new file back then checks the compression too
	}}
	decoders = sync.Pool{New: func() any {
		return must(zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderLowmem(true),
			zstd.WithDecoderMaxWindow(maxBlockBytes), zstd.WithDecodeAllCapLimit(true)))
	}}
)

func must[T any](v T, err error) T {
	if err != nil {
		panic(err) // unreachable: the options are constants
	}
	return v
}

// compress appends src to dst, compressed.
func compress(dst, src []byte) []byte {
	e := encoders.Get().(*zstd.Encoder)
	defer encoders.Put(e)
	return e.EncodeAll(src, dst)
}

// decompress returns the content of src. It fails if that is larger than size.
func decompress(src []byte, size int) ([]byte, error) {
	d := decoders.Get().(*zstd.Decoder)
	defer decoders.Put(d)
	const slack = 16 // with it the decoder may copy whole words, which is faster
	return d.DecodeAll(src, make([]byte, 0, size+slack))
}
