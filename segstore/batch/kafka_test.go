//go:build !race && !386

// These tests are skipped with the race detector and on 386, where recompiling franz-go is slow and they
// would find nothing new.

package batch

import (
	"context"
	"hash/crc32"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// franz-go can decode the batches that a Builder produces.
func TestKmsgDecodesBatches(t *testing.T) {
	for seed := range uint64(100) {
		rng := newRand(seed)
		records := randomRecords(rng)
		p := Producer{ID: rng.Int64(), Epoch: int16(rng.Uint32()), Sequence: rng.Int32()}
		encoded := build(t, codecs[rng.IntN(len(codecs))], p, records)
		Stamp(encoded, 500, 3)
		for i := range records {
			records[i].Offset += 500
		}
		decoded, header := decodeWithKmsg(t, encoded)
		mustEqual(t, decoded, records)

		got, _ := ParseHeader(encoded)
		want := Header{BaseOffset: header.FirstOffset, Length: header.Length, LeaderEpoch: header.PartitionLeaderEpoch, Magic: header.Magic,
			CRC: uint32(header.CRC), Attributes: header.Attributes, LastOffsetDelta: header.LastOffsetDelta,
			BaseTimestamp: header.FirstTimestamp, MaxTimestamp: header.MaxTimestamp, Count: header.NumRecords,
			Producer: Producer{ID: header.ProducerID, Epoch: header.ProducerEpoch, Sequence: header.FirstSequence}}
		if got != want {
			t.Fatalf("seed %d: got the header %+v, but kmsg decodes %+v", seed, got, want)
		}
	}
}

func decodeWithKmsg(t *testing.T, encoded []byte) (records []Record, b kmsg.RecordBatch) {
	t.Helper()
	if err := b.ReadFrom(encoded); err != nil {
		t.Fatal(err)
	}
	if crc := int32(crc32.Checksum(encoded[posAttributes:], castagnoli)); b.CRC != crc {
		t.Fatalf("CRC is %08x, want %08x", uint32(b.CRC), uint32(crc))
	}
	in := b.Records
	if codec := kgo.CompressionCodecType(b.Attributes & attrCodecMask); codec != kgo.CodecNone {
		var err error
		if in, err = kgo.DefaultDecompressor().Decompress(in, codec); err != nil {
			t.Fatal(err)
		}
	}
	for range b.NumRecords {
		var r kmsg.Record
		if err := r.ReadFrom(in); err != nil {
			t.Fatal(err)
		}
		in = in[len(r.AppendTo(nil)):]
		records = append(records, fromKmsg(&b, &r))
	}
	if len(in) > 0 {
		t.Fatalf("%d bytes follow the records", len(in))
	}
	return records, b
}

func fromKmsg(b *kmsg.RecordBatch, r *kmsg.Record) Record {
	out := Record{
		Offset:    b.FirstOffset + int64(r.OffsetDelta),
		Timestamp: b.FirstTimestamp + r.TimestampDelta64,
		Key:       r.Key,
		Value:     r.Value,
	}
	for _, h := range r.Headers {
		out.Headers = append(out.Headers, RecordHeader{Key: h.Key, Value: h.Value})
	}
	return out
}

// clientRecords returns records that kgo can send unchanged. kgo needs timestamps that fit in nanoseconds,
// and fills in missing ones.
func clientRecords(seed uint64) []Record {
	records := append(readings(200), randomRecords(newRand(seed))...)
	for i := range records {
		records[i].Offset = int64(i)
		records[i].Timestamp = min(max(records[i].Timestamp, 1), 1<<42)
	}
	return records
}

// startKafka starts an in-process Kafka cluster with one topic, and a client for it.
func startKafka(t *testing.T, topic string, opts ...kgo.Opt) (*kfake.Cluster, *kgo.Client, context.Context) {
	t.Helper()
	cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.SeedTopics(1, topic))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(cluster.Close)
	// Use long timeouts, because a retried request would put its records in the log twice.
	opts = append(opts, kgo.SeedBrokers(cluster.ListenAddrs()...), kgo.RequestTimeoutOverhead(await.Limit), kgo.DialTimeout(await.Limit))
	client, err := kgo.NewClient(opts...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(client.Close)
	return cluster, client, await.Context(t)
}

// Batches produced by a Kafka client can be decoded.
func TestDecodeBatchesOfKafkaClient(t *testing.T) {
	compressions := map[metadata.Codec]kgo.CompressionCodec{
		metadata.CodecNone:   kgo.NoCompression(),
		metadata.CodecGzip:   kgo.GzipCompression(),
		metadata.CodecSnappy: kgo.SnappyCompression(),
		metadata.CodecLZ4:    kgo.Lz4Compression(),
		metadata.CodecZstd:   kgo.ZstdCompression(),
	}
	for codec, compression := range compressions {
		t.Run(codec.String(), func(t *testing.T) {
			cluster, client, ctx := startKafka(t, "sensors",
				kgo.ProducerBatchCompression(compression), kgo.ProducerLinger(20*time.Millisecond))
			var sent []byte
			cluster.ControlKey(int16(kmsg.Produce), func(r kmsg.Request) (kmsg.Response, error, bool) {
				cluster.KeepControl()
				for _, topic := range r.(*kmsg.ProduceRequest).Topics {
					for _, p := range topic.Partitions {
						sent = append(sent, p.Records...)
					}
				}
				return nil, nil, false
			})
			want := clientRecords(7)
			if err := client.ProduceSync(ctx, toKgo("sensors", want)...).FirstErr(); err != nil {
				t.Fatal(err)
			}
			got, compressed := decodeAll(t, sent, codec)
			mustEqual(t, got, want)
			if codec != metadata.CodecNone && !compressed {
				t.Error("the client sent no compressed batch")
			}
		})
	}
}

// decodeAll decodes several batches, each of which has base offset 0 as set by its producer.
func decodeAll(t *testing.T, batches []byte, codec metadata.Codec) (records []Record, compressed bool) {
	t.Helper()
	for len(batches) > 0 {
		_, encoded, rest, err := Cut(batches)
		if err != nil {
			t.Fatal(err)
		}
		h, err := Verify(encoded)
		if err != nil {
			t.Fatal(err)
		}
		if err := h.CheckProduced(); err != nil {
			t.Fatal(err)
		}
		compressed = compressed || h.Codec() == codec
		Stamp(encoded, int64(len(records)), 0)
		records = append(records, decode(t, encoded)...)
		batches = rest
	}
	return records, compressed
}

// A Kafka cluster accepts rewritten batches and returns their records to a consumer.
func TestKafkaAcceptsBatches(t *testing.T) {
	_, client, ctx := startKafka(t, "drained", kgo.ConsumeTopics("drained"), kgo.FetchMaxWait(100*time.Millisecond))
	var want []Record
	for i, codec := range codecs {
		records := clientRecords(uint64(i))
		encoded := build(t, codec, Producer{ID: 77, Epoch: 3, Sequence: 9}, records)
		Stamp(encoded, 4711, 12) // as stored on a gateway
		encoded, err := Rewrite{Producer: NoProducer, LeaderEpoch: -1}.Apply(nil, encoded)
		if err != nil {
			t.Fatal(err)
		}
		produce(t, ctx, client, "drained", encoded)
		want = append(want, records...)
	}
	var got []Record
	for len(got) < len(want) {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			t.Fatalf("after %d of %d records: %v", len(got), len(want), err)
		}
		fetches.EachRecord(func(r *kgo.Record) { got = append(got, fromKgo(r)) })
	}
	for i := range want {
		want[i].Offset = int64(i)
	}
	mustEqual(t, got, want)
}

