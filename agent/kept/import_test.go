package kept

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/agent/api"
	"cistern/bridge/drain"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
	"cistern/segstore/vfs"
)

func single(t *testing.T, r *batch.Record) []byte {
	t.Helper()
	builder := batch.NewBuilder(metadata.CodecNone)
	_, err := builder.Append(r)
	await.NoError(t, err)
	b, err := builder.AppendTo(nil, batch.NoProducer)
	await.NoError(t, err)
	return b
}

// putLog appends batches to a partition of a stream that only this store has.
func putLog(t *testing.T, store *segstore.Store, id metadata.PartitionID, batches ...[]byte) {
	t.Helper()
	c := metadata.DefaultStreamConfig(id.Stream)
	c.Partitions = 2
	await.NoError(t, store.PutStream(c))
	for _, b := range batches {
		_, err := store.Commit(segstore.Entry{Log: store.Log(id), Batch: b})
		await.NoError(t, err)
	}
}

func batchesOf(t *testing.T, log *segstore.Log) (all [][]byte) {
	t.Helper()
	for reader := (logreader.Reader{Log: log}); reader.Next < log.HighWatermark(); await.NoError(t, reader.Err) {
		for b := range reader.Batches() {
			all = append(all, append([]byte(nil), b.Encoded...))
		}
	}
	return all
}

// Gateways bring orphaned copies of the queues, with records that the site has, that it has already sent, and that it lacks.
func TestImportOfOrphanedQueues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		s.reject(0, 0, 5, "a0")
		s.allow("a0")
		s.retry(0)
		s.reject(0, 5, 10, "a0")
		s.add(0, deadLetter(t, 0, 1, 1))
		s.settle()
		messages, letters := batchesOf(t, s.at(0).Messages.log(arrivals)), batchesOf(t, s.at(0).Letters.log(0))

		extra := deadLetter(t, 0, 2, 2)
		n := note{Origin: extra.Partition, Branch: extra.Branch, First: 2, Next: 3, Reason: extra.Reason, Detail: extra.Detail}
		letters = append(letters, single(t, &batch.Record{Value: extra.Batch, Headers: []batch.RecordHeader{{Key: noteHeader, Value: encode(n)}}}))
		for gateway, own := range [][][]byte{nil, {single(t, rejected("a0", 10))}} {
			store := s.Gateways[gateway].Store
			putLog(t, store, metadata.PartitionID{Stream: metadata.OrphanName(1, metadata.KeptMessagesStream)}, append(messages, own...)...)
			putLog(t, store, metadata.PartitionID{Stream: metadata.OrphanName(2, metadata.DeadLettersStream)}, letters...)
		}
		if letters, messages := s.at(1).Unreplicated(); letters != 2 || messages != 11 {
			t.Errorf("before the import: got %d letters and %d messages that only one gateway has, want 2 and 11", letters, messages)
		}

		s.expectLetters("device-1 mqtt/0", "device-2 mqtt/0")
		await.NoError(t, s.at(1).AwaitImports(t.Context()))
		s.retry(2)
		s.expectWaiting(0)
		expectStored(t, s, map[string][]int{"a0": numbers(0, 11)})
	})
}

// When its logs are orphaned, a gateway imports only what was still waiting, and nothing if its previous site has that.
func TestBookmarkMovesWithTheLog(t *testing.T) {
	for isLeftToSite, want := range map[bool]int64{false: 2, true: 0} {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t, 1)
			s.reject(0, 0, 3, "a0")
			s.allow("a0")
			s.retry(0)
			s.reject(0, 3, 5, "a0")
			s.settle()
			store := s.Gateways[0].Store
			if isLeftToSite {
				await.NoError(t, LeaveToSite(store))
			}
			orphan, err := store.OrphanStream(metadata.KeptMessagesStream)
			await.NoError(t, err)
			if _, got := s.at(0).Unreplicated(); got != want {
				t.Errorf("left to the site %v: got %d messages to import, want %d", isLeftToSite, got, want)
			}
			if released := store.Log(metadata.PartitionID{Stream: orphan}).Released(); released != 3 {
				t.Errorf("retention may delete %d messages of the orphaned log, want the 3 that were sent", released)
			}
		})
	}
}

