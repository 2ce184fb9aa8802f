package export

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"

	"cistern/bridge/record"
	"cistern/bridge/transfer"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/forward"
	"cistern/segstore/ingest"
)

// testChunk returns an exported chunk of n records starting at offset first, three per batch. Their values
// are their offsets.
func testChunk(t *testing.T, first, n int64) transfer.Chunk {
	t.Helper()
	c := transfer.Chunk{Export: "0123456789abcdef", Origin: transfer.Origin{Site: "north", Gateway: "g1"}, Partition: metadata.PartitionID{Stream: "mqtt", Partition: 2}}
	b := batch.NewBuilder(metadata.CodecZstd)
	for o := first; o < first+n; o += 3 {
		b.Reset()
		for i := o; i < min(o+3, first+n); i++ {
			r := batch.Record{Timestamp: 1_700_000_000_000 + i, Key: fmt.Appendf(nil, "d%d", i%5), Value: fmt.Append(nil, i),
				Headers: []batch.RecordHeader{{Key: "own", Value: []byte("x")}}}
			if full, err := b.Append(&r); full || err != nil {
				t.Fatal(full, err)
			}
		}
		one, err := b.AppendTo(nil, batch.NoProducer)
		if err != nil {
			t.Fatal(err)
		}
		batch.Stamp(one, o, 0)
		c.Batches = append(c.Batches, one...)
	}
	return c
}

// storedByKey returns the values of a stream's records in order, by key. It also checks their headers and partitions.
func storedByKey(t *testing.T, a *Destination, stream string) map[string][]string {
	t.Helper()
	all := map[string][]string{}
	for _, log := range a.Store.Logs() {
		if log.Partition().Stream != stream {
			continue
		}
		for next := log.StartOffset(); next < log.HighWatermark(); {
			b, err := log.Read(next, nil, 1<<20)
			if err != nil {
				t.Fatal(err)
			}
			if _, _, err := eachRecord(b, func(r *batch.Record) error {
				next = r.Offset + 1
				all[string(r.Key)] = append(all[string(r.Key)], string(r.Value))
				want := "north/mqtt/2/" + string(r.Value) + "/g1"
				if n := len(r.Headers); n != 2 || r.Headers[0].Key != "own" || r.Headers[1].Key != record.HeaderImported || string(r.Headers[1].Value) != want {
					t.Errorf("offset %d: got headers %q, want %q", r.Offset, r.Headers, want)
				}
				if got := metadata.PartitionFor(r.Key, 3); got != log.Partition().Partition || r.Timestamp%1_000_000 >= 1000 {
					t.Errorf("key %s: got %s, time %d; want partition %d", r.Key, log.Partition(), r.Timestamp, got)
				}
				return nil
			}); err != nil {
				t.Fatal(err)
			}
		}
	}
	return all
}

// wantRecords checks that the first n records are stored exactly once and in order.
func wantRecords(t *testing.T, a *Destination, name string, n int64) {
	t.Helper()
	got := storedByKey(t, a, "mqtt")
	for d := range int64(5) {
		var want []string
		for i := d; i < n; i += 5 {
			want = append(want, fmt.Sprint(i))
		}
		if key := fmt.Sprintf("d%d", d); !slices.Equal(got[key], want) {
			t.Errorf("%s: key %s: got %q, want %q", name, key, got[key], want)
		}
	}
}

// newDestination returns a gateway with the stream mqtt, which has three partitions.
func newDestination(t *testing.T) *Destination {
	t.Helper()
	store, err := segstore.Open(segstore.Config{Dir: t.TempDir(), Logger: slog.New(slog.DiscardHandler)})
	if err != nil {
		t.Fatal(err)
	}
	d := &Destination{Store: store, Records: ingest.New(ingest.Config{Store: store, CheckLarge: func(int) error { return nil }})}
	t.Cleanup(func() { d.Records.Close(); store.Close() })
	d.Stream = func(name string) metadata.StreamConfig { c, _ := store.Stream(name); return c }
	c := metadata.DefaultStreamConfig("mqtt")
	c.Partitions = 3
	if err := store.PutStream(c); err != nil {
		t.Fatal(err)
	}
	return d
}

// importChunk imports a chunk and checks the number of new records.
func (d *Destination) importChunk(t *testing.T, chunk transfer.Chunk, records int64) {
	t.Helper()
	if got, err := d.Import(t.Context(), chunk); err != nil || got.Records != records || got.Bytes != int64(len(chunk.Batches)) {
		t.Fatalf("import: got %+v, %v; want %d new records", got, err, records)
	}
}

