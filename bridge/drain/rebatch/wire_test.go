package rebatch

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// bytesSent returns the total size of the requests and responses if the batches are sent one by one,
// excluding TCP and TLS headers.
func bytesSent(t testing.TB, all []OutBatch) (bytes int) {
	t.Helper()
	const version = 10
	for _, p := range all {
		b, err := batch.Rewrite{LeaderEpoch: -1, Producer: batch.Producer{ID: 4711}}.Apply(nil, p.Bytes)
		if err != nil {
			t.Fatal(err)
		}
		partition := kmsg.NewProduceRequestTopicPartition()
		partition.Partition, partition.Records = 3, b
		topic := kmsg.NewProduceRequestTopic()
		topic.Topic, topic.Partitions = "plant-7.telemetry", append(topic.Partitions, partition)
		req := kmsg.NewPtrProduceRequest()
		req.Version, req.Acks, req.TimeoutMillis, req.Topics = version, -1, 30_000, append(req.Topics, topic)
		bytes += len(kmsg.NewRequestFormatter(kmsg.FormatterClientID("cistern-gateway-1")).AppendRequest(nil, req, 1))

		responded := kmsg.NewProduceResponseTopic()
		responded.Topic, responded.Partitions = topic.Topic, append(responded.Partitions, kmsg.NewProduceResponseTopicPartition())
		resp := kmsg.NewPtrProduceResponse()
		resp.Version, resp.Topics = version, append(resp.Topics, responded)
		const lengthAndCorrelation = 4 + 4 + 1
		bytes += lengthAndCorrelation + len(resp.AppendTo(nil))
	}
	return bytes
}

// Merging small batches saves bytes on the uplink. The test logs a table, in which the payload is the
// device's topic and message.
func TestWireBytes(t *testing.T) {
	const total = 1000
	table := "records per commit  as stored  merged"
	for _, size := range []int{1, 5, 10, 50, 500} {
		run, records := runOf(t, total/size, size)
		payload := 0
		for _, r := range records {
			payload += len(r.Key) + len(r.Value)
		}
		verbatim, merged := bytesSent(t, outBatches(t, nil, run, Options{})), bytesSent(t, outBatches(t, nil, run, merging))
		table += fmt.Sprintf("\n%-18d %10.3f %7.3f", size, float64(verbatim)/float64(payload), float64(merged)/float64(payload))
		if gain := float64(verbatim) / float64(merged); (size <= 10 && gain < 1.5) || gain < 0.95 {
			t.Errorf("%d records in a batch: %d bytes merged, want fewer than the %d bytes of the stored batches", size, merged, verbatim)
		}
	}
	t.Logf("bytes sent for each byte of payload (%d records)\n%s", total, table)
}

// This test logs the table in docs/reference/records.md, which shows the bytes on the uplink with non-default options.
func TestCostOfDefaults(t *testing.T) {
	const total = 1000
	for _, short := range []bool{false, true} {
		for _, size := range []int{1, 10, 250} {
			sent := func(codec metadata.Codec, hasTopic bool, o Options) float64 {
				var run []byte
				for first := 0; first < total; first += size {
					records := readings(first, size)
					for i := range records {
						r := &records[i]
						if hasTopic {
							r.Headers = slices.Insert(r.Headers, 0, batch.RecordHeader{Key: "mqtt.topic", Value: r.Key})
						}
						if short {
							r.Value = fmt.Appendf(nil, `{"c":%.1f}`, 60+20*newRand(uint64(first+i)).Float64())
						}
					}
					run = append(run, stored(t, codec, int64(first), 3, false, records)...)
				}
				return float64(bytesSent(t, outBatches(t, nil, run, o))) / total
			}
			usual := sent(metadata.CodecGzip, true, Options{IDs: realIDs})
			noHeader := sent(metadata.CodecGzip, false, Options{IDs: realIDs})/usual - 1
			noID := sent(metadata.CodecGzip, true, Options{})/usual - 1
			zstd := sent(metadata.CodecZstd, true, Options{IDs: realIDs})/usual - 1
			envelope := sent(metadata.CodecGzip, true, Options{IDs: realIDs, Envelope: true})/usual - 1
			t.Logf("short %-5v %3d records in a batch: %3.0f B each; without mqtt.topic %+3.0f %%, without cistern.id %+3.0f %%, zstd %+3.0f %%, envelope %+3.0f %%",
				short, size, usual, 100*noHeader, 100*noID, 100*zstd, 100*envelope)
			if min(noHeader, noID, zstd) < -0.3 {
				t.Errorf("a non-default option saves more than 30 %%: correct the docs")
			}
		}
	}
}

