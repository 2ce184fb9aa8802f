package replica

import (
	"errors"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/vfs"
)

// fakeDisk is a file system that can delay syncs and inject errors.
type fakeDisk struct {
	vfs.FS
	blockSyncs  atomic.Bool   // syncs block until unblock is closed
	unblock     chan struct{} // closed by the test
	full        atomic.Bool   // creating a file fails
	badSegments atomic.Bool   // segment reads fail
	badWrites   atomic.Bool   // writes fail
	beforeRead  atomic.Pointer[func() error]
}

type fakeFile struct {
	vfs.File
	disk *fakeDisk
	name string
}

func (disk *fakeDisk) Open(name string) (vfs.File, error) {
	f, err := disk.FS.Open(name)
	return fakeFile{f, disk, name}, err
}

func (disk *fakeDisk) OpenRead(name string) (vfs.File, error) {
	f, err := disk.FS.OpenRead(name)
	return fakeFile{f, disk, name}, err
}

func (f fakeFile) ReadAt(b []byte, at int64) (int, error) {
	if f.disk.badSegments.Load() && strings.HasSuffix(f.name, ".seg") {
		return 0, syscall.EIO
	}
	if read := f.disk.beforeRead.Load(); read != nil {
		if err := (*read)(); err != nil {
			return 0, err
		}
	}
	return f.File.ReadAt(b, at)
}

func (f fakeFile) WriteAt(b []byte, at int64) (int, error) {
	if f.disk.badWrites.Load() {
		return 0, syscall.EIO
	}
	return f.File.WriteAt(b, at)
}

var errFull = errors.New("no space left")

func (disk *fakeDisk) Create(name string) (vfs.File, error) {
	if disk.full.Load() {
		return nil, errFull
	}
	return disk.FS.Create(name)
}

func (f fakeFile) Sync() error {
	if f.disk.blockSyncs.Load() {
		<-f.disk.unblock
	}
	return f.File.Sync()
}

// A lagging follower gets both synced and unsynced batches in one response. Otherwise it would always be one
// commit behind under load.
func TestFetchReturnsSyncedAndUnsyncedBatches(t *testing.T) {
	disk := &fakeDisk{FS: vfs.OS, unblock: make(chan struct{})}
	store, err := segstore.Open(segstore.Config{Dir: t.TempDir(), FS: disk, MaxBytes: 64 << 20})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	if err := store.PutStream(metadata.DefaultStreamConfig("s")); err != nil {
		t.Fatal(err)
	}
	placed := make(chan struct{}, 8)
	l := &localReplica{log: store.Log(testPartition)}
	l.log.Replicate(func() { placed <- struct{}{} })
	d := &fakeProducer{id: 1}
	if _, err := store.Commit(segstore.Entry{Log: l.log, Batch: d.batch(t, 2)}, segstore.Entry{Log: l.log, Batch: d.batch(t, 1)}); err != nil {
		t.Fatal(err)
	}
	<-placed
	disk.blockSyncs.Store(true)
	done := make(chan struct{})
	store.Submit(&segstore.Group{
		Entries: []segstore.Entry{{Log: l.log, Batch: d.batch(t, 3)}, {Log: l.log, Batch: d.batch(t, 1)}},
		Done:    func(*segstore.Group) { close(done) },
	})
	<-placed
	for _, c := range []struct {
		offset int64
		size   int
		end    int64
	}{
		{0, 1 << 20, 7}, // synced and unsynced
		{3, 1 << 20, 7}, // only unsynced
		{0, 1, 2},       // one batch, even though it exceeds the limit
	} {
		records, err := l.read(c.offset, c.size)
		if err != nil {
			t.Fatal(err)
		}
		if end := endOf(t, records); end != c.end {
			t.Errorf("from %d with %d bytes: ends at %d, want %d", c.offset, c.size, end, c.end)
		}
	}
	disk.blockSyncs.Store(false)
	close(disk.unblock)
	<-done
}

// endOf returns the offset after the last batch. It fails the test if there is a gap between batches.
func endOf(t *testing.T, records []byte) int64 {
	t.Helper()
	next := int64(-1)
	for len(records) > 0 {
		_, one, rest, err := batch.Cut(records)
		if err != nil {
			t.Fatal(err)
		}
		h, err := batch.Verify(one)
		if err != nil {
			t.Fatal(err)
		}
		if next >= 0 && h.BaseOffset != next {
			t.Fatalf("a batch starts at %d, want %d", h.BaseOffset, next)
		}
		next, records = h.NextOffset(), rest
	}
	return next
}
