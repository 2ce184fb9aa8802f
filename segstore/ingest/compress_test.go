package ingest

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

func TestBatchesAreCompressedToSavePages(t *testing.T) {
	for _, test := range []struct {
		name       string
		readings   []int // readings per partition, in one commit
		compressed []bool
	}{
		{"a few readings", []int{5}, []bool{false}},
		{"nearly a page", []int{25}, []bool{false}},
		{"more than a page", []int{30}, []bool{true}},
		{"partitions that share a page", []int{10, 10, 3}, []bool{false, false, false}},
		{"partitions that would take two pages", []int{15, 15, 1}, []bool{true, true, false}},
		{"space after a large batch", []int{5, 50, 5}, []bool{false, true, false}},
		{"no space after a large batch", []int{13, 50, 13}, []bool{true, true, true}},
	} {
		for _, codec := range []metadata.Codec{metadata.CodecGzip, metadata.CodecSnappy, metadata.CodecLZ4, metadata.CodecZstd} {
			t.Run(fmt.Sprint(test.name, "/", codec), func(t *testing.T) {
				var want []metadata.Codec
				for _, compressed := range test.compressed {
					want = append(want, map[bool]metadata.Codec{true: codec, false: metadata.CodecNone}[compressed])
				}
				if got := commitReadings(t, codec, test.readings); !slices.Equal(got, want) {
					t.Errorf("batches of %v readings: got codecs %v, want %v", test.readings, got, want)
				}
			})
		}
	}
}

// A gateway's part of a shared commit fits in a page, but the whole commit may not. Compressing it needlessly would make
// a backlog larger.
func TestOtherGatewaysBatchesCountTowardThePage(t *testing.T) {
	const readings = 15 // two fifths of a page
	for _, test := range []struct {
		name     string
		gateways int
		others   int64 // records from them in each commit
		backlog  int
		want     metadata.Codec
	}{
		{"all devices on one gateway", 3, 0, 0, metadata.CodecNone},
		{"a few on the others", 3, readings / 2, 0, metadata.CodecNone},
		{"as many on each", 3, 2 * readings, 0, metadata.CodecSnappy},
		{"a short outage", 3, 2 * readings, longBacklog - 1, metadata.CodecSnappy},
		{"a long outage", 3, 2 * readings, longBacklog, metadata.CodecNone},
		{"most on the other one", 2, 10 * readings, 0, metadata.CodecNone},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newCard(t, test.gateways)
			config, _ := c.journal.Stream("auto")
			config.Codec = metadata.CodecSnappy
			c.journal.setConfig(config)
			c.journal.others = test.others
			addBacklog(t, c.cfg.Budget.store, config, test.backlog)
			c.afterOthers()
			for range 3 {
				for range readings - 1 {
					c.send("auto", unawaited)
				}
				<-c.send("auto", Sender{Client: "last", Patience: Unawaited})
			}
			if got := c.journal.codec; got != test.want {
				t.Errorf("%s: got codec %v, want %v", test.name, got, test.want)
			}
		})
	}
}

// addBacklog stores undrained records in a new stream.
func addBacklog(t *testing.T, s *segstore.Store, stream metadata.StreamConfig, records int) {
	await.NoError(t, s.PutStream(stream))
	for chunk := range slices.Chunk(make([]batch.Record, records), 10_000) {
		b := batch.NewBuilder(metadata.CodecNone)
		for i := range chunk {
			_, err := b.Append(&chunk[i])
			await.NoError(t, err)
		}
		data, err := b.AppendTo(nil, batch.NoProducer)
		await.NoError(t, err)
		_, err = s.Commit(segstore.Entry{Log: s.Log(metadata.PartitionID{Stream: stream.Name}), Batch: data})
		await.NoError(t, err)
	}
}

func TestGzipLevel(t *testing.T) {
	waiting := func(bytes int, hasWindow bool) *pendingBatch {
		b := &pendingBatch{builder: new(batch.Builder), hasWindow: hasWindow}
		if _, err := b.builder.Append(&batch.Record{Value: make([]byte, bytes)}); err != nil {
			t.Fatal(err)
		}
		return b
	}
	for _, test := range []struct {
		name    string
		batches []*pendingBatch
		want    int
	}{
		{"a commit window", []*pendingBatch{waiting(10<<10, true)}, thoroughLevel},
		{"one batch is urgent", []*pendingBatch{waiting(10<<10, true), waiting(100, false)}, 0},
		{"a large commit", []*pendingBatch{waiting(40<<10, true), waiting(40<<10, true)}, 0},
	} {
		if got := gzipLevel(&group{batches: test.batches}); got != test.want {
			t.Errorf("%s: got level %d, want %d", test.name, got, test.want)
		}
	}
}

// commitReadings stores a batch of roughly 150-byte readings in each partition, in one commit, and returns
// the batches' codecs.
func commitReadings(t *testing.T, codec metadata.Codec, readings []int) (codecs []metadata.Codec) {
	t.Helper()
	c := stream("a", int32(len(readings)), time.Second)
	c.Codec = codec
	s := openStore(t, c)
	acc := New(Config{Store: s})
	for i, n := range readings {
		for k := range n {
			r := batch.Record{Key: []byte("shop/lathe-1/x_position"), Value: fmt.Appendf(nil,
				`{"seq":%6d,"time":"2026-03-02T08:00:00.614Z","machine":"lathe-1","item":"x_position","unit":"mm","value":75.%05d}`, k, k*7919%100000)}
			if err := acc.Append(t.Context(), metadata.PartitionID{Stream: "a", Partition: int32(i)}, &r, nil, 0); err != nil {
				t.Fatal(err)
			}
		}
	}
	acc.Close() // commits without waiting for the window
	for i, n := range readings {
		stored, err := s.Log(metadata.PartitionID{Stream: "a", Partition: int32(i)}).Read(0, nil, 1)
		if err != nil {
			t.Fatal(err)
		}
		h, err := batch.Verify(stored)
		if err != nil || int(h.Count) != n {
			t.Fatalf("partition %d: got a batch of %d records, want %d; error: %v", i, h.Count, n, err)
		}
		codecs = append(codecs, h.Codec())
	}
	return codecs
}

// The bit hides a batch from the index of retained messages, so one retained record anywhere must prevent it.
// Batches are reused, and must not inherit the result.
func TestNoneRetained(t *testing.T) {
	const records = 100
	p := metadata.PartitionID{Stream: "a"}
	synctest.Test(t, func(t *testing.T) {
		s := openStore(t, stream("a", 1, time.Second))
		acc := New(Config{Store: s})
		defer acc.Close()
		for _, retained := range []int{-1, 0, -1, -1, records / 2, records - 1, -1, -1} {
			first := s.Log(p).HighWatermark()
			for n := range records {
				r := batch.Record{Value: make([]byte, 100)}
				if n == retained {
					r.Headers = []batch.RecordHeader{{Key: "other"}, {Key: batch.HeaderRetain, Value: []byte("1")}}
				}
				await.NoError(t, acc.Append(t.Context(), p, &r, nil, 0))
			}
			time.Sleep(2 * time.Second)
			stored, err := s.Log(p).Read(first, nil, 1)
			await.NoError(t, err)
			if h, err := batch.Verify(stored); err != nil || h.Count != records || h.NoneRetained() != (retained < 0) {
				t.Errorf("record %d is retained: got %d records, NoneRetained %t, error %v", retained, h.Count, h.NoneRetained(), err)
			}
		}
	})
}