func TestImportStoresRecordsOnce(t *testing.T) {
	c := newDestination(t)
	for first := int64(0); first < 60; first += 12 {
		c.importChunk(t, testChunk(t, first, 12), 12)
	}
	wantRecords(t, c, "first import", 60)
	// Chunks with records that are already stored.
	c.importChunk(t, testChunk(t, 0, 12), 0)
	c.importChunk(t, testChunk(t, 48, 12), 0)
	c.importChunk(t, testChunk(t, 51, 12), 3)
	wantRecords(t, c, "repeated chunks", 63)
	// A truncated batch is imported with the next chunk.
	cut := testChunk(t, 63, 6)
	size := len(cut.Batches)
	cut.Batches = cut.Batches[:size-1]
	if got, err := c.Import(t.Context(), cut); err != nil || got.Records != 3 || got.Next != 66 || got.Bytes >= int64(size) {
		t.Errorf("import of a truncated chunk: got %+v, %v; want 3 records", got, err)
	}
	wantRecords(t, c, "truncated chunk", 66)
	// Records before From are skipped, and so are drained ones.
	next := testChunk(t, 66, 12)
	next.From, next.Drained = 69, []transfer.Span{{FirstOffset: 70, LastOffset: 77}}
	c.importChunk(t, next, 1)
}

// interruptImport simulates an interrupted import. It saves the checkpoint for the chunk named whole, but
// only imports the records in the chunk named stored.
func (d *Destination) interruptImport(t *testing.T, whole, stored transfer.Chunk) {
	t.Helper()
	in, key := incoming{Chunk: stored, stream: d.Stream("mqtt")}, importKeyPrefix+whole.Export+"/"+whole.Partition.String()
	n, err := d.loadCheckpoint(key)
	if err != nil {
		t.Fatal(err)
	}
	n.Ends = d.ends(in.stream)
	if err := d.Store.State().PutSync(key, n.encode()); err != nil {
		t.Fatal(err)
	}
	if len(stored.Batches) > 0 {
		_, err = d.appendChunk(t.Context(), &in)
	}
	if err != nil {
		t.Fatal(err)
	}
	d.lastImport = ""
}

// The gateway fails in the middle of a chunk. When the chunk is sent again, all records are stored exactly
// once and in order.
func TestImportAfterCrash(t *testing.T) {
	for stored := int64(0); stored <= 30; stored += 3 {
		c := newDestination(t)
		c.importChunk(t, testChunk(t, 0, 30), 30)
		c.interruptImport(t, testChunk(t, 30, 30), testChunk(t, 30, stored))
		// The new chunks have a different size.
		for first := int64(30); first < 75; first += 9 {
			if _, err := c.Import(t.Context(), testChunk(t, first, 9)); err != nil {
				t.Fatal(err)
			}
		}
		wantRecords(t, c, fmt.Sprintf("crash after %d records", stored), 75)
	}
}

// After a failure, the command resends the whole file, including the chunks that were already acknowledged.
func TestImportResumesFromStartOfFile(t *testing.T) {
	c := newDestination(t)
	c.importChunk(t, testChunk(t, 0, 30), 30)
	c.interruptImport(t, testChunk(t, 30, 30), testChunk(t, 30, 12))
	c.importChunk(t, testChunk(t, 0, 30), 0)
	c.importChunk(t, testChunk(t, 30, 30), 18)
	wantRecords(t, c, "continued import", 60)
}

// An import from one gateway is interrupted by an import from another. Their records have the same origin and
// offsets, but all of them are stored.
func TestImportFromTwoGatewaysWithSameName(t *testing.T) {
	c := newDestination(t)
	first, second := testChunk(t, 0, 15), testChunk(t, 0, 15)
	second.Export = "fedcba9876543210"
	b := batch.NewBuilder(metadata.CodecZstd)
	for i := range int64(15) {
		if full, err := b.Append(&batch.Record{Timestamp: 1_700_000_000_000 + i, Key: fmt.Appendf(nil, "d%d", i%5), Value: []byte("other")}); full || err != nil {
			t.Fatal(full, err)
		}
	}
	second.Batches, _ = b.AppendTo(nil, batch.NoProducer)
	c.interruptImport(t, first, testChunk(t, 0, 0))
	c.importChunk(t, second, 15)
	c.importChunk(t, first, 15)
}

func TestImportCheckpointsAreBounded(t *testing.T) {
	c := newDestination(t)
	first, other := testChunk(t, 0, 6), testChunk(t, 0, 6)
	other.Partition.Partition++
	c.importChunk(t, first, 6)
	for i := 1; i < maxImportCheckpoints; i++ {
		c.Store.State().Put(fmt.Sprintf("%s%016x/mqtt/2", importKeyPrefix, i), []byte("a note"))
	}
	c.importChunk(t, other, 6)
	c.importChunk(t, first, 0)
	c.importChunk(t, other, 0)
	if n := len(c.Store.State().Keys(importKeyPrefix)); n != 2 {
		t.Errorf("got %d checkpoints, want 2", n)
	}
}

