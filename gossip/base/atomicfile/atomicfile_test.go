package atomicfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"testing"
)

func TestWrite(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "file")
	wantContent := func(content string) {
		t.Helper()
		if got, err := os.ReadFile(path); err != nil || string(got) != content {
			t.Errorf("got %q, %v; want %q", got, err, content)
		}
		if names, err := os.ReadDir(dir); err != nil || len(names) != 1 {
			t.Errorf("the directory has %v, %v; want one file", names, err)
		}
	}
	if err := Create(path, func(f *os.File) error { _, err := f.WriteString("first"); return err }); err != nil {
		t.Fatal(err)
	}
	wantContent("first")
	if err := os.Symlink("/dev/null", filepath.Join(dir, ".file.new")); err != nil { // left over from a power loss
		t.Fatal(err)
	}
	if err := WriteBytes(path, []byte("second")); err != nil {
		t.Fatal(err)
	}
	wantContent("second")
	if err := Create(path, func(*os.File) error { return nil }); !errors.Is(err, fs.ErrExist) {
		t.Errorf("Create of an existing file: got %v, want %v", err, fs.ErrExist)
	}
	broken := errors.New("broken")
	if err := Write(path, func(f *os.File) error { f.WriteString("half"); return broken }); !errors.Is(err, broken) {
		t.Errorf("a failed write: got %v, want %v", err, broken)
	}
	wantContent("second")
	if info, err := os.Stat(path); err != nil || info.Mode() != 0o600 {
		t.Errorf("got %v, %v, want mode 0600", info.Mode(), err)
	}
}

func TestMkdirAllSyncsParents(t *testing.T) {
	dir := t.TempDir()
	var synced []string
	syncDir = func(dir string) error {
		synced = append(synced, dir)
		return SyncDir(dir)
	}
	defer func() { syncDir = SyncDir }()
	for _, c := range []struct {
		name string
		do   func() error
		want []string
	}{
		{"three directories", func() error { return MkdirAll(dir+"/a/b/c", 0o700) }, []string{dir, dir + "/a", dir + "/a/b"}},
		{"a fourth directory", func() error { return MkdirAll(dir+"/a/b/d", 0o700) }, []string{dir + "/a/b"}},
		{"an existing directory", func() error { return MkdirAll(dir+"/a/b/c/", 0o700) }, []string{dir + "/a/b"}},
		{"a file", func() error { return WriteBytes(dir+"/a/file", nil) }, []string{dir + "/a"}},
	} {
		synced = nil
		if err := c.do(); err != nil || !slices.Equal(synced, c.want) {
			t.Errorf("%s: synced %q, %v; want %q", c.name, synced, err, c.want)
		}
	}
	if err := MkdirAll(dir+"/a/file/b", 0o700); err == nil {
		t.Error("MkdirAll created a directory inside a file")
	}
}
