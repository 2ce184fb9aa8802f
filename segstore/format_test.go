package segstore

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/segment"
)

// readDir returns the content of each file under dir.
func readDir(t *testing.T, dir string) map[string]string {
	t.Helper()
	files := map[string]string{}
	err := filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		b, err := os.ReadFile(path)
		files[path] = string(b)
		return err
	})
	await.NoError(t, err)
	return files
}

func msgpackArray(fields ...any) []byte {
	b, _ := msgpack.Marshal(fields)
	return b
}

// writeSnapshot returns a function that commits a snapshot with arbitrary fields.
func writeSnapshot(fields ...any) func(*Store) error {
	return func(s *Store) error {
		ln := s.stateLane()
		ln.writeMu.Lock()
		defer ln.writeMu.Unlock()
		ln.enc.Reset(ln.header, ln.pos)
		ln.enc.End(append(ln.enc.Begin(segment.FrameSnapshot, 0), msgpackArray(fields...)...))
		ln.changes = append(ln.changes, &change{})
		ln.flush()
		return ln.failure
	}
}

// A store with data in another version's format is rejected and left completely unmodified.
func TestOtherFormatsAreRejected(t *testing.T) {
	for name, write := range map[string]func(*Store) error{
		"unreleased manifest":        func(s *Store) error { return os.WriteFile(filepath.Join(s.cfg.Dir, "witness"), []byte("x"), 0o600) },
		"snapshot with fewer fields": writeSnapshot(Format, nil, nil, nil),
		"snapshot with more fields":  writeSnapshot(Format, nil, nil, nil, 1, 1, "", "", 1, "new"),
	} {
		t.Run(name, func(t *testing.T) {
			cfg := Config{Dir: t.TempDir(), SegmentBytes: MinSegmentBytes}
			s := openWithStream(t, cfg, 1)
			await.NoError(t, errors.Join(appendValue(s, s.Log(metadata.PartitionID{Stream: "a"}), t, "x"), write(s), s.Close()))
			before := readDir(t, cfg.Dir)
			if _, err := Open(cfg); !errors.Is(err, ErrFormat) {
				t.Errorf("got %v, want ErrFormat", err)
			}
			n, err := Inspect(cfg.Dir)
			if err == nil {
				_, err = n.Verify(func(int) {})
			}
			if !errors.Is(err, ErrFormat) {
				t.Errorf("check: got %v, want ErrFormat", err)
			}
			if diff := cmp.Diff(before, readDir(t, cfg.Dir)); diff != "" {
				t.Errorf("Open modified the directory (-want +got):\n%s", diff)
			}
		})
	}
}

// The manifest names the last version that opened the store. A command with no version leaves the name
// unchanged.
func TestManifestNamesTheWriter(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), SegmentBytes: MinSegmentBytes}
	for _, step := range []struct{ version, want string }{{"", ""}, {"0.9.0", "0.9.0"}, {"0.10.0", "0.10.0"}, {"", "0.10.0"}, {"0.9.0", "0.9.0"}} {
		cfg.Version = step.version
		s := openStore(t, cfg)
		w, err := s.readManifest()
		if err = errors.Join(err, s.Close(), CheckFormat(cfg.Dir)); err != nil || w.Writer != step.want {
			t.Fatalf("version %q: got %+v, %v; want the writer %q", step.version, w, err, step.want)
		}
	}
}

// A different format in just one half of the manifest is enough, since a new version's first write may be
// followed by a power cut.
func TestOtherFormatInManifest(t *testing.T) {
	for _, format := range []int{Format - 1, Format + 1} {
		for half := range int64(2) {
			cfg := Config{Dir: t.TempDir(), SegmentBytes: MinSegmentBytes}
			s := openStore(t, cfg)
			b, err := (&manifest{Version: format, Writer: "7.1.0"}).encode()
			await.NoError(t, errors.Join(err, s.Close(), s.writeOver(filepath.Join(cfg.Dir, manifestFile), b, half*s.manifestHalf)))
			before := readDir(t, cfg.Dir)
			_, openErr := Open(cfg)
			_, inspectErr := Inspect(cfg.Dir)
			for _, err := range []error{openErr, inspectErr, CheckFormat(cfg.Dir)} {
				if e, ok := errors.AsType[*FormatError](err); !ok || *e != (FormatError{format, "7.1.0"}) {
					t.Errorf("format %d in half %d: got %v, want a FormatError with its writer", format, half, err)
				}
			}
			if diff := cmp.Diff(before, readDir(t, cfg.Dir)); diff != "" {
				t.Errorf("format %d in half %d: the directory was modified (-want +got):\n%s", format, half, diff)
			}
		}
	}
}

// A directory of another format that has lost its manifest is not taken for a damaged one of this format.
func TestOtherFormatWithoutManifest(t *testing.T) {
	for format, write := range map[int]func(*Store) error{
		0:          writeSnapshot([]any{}, nil, nil, 1, 1, "", "", 1),
		Format + 1: writeSnapshot(Format+1, nil, nil, nil, 1, 1, "", "", 1),
	} {
		cfg := Config{Dir: t.TempDir(), SegmentBytes: MinSegmentBytes}
		s := openWithStream(t, cfg, 1)
		await.NoError(t, errors.Join(write(s), s.Close(), os.Remove(filepath.Join(cfg.Dir, manifestFile))))
		before := readDir(t, cfg.Dir)
		_, openErr := Open(cfg)
		for _, err := range []error{openErr, CheckFormat(cfg.Dir)} {
			if e, ok := errors.AsType[*FormatError](err); !ok || e.Format != format {
				t.Errorf("got %v, want a FormatError with format %d", err, format)
			}
		}
		if diff := cmp.Diff(before, readDir(t, cfg.Dir)); diff != "" {
			t.Errorf("format %d: the directory was modified (-want +got):\n%s", format, diff)
		}
	}
}
