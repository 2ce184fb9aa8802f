package textfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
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
		"gr\xf6\xdfe":           "gr\xf6\xdfe", // Windows-1252, which the caller names
		"\ufeffgr\xf6\xdfe":     "gr\xf6\xdfe",
		"\xff\xfe":              "",
		"a":                     "a",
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

func TestPlainLeavesBinaryAlone(t *testing.T) {
	for _, content := range []string{"a\x00b\x00", "\x00a\x00b", "\x30\x82\xff\xfe\x00", "\xff", "\xef\xbb", strings.Repeat("\x80\x00", 5000)} {
		if got := Plain([]byte(content)); string(got) != content {
			t.Errorf("%.20q has become %.20q", content, got)
		}
	}
}

// The certificates and keys that Windows exports are tested in bridge/auth/certs.
func TestTextWithZeroBytesIsAnError(t *testing.T) {
	path := filepath.Join(t.TempDir(), "file")
	for name, content := range map[string]string{
		"little endian":            "a\x00b\x00",
		"big endian":               "\x00a\x00b",
		"starts like DER":          "0\x000\x00",
		"starts outside ASCII":     "\xac\x20\n\x00",
		"appended with PowerShell": "a\n\xff\xfeb\x00",
		"UTF-32":                   "\xff\xfe\x00\x00a\x00\x00\x00",
	} {
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		got, err := Read(path, 100)
		if !errors.Is(err, ErrNotText) || !strings.Contains(err.Error(), path+" is not UTF-8 text: it has zero bytes, as UTF-16") {
			t.Errorf("%s: got %q, %v; want an error that names UTF-16", name, got, err)
		}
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
