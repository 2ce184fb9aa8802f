package segstore

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// fingerprint returns a hash of the files in a directory, including their modes and times.
func fingerprint(t *testing.T, dir string) string {
	t.Helper()
	sum := sha256.New()
	err := filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		info, err := d.Info()
		if err != nil {
			return err
		}
		fmt.Fprintln(sum, path, info.Mode(), info.ModTime())
		if d.IsDir() {
			return nil
		}
		text, err := os.ReadFile(path)
		sum.Write(text)
		return err
	})
	await.NoError(t, err)
	return fmt.Sprintf("%x", sum.Sum(nil))
}

// OpenDryRun finds all records whether or not another process has the store open, and modifies no files.
func TestOpenDryRun(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), SegmentBytes: MinSegmentBytes}
	s := openWithStream(t, cfg, 3)
	id := metadata.PartitionID{Stream: "a", Partition: 2}
	for i := range 200 {
		mustAppend(t, s.Log(id), fmt.Sprint(i))
	}
	for _, running := range []bool{true, false} {
		if !running {
			await.NoError(t, s.Close())
		}
		before := fingerprint(t, cfg.Dir)
		r, locked, err := OpenDryRun(cfg)
		if err != nil || locked != running {
			t.Fatalf("got running %v, error %v, want %v", locked, err, running)
		}
		if n := len(readValues(t, r.Log(id), 0)); n != 200 {
			t.Errorf("running %v: %d records, want 200", running, n)
		}
		if err := r.PutStream(testStream("a", 1)); err == nil {
			t.Errorf("running %v: fewer partitions were accepted, want an error", running)
		}
		if err := errors.Join(r.PutStream(testStream("a", 4)), r.Close()); err != nil {
			t.Error(err)
		}
		if fingerprint(t, cfg.Dir) != before {
			t.Errorf("running %v: the directory was changed, want no change", running)
		}
	}
}

func TestOpenDryRunOfNewStore(t *testing.T) {
	dir := t.TempDir()
	r, running, err := OpenDryRun(Config{Dir: filepath.Join(dir, "new", "store")})
	if err != nil || running {
		t.Fatalf("running %v, error %v; want false and none", running, err)
	}
	if err := errors.Join(r.PutStream(testStream("a", 1)), r.Close()); err != nil {
		t.Error(err)
	}
	if names, err := os.ReadDir(dir); err != nil || len(names) > 0 {
		t.Errorf("files %v, error %v; want none", names, err)
	}
	file := filepath.Join(dir, "file")
	await.NoError(t, os.WriteFile(file, nil, 0o600))
	for _, wrong := range []string{file, filepath.Join(file, "store")} {
		if _, _, err := OpenDryRun(Config{Dir: wrong}); err == nil {
			t.Errorf("store in %s: got no error, want one", wrong)
		}
	}
}
