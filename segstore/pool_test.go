package segstore

import (
	"os"
	"strings"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/vfs"
)

// allocatingFS counts the files that are created, and how many of them are allocated.
type allocatingFS struct {
	vfs.FS
	created, allocated int
	err                error // returned by Allocate
}

type allocatedFile struct {
	vfs.Allocator
	fs *allocatingFS
}

func (fs *allocatingFS) Create(name string) (vfs.File, error) {
	f, err := fs.FS.Create(name)
	if err != nil || !strings.Contains(name, slotSuffix) {
		return f, err
	}
	fs.created++
	return allocatedFile{f.(vfs.Allocator), fs}, nil
}

func (f allocatedFile) Allocate(size int64) error {
	if f.fs.err != nil {
		return f.fs.err
	}
	f.fs.allocated++
	return f.Allocator.Allocate(size)
}

// While commits are large, new files are allocated instead of zero-filled if the file system supports it.
// Their records survive a crash like any others.
func TestLargeCommitsAreWrittenOnce(t *testing.T) {
	const segmentBytes, segments = 512 << 10, 8
	for name, test := range map[string]struct {
		commitBytes int
		err         error
		allocated   bool
	}{
		"large":              {commitBytes: largeCommitBytes, allocated: true},
		"small":              {commitBytes: largeCommitBytes / 2},
		"without allocation": {commitBytes: largeCommitBytes, err: os.ErrInvalid},
	} {
		fs, dir, crashed := &allocatingFS{FS: vfs.OS, err: test.err}, t.TempDir(), t.TempDir()
		s := openWithStream(t, Config{FS: fs, Dir: dir, SegmentBytes: segmentBytes}, 1)
		id, records := metadata.PartitionID{Stream: "a"}, segments*segmentBytes/test.commitBytes
		for range records {
			mustAppend(t, s.Log(id), strings.Repeat("x", test.commitBytes))
		}
		if test.allocated != (fs.allocated > 0) || (test.allocated && fs.allocated < fs.created/2) {
			t.Errorf("%s: %d of %d files were only allocated", name, fs.allocated, fs.created)
		}
		await.NoError(t, os.CopyFS(crashed, os.DirFS(dir)))
		again := openStore(t, Config{Dir: crashed, SegmentBytes: segmentBytes})
		if got := len(readValues(t, again.Log(id), 0)); got != records || again.Stats().Damaged > 0 {
			t.Errorf("%s: %d of %d records after a crash, %d damaged ranges", name, got, records, again.Stats().Damaged)
		}
		s.Close()
		again.Close()
	}
}