// BenchmarkMerge measures the CPU time of merging batches of 1 and of 10 records.
func BenchmarkMerge(b *testing.B) {
	const total = 4000
	for _, size := range []int{1, 10} {
		run, _ := runOf(b, total/size, size)
		b.Run(fmt.Sprint("records=", size), func(b *testing.B) { benchmark(b, New(config()), run, total, merging) })
		b.Run(fmt.Sprint("records=", size, "/identified"), func(b *testing.B) {
			benchmark(b, New(config()), run, total, Options{Merge: merging.Merge, IDs: realIDs})
		})
	}
}

// BenchmarkClock measures the CPU time spent on an unchanged batch, depending on the state of its gateway's
// clock. For comparison, draining a batch end to end takes about 20 µs.
func BenchmarkClock(b *testing.B) {
	records := readings(0, 250)
	unset := stored(b, metadata.CodecZstd, 0, 1, true, unsetClock(records, boot, 5000))
	id := batch.ClockID{Producer: 4711, Number: 1}
	for _, variant := range []struct {
		name string
		one  []byte
	}{
		{"set", stored(b, metadata.CodecZstd, 0, 1, false, unsetClock(records, boot, 5000))},
		{"set-later", withClockID(b, unset, id)},
		{"never-set", withClockID(b, stored(b, metadata.CodecZstd, 0, 1, true, unsetClock(records, "other", 5000)), id)},
		{"set-later-without-id", unset},
	} {
		b.Run("clock="+variant.name, func(b *testing.B) {
			s, run := New(config()), bytes.Clone(variant.one)
			b.ReportAllocs()
			for b.Loop() {
				copy(run, variant.one[:batch.HeaderLen]) // its timestamps may have been corrected
				s.Correct(run)
				if _, err := s.Next(run, nil, Options{}); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}

func benchmark(b *testing.B, s *Shaper, run []byte, records int, o Options) {
	scratch := make([]byte, 0, MaxMergedBytes)
	b.SetBytes(int64(len(run)))
	b.ReportAllocs()
	pieces := 0
	for b.Loop() {
		for rest := run; len(rest) > 0; pieces++ {
			p, err := s.Next(rest, scratch, o)
			if err != nil {
				b.Fatal(err)
			}
			rest = rest[p.Used:]
		}
	}
	b.ReportMetric(float64(b.Elapsed().Nanoseconds())/float64(b.N*records), "ns/record")
	b.ReportMetric(float64(pieces)/float64(b.N), "pieces")
}

// A small batch costs the same number of bytes on the uplink whether or not it was stored compressed.
func TestSmallBatchesGetTheCodecOfTheirStream(t *testing.T) {
	for name, o := range map[string]Options{
		"unchanged":     {},
		"with ids":      {IDs: realIDs},
		"partly sent":   {From: 2},
		"only gzip":     {Codecs: []metadata.Codec{metadata.CodecGzip}},
		"with new time": {Times: only(now)},
	} {
		for _, codec := range []metadata.Codec{metadata.CodecGzip, metadata.CodecSnappy, metadata.CodecLZ4, metadata.CodecZstd} {
			records := readings(0, 10)
			want := next(t, nil, stored(t, codec, 0, 3, false, records), o)
			o := o
			o.StreamCodec = codec
			got := next(t, nil, stored(t, metadata.CodecNone, 0, 3, false, records), o)
			if !bytes.Equal(got.Bytes, want.Bytes) {
				t.Errorf("%s, %s: got %d bytes in %s, want the same as %d in %s", name, codec, len(got.Bytes), got.Header.Codec(), len(want.Bytes), want.Header.Codec())
			}
		}
	}
}

func TestUncompressedBatchesThatAreSentUnchanged(t *testing.T) {
	random := make([]byte, 2000)
	rand.NewChaCha8([32]byte{}).Read(random)
	gzip := Options{StreamCodec: metadata.CodecGzip}
	for _, test := range []struct {
		name    string
		records []batch.Record
		options Options
	}{
		{"the stream has no codec", readings(0, 10), Options{}},
		{"upstream accepts single messages", readings(0, 10), Options{StreamCodec: metadata.CodecGzip, Uncompressed: true}},
		{"large, as a Kafka client sent it", readings(0, 100), gzip},
		{"incompressible", []batch.Record{{Value: random}}, gzip},
	} {
		if p := next(t, nil, stored(t, metadata.CodecNone, 0, 3, false, test.records), test.options); p.Copied {
			t.Errorf("%s: got a new batch in %s, want the stored one", test.name, p.Header.Codec())
		}
	}
}

func TestDamagedSmallBatchIsNotCompressed(t *testing.T) {
	one := stored(t, metadata.CodecNone, 0, 3, false, readings(0, 10))
	one[len(one)-30] ^= 1
	_, err := defaultShaper.Next(one, nil, Options{StreamCodec: metadata.CodecGzip})
	if _, ok := errors.AsType[*DamageError](err); !ok {
		t.Errorf("got error %v, want a DamageError: a new checksum would hide the damage", err)
	}
}

func realIDs(int32) string { return "mqtt/0/5f0c2a91d3e4/3.8b17e0c2f1aa" }
