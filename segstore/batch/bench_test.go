package batch

import (
	"fmt"
	"testing"

	"cistern/gossip/metadata"
)

var sizes = []int{1, 16, 1000}

// BenchmarkBuild encodes one batch.
func BenchmarkBuild(b *testing.B) {
	for _, codec := range codecs {
		for _, n := range sizes {
			b.Run(fmt.Sprintf("codec=%s/records=%d", codec, n), func(b *testing.B) {
				records := readings(n)
				builder := NewBuilder(codec)
				var dst []byte
				b.ReportAllocs()
				for b.Loop() {
					for i := range records {
						builder.Append(&records[i])
					}
					dst, _ = builder.AppendTo(dst[:0], NoProducer)
					builder.Reset()
				}
				reportPerRecord(b, n)
				b.ReportMetric(float64(len(dst))/float64(n), "B/record")
			})
		}
	}
}

// BenchmarkDecode decodes all records of one batch.
func BenchmarkDecode(b *testing.B) {
	for _, codec := range codecs {
		for _, n := range sizes {
			b.Run(fmt.Sprintf("codec=%s/records=%d", codec, n), func(b *testing.B) {
				encoded := build(b, codec, NoProducer, readings(n))
				b.ReportAllocs()
				for b.Loop() {
					for _, err := range Records(encoded, metadata.MaxBatchBytes) {
						if err != nil {
							b.Fatal(err)
						}
					}
				}
				reportPerRecord(b, n)
			})
		}
	}
}

// BenchmarkVerify takes longer for larger batches. BenchmarkRewrite must not.
func BenchmarkVerify(b *testing.B) {
	forSizes(b, func(b *testing.B, encoded []byte) {
		b.SetBytes(int64(len(encoded)))
		for b.Loop() {
			if _, err := Verify(encoded); err != nil {
				b.Fatal(err)
			}
		}
	})
}

func BenchmarkRewrite(b *testing.B) {
	r := Rewrite{Producer: Producer{ID: 42, Epoch: 1, Sequence: 1000}, LeaderEpoch: -1}
	forSizes(b, func(b *testing.B, encoded []byte) {
		dst := make([]byte, 0, HeaderLen)
		b.ReportAllocs()
		for b.Loop() {
			if _, err := r.AppendHeader(dst, encoded); err != nil {
				b.Fatal(err)
			}
		}
	})
}

func forSizes(b *testing.B, run func(*testing.B, []byte)) {
	for _, size := range []int{200, 16 << 10, metadata.MaxBatchBytes - 100} {
		b.Run(fmt.Sprintf("bytes=%d", size), func(b *testing.B) {
			run(b, build(b, metadata.CodecNone, NoProducer, []Record{{Value: make([]byte, size-HeaderLen-12)}}))
		})
	}
}

func reportPerRecord(b *testing.B, n int) {
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*n), "ns/record")
}