// The power fails while a gateway imports the rejected messages of 0.10.0.
func TestImportIsRepeatedAfterACrash(t *testing.T) {
	for delay := time.Duration(0); delay < 200*time.Millisecond; delay += 7 * time.Millisecond {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t, 1)
			g := s.Gateways[0]
			for n := range 40 {
				putLog(t, g.Store, metadata.PartitionID{Stream: metadata.RejectedStream}, single(t, rejected("a0", n)))
			}
			await.NoError(t, s.at(0).Messages.create(t.Context()))
			s.SlowDown(10 * time.Millisecond)
			for s.at(0).Messages.log(arrivals).EndOffset() == 0 {
				time.Sleep(time.Millisecond)
			}
			time.Sleep(delay)
			s.Crash(g, uint64(delay))
			s.Start(g)
			s.settle()
			s.allow("a0")
			s.retry(0)
			s.expectWaiting(0)
			expectStored(t, s, map[string][]int{"a0": numbers(0, 40)})
		})
	}
}

// writeOldDLQ writes a dead-letter store like that of 0.10.0, with a retry that has sent one record of its batch. The fixtures in
// cross/e2e/site have a real one, but only with a plain letter. It returns the partition of the retry.
func writeOldDLQ(t *testing.T, dir string) metadata.PartitionID {
	store, err := segstore.Open(segstore.Config{Dir: filepath.Join(dir, oldDir), FS: vfs.OS, Clock: segstore.Clock{Sleep: func(time.Duration) {}}})
	await.NoError(t, err)
	put := func(name string, first, next, records int64, b []byte) {
		n := oldNote{Rejection: api.Rejection{Reason: "MESSAGE_TOO_LARGE", Detail: "too large", Records: records}, First: first, Next: next}
		putLog(t, store, metadata.PartitionID{Stream: name, Partition: 1}, single(t, &batch.Record{Value: encode(n)}))
		putLog(t, store, metadata.PartitionID{Stream: name}, b)
	}
	put("cistern.1.mqtt", 0, 2, 2, batchOf(t, 10, 11))
	orphan, err := store.OrphanStream("cistern.1.mqtt")
	await.NoError(t, err)
	put("cistern.1.mqtt", 0, 1, 1, batchOf(t, 20, 20))
	put("cistern.1.mqtt", 1, 2, 1, batchOf(t, 21, 21))
	put("cistern.0x.mqtt", 0, 1, 3, single(t, &batch.Record{Value: []byte("damaged")}))
	await.NoError(t, store.Close())
	number, _, _ := strings.Cut(strings.TrimPrefix(orphan, metadata.OrphanPrefix), ".")
	return metadata.PartitionID{Stream: fmt.Sprintf("cistern.orphan.retry-%x-%s.mqtt", store.ID(), number), Partition: 1}
}

func TestMigration(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		g := s.Gateways[0]
		cursorKey := drain.StateKey(writeOldDLQ(t, s.dir))
		await.NoError(t, g.Store.State().PutSync(cursorKey, drain.EncodeCursor(drain.NewCursor(1))))
		s.Stop(g)
		s.Start(g)
		s.expectLetters("device-11 mqtt/1", "device-20 mqtt/1", "device-21 mqtt/1", " mqtt/0")
		if got := s.status(0).DLQ; got.Records != 6 || got.Unreplicated > 0 {
			t.Errorf("got the status %+v, want 6 replicated records", got)
		}
		if _, err := os.Stat(filepath.Join(s.dir, oldDir)); !errors.Is(err, fs.ErrNotExist) || g.Store.State().Get(cursorKey) != nil {
			t.Errorf("the old store or its cursor is still there: %v", err)
		}
	})
}

// Neither the status nor a command mistakes a store that can't be opened for an empty one.
func TestMigrationOfUnreadableStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1, func(s *testSite) {
			await.NoError(t, os.Mkdir(filepath.Join(s.dir, oldDir), 0o700))
			await.NoError(t, os.WriteFile(filepath.Join(s.dir, oldDir, "segments"), nil, 0o600))
		})
		err := s.at(0).TailLetters(t.Context(), api.TailQuery{Filter: "#"}, nil)
		if got := s.status(0).DLQ; err == nil || got == nil || !strings.Contains(got.Problem, "delete "+filepath.Join(s.dir, oldDir)) {
			t.Errorf("got the error %v and the status %+v, want the problem in both", err, got)
		}
		await.NoError(t, os.RemoveAll(filepath.Join(s.dir, oldDir)))
		s.expectLetters()
	})
}