// A canceled import still waits for its records, so the next import finds them.
func TestImportAfterCancel(t *testing.T) {
	c := newDestination(t)
	for range 20 {
		ctx, cancel := context.WithCancel(t.Context())
		cancel()
		if _, err := c.Import(ctx, testChunk(t, 0, 30)); err != nil && !errors.Is(err, context.Canceled) {
			t.Fatal(err)
		}
	}
	if _, err := c.Import(t.Context(), testChunk(t, 0, 30)); err != nil {
		t.Fatal(err)
	}
	wantRecords(t, c, "canceled imports", 30)
}

// Records that were parked on another gateway are stored exactly once, in their original stream.
func TestImportParkedRecords(t *testing.T) {
	c := newDestination(t)
	parked := func(first, n int64) transfer.Chunk {
		chunk := testChunk(t, first, n)
		chunk.Partition.Stream = forward.ParkedPrefix + "mqtt"
		return chunk
	}
	c.importChunk(t, testChunk(t, 0, 30), 30)
	c.importChunk(t, parked(0, 12), 12)
	c.importChunk(t, parked(0, 12), 0)
	c.interruptImport(t, parked(12, 12), parked(12, 6))
	c.importChunk(t, parked(12, 12), 6)
	for _, log := range c.Store.Logs() {
		if log.Partition().Stream != "mqtt" {
			t.Errorf("got a log of %s, want only mqtt", log.Partition())
		}
	}
}

func TestImportRejectsInvalidChunks(t *testing.T) {
	c := newDestination(t)
	damaged, other, empty, reserved := testChunk(t, 0, 9), testChunk(t, 0, 9), testChunk(t, 0, 0), testChunk(t, 0, 9)
	damaged.Batches[90] ^= 1
	other.Partition.Stream = "other"
	reserved.Partition.Stream = metadata.ReservedPrefix + "x"
	short := testChunk(t, 0, 3)
	short.Batches = short.Batches[:len(short.Batches)-1]
	for want, chunk := range map[string]transfer.Chunk{
		"checksum": damaged, "declare it in the configuration": other, "0 bytes": empty, `no stream "cistern.x"`: reserved, "truncated": short,
	} {
		if _, err := c.Import(t.Context(), chunk); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got error %v, want %q", err, want)
		}
	}
	wantRecords(t, c, "invalid chunks", 0)
}

// A picture in an export does not prevent importing it into a drained stream.
func TestImportOfPicture(t *testing.T) {
	b, picture := batch.NewBuilder(metadata.CodecNone), make([]byte, metadata.MaxLargeBatchBytes-1000)
	rand.Read(picture)
	_, err := b.Append(&batch.Record{Key: []byte("plant/door"), Value: picture})
	chunk := testChunk(t, 0, 0)
	if err == nil {
		chunk.Batches, err = b.AppendTo(nil, batch.NoProducer)
	}
	if err != nil {
		t.Fatal(err)
	}
	c := newDestination(t)
	c.importChunk(t, chunk, 1)
	c.importChunk(t, testChunk(t, 1, 3), 3)
}

// A record that has no space for its origin still gets the header that hides it from subscribers.
func TestImportMarksLargestRecord(t *testing.T) {
	r := batch.Record{Key: []byte("plant/door")}
	r.Value = make([]byte, metadata.MaxLargeBatchBytes-batch.SingleRecordSize(&r)-25)
	b, chunk := batch.NewBuilder(metadata.CodecSnappy), testChunk(t, 0, 0)
	_, err := b.Append(&r)
	if err == nil {
		chunk.Batches, err = b.AppendTo(nil, batch.NoProducer)
	}
	if err != nil {
		t.Fatal(err)
	}
	c := newDestination(t)
	c.importChunk(t, chunk, 1)
	stored, _ := c.Store.Log(metadata.PartitionID{Stream: "mqtt", Partition: metadata.PartitionFor(r.Key, 3)}).Read(0, nil, 1)
	marked := false
	if _, _, err := eachRecord(stored, func(r *batch.Record) error { marked = record.IsCopy(r); return nil }); err != nil || !marked {
		t.Errorf("the stored record is marked: %v, %v; want true", marked, err)
	}
}

// Imported commands would move the downlink's position back, making it redeliver old commands.
func TestImportRejectsCommands(t *testing.T) {
	c, chunk := newDestination(t), testChunk(t, 0, 3)
	if err := c.Store.PutStream(metadata.DefaultStreamConfig(metadata.CommandsStream)); err != nil {
		t.Fatal(err)
	}
	chunk.Partition.Stream = metadata.CommandsStream
	if got, err := c.Import(t.Context(), chunk); err == nil || got.Records > 0 {
		t.Errorf("got %+v, %v; want an error", got, err)
	}
}