func produce(t *testing.T, ctx context.Context, client *kgo.Client, topic string, encoded []byte) {
	t.Helper()
	req := kmsg.NewPtrProduceRequest()
	req.Acks, req.TimeoutMillis = -1, 10_000
	partition := kmsg.NewProduceRequestTopicPartition()
	partition.Records = encoded
	reqTopic := kmsg.NewProduceRequestTopic()
	reqTopic.Topic = topic
	reqTopic.TopicID = topicID(t, ctx, client, topic)
	reqTopic.Partitions = append(reqTopic.Partitions, partition)
	req.Topics = append(req.Topics, reqTopic)
	resp, err := req.RequestWith(ctx, client.Broker(0))
	if err != nil {
		t.Fatal(err)
	}
	if p := resp.Topics[0].Partitions[0]; p.ErrorCode != 0 {
		t.Fatalf("the cluster rejected the batch: error code %d", p.ErrorCode)
	}
}

func topicID(t *testing.T, ctx context.Context, client *kgo.Client, topic string) [16]byte {
	t.Helper()
	req := kmsg.NewPtrMetadataRequest()
	reqTopic := kmsg.NewMetadataRequestTopic()
	reqTopic.Topic = kmsg.StringPtr(topic)
	req.Topics = append(req.Topics, reqTopic)
	resp, err := req.RequestWith(ctx, client)
	if err != nil || len(resp.Topics) != 1 {
		t.Fatalf("metadata: %v", err)
	}
	return resp.Topics[0].TopicID
}

func toKgo(topic string, records []Record) (out []*kgo.Record) {
	for _, r := range records {
		k := &kgo.Record{Topic: topic, Timestamp: time.UnixMilli(r.Timestamp), Key: r.Key, Value: r.Value}
		for _, h := range r.Headers {
			k.Headers = append(k.Headers, kgo.RecordHeader{Key: h.Key, Value: h.Value})
		}
		out = append(out, k)
	}
	return out
}

func fromKgo(k *kgo.Record) Record {
	r := Record{Offset: k.Offset, Timestamp: k.Timestamp.UnixMilli(), Key: k.Key, Value: k.Value}
	for _, h := range k.Headers {
		r.Headers = append(r.Headers, RecordHeader{Key: h.Key, Value: h.Value})
	}
	return r
}
