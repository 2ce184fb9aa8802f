package segstore

import (
	"crypto/rand"
	"math"
	"os"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/packed"
	"cistern/segstore/vfs"
)

func openStore(t testing.TB, cfg Config) *Store {
	t.Helper()
	s, err := Open(cfg)
	await.NoError(t, err)
	return s
}

// openWithStream opens a store with a stream named "a".
func openWithStream(t testing.TB, cfg Config, partitions int32) *Store {
	t.Helper()
	s := openStore(t, cfg)
	await.NoError(t, s.PutStream(testStream("a", partitions)))
	return s
}

func reopen(t testing.TB, s *Store) *Store {
	t.Helper()
	await.NoError(t, s.Close())
	return openStore(t, s.cfg)
}

// verbatim returns an entry with a batch already stamped by a leader.
func verbatim(g *Log, offset int64, epoch int32, b []byte) Entry {
	batch.Stamp(b, offset, epoch)
	return Entry{Log: g, Batch: b, Verbatim: true}
}

func mustCommit(t testing.TB, entries ...Entry) {
	t.Helper()
	_, err := entries[0].Log.store.Commit(entries...)
	await.NoError(t, err)
}

// mustAppend appends one batch.
func mustAppend(t testing.TB, g *Log, values ...string) {
	t.Helper()
	mustCommit(t, Entry{Log: g, Batch: makeBatch(t, values...)})
}

func mustPatch(t testing.TB, g *Log, batches []byte) {
	t.Helper()
	_, err := g.Patch(batches)
	await.NoError(t, err)
}

// verifyStore verifies a closed store and returns the report.
func verifyStore(t testing.TB, fsys vfs.FS, dir string) VerifyReport {
	t.Helper()
	n, err := inspect(fsys, dir)
	await.NoError(t, err)
	r, err := n.Verify(func(int) {})
	await.NoError(t, err)
	return r
}

// appendValue appends a batch with one record.
func appendValue(s *Store, g *Log, t testing.TB, v string) error {
	_, err := s.Commit(Entry{Log: g, Batch: makeBatch(t, v)})
	return err
}

func makeBatch(t testing.TB, values ...string) []byte {
	t.Helper()
	b := batch.NewBuilder(metadata.CodecNone)
	for i, v := range values {
		if _, err := b.Append(&batch.Record{Timestamp: int64(i), Key: []byte("k"), Value: []byte(v)}); err != nil {
			t.Fatal(err)
		}
	}
	out, err := b.AppendTo(nil, batch.NoProducer)
	await.NoError(t, err)
	return out
}

// readValues returns the values of all records at and after offset.
func readValues(t testing.TB, g *Log, offset int64) (out []string) {
	t.Helper()
	for offset < g.HighWatermark() {
		buf, err := g.Read(offset, nil, 4096)
		await.NoError(t, err)
		if len(buf) == 0 {
			t.Fatalf("read nothing at %d, want the records up to %d", offset, g.HighWatermark())
		}
		for len(buf) > 0 {
			_, one, rest, err := batch.Cut(buf)
			await.NoError(t, err)
			for r, err := range batch.Records(one, 1<<20) {
				await.NoError(t, err)
				if r.Offset >= offset {
					if r.Offset != offset {
						t.Fatalf("got a record at offset %d, want %d", r.Offset, offset)
					}
					out = append(out, string(r.Value))
					offset++
				}
			}
			buf = rest
		}
	}
	return out
}

// offsetsOf returns the offsets of all records in buf.
func offsetsOf(t testing.TB, buf []byte) (offsets []int64) {
	t.Helper()
	for len(buf) > 0 {
		_, one, rest, err := batch.Cut(buf)
		await.NoError(t, err)
		for r, err := range batch.Records(one, 1<<20) {
			await.NoError(t, err)
			offsets = append(offsets, r.Offset)
		}
		buf = rest
	}
	return offsets
}

func testStream(name string, partitions int32) metadata.StreamConfig {
	c := metadata.DefaultStreamConfig(name)
	c.Partitions = partitions
	return c
}

func flipBit(t testing.TB, path string, pos int64) {
	t.Helper()
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	await.NoError(t, err)
	defer f.Close()
	b := make([]byte, 1)
	if _, err := f.ReadAt(b, pos); err != nil {
		t.Fatal(err)
	}
	b[0] ^= 0x10
	if _, err := f.WriteAt(b, pos); err != nil {
		t.Fatal(err)
	}
}

// removeFreedPacks removes the packed files that are no longer needed, without waiting for a commit or for
// settleTime.
func (s *Store) removeFreedPacks() {
	s.freeReplacedPacks(math.MaxInt64)
	mark, _ := s.pool.mark()
	if s.SaveState() == nil {
		s.pool.mu.Lock()
		s.pool.durable = max(s.pool.durable, mark)
		s.pool.mu.Unlock()
		s.pool.removeFreedPacks()
	}
}

// forgetPacks clears the caches so that readers notice new damage in packed files.
func (s *Store) forgetPacks() {
	s.packReader.indexes = newLRUCache[*pack, []packed.Block](packIndexCacheBytes)
	s.packReader.blocks = newLRUCache[blockKey, []byte](blockCacheBytes)
	s.files.closeAll()
}

// noise returns n incompressible bytes, which repacking will skip.
func noise(n int) string {
	b := make([]byte, n)
	_, _ = rand.Read(b) // never fails
	return string(b)
}
