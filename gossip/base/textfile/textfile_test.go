package textfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"
)

func TestRead(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	for text, want := range map[string]string{
		"größe\n":               "größe\n",
		"\ufeffa\r\n":           "a\r\n",
		"\xff\xfea\x00\xe4\x00": "aä",
		"\xfe\xff\x00a\x00\xe4": "aä",
		"a\x00b\x00":            "ab",
		"":                      "",
	} {
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if got, err := Read(path, 100); err != nil || string(got) != want {
			t.Errorf("%q: got %q, %v; want %q", text, got, err, want)
		}
	}
	if err := os.WriteFile(path, make([]byte, 101), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, err := Read(path, 100); err == nil {
		t.Error("Read accepted a file that is too large")
	}
	if _, err := Read("/dev/zero", 100); err == nil {
		t.Error("Read accepted an endless file")
	}
}

func TestWatch(t *testing.T) {
	dir := t.TempDir()
	a, b := filepath.Join(dir, "a"), filepath.Join(dir, "b")
	synctest.Test(t, func(t *testing.T) {
		write := func(path, text string, age time.Duration) {
			t.Helper()
			at := time.Now().Add(-age)
			if err := errors.Join(os.WriteFile(path, []byte(text), 0o600), os.Chtimes(path, at, at)); err != nil {
				t.Fatal(err)
			}
		}
		write(a, "1", time.Hour)
		write(b, "1", time.Hour)
		w := NewWatch(a, b)
		check := func(step string, want bool) {
			t.Helper()
			time.Sleep(checkInterval)
			if got, err := w.Changed(); got != want || err != nil {
				t.Errorf("%s: changed is %v, %v; want %v", step, got, err, want)
			}
		}
		check("first", true)
		check("same", false)
		write(b, "2", time.Minute)
		if changed, _ := w.Changed(); changed {
			t.Error("the files were checked again before checkInterval")
		}
		check("different modification time", true)
		check("same", false)
		write(a, "3", 0)
		check("just written", true)
		write(a, "4", checkInterval) // same mtime on a file system with coarse timestamps
		check("written again", true)
		check("same", false)
		if err := os.Chmod(a, 0o640); err != nil {
			t.Fatal(err)
		}
		check("different mode", true)
		check("same", false)

		if err := os.Remove(a); err != nil {
			t.Fatal(err)
		}
		time.Sleep(checkInterval)
		if changed, err := w.Changed(); changed || !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("removed: changed is %v, %v; want false, ErrNotExist", changed, err)
		}
		write(a, "4", time.Hour)
		check("created again", true)
	})
}
