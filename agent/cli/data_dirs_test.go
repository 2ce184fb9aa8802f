package cli

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
	"cistern/segstore"
)

// Every command that opens a data directory rejects one with a later format, reports its version, and changes
// nothing.
func TestLaterFormatIsRejected(t *testing.T) {
	t.Parallel()
	h := newHost(t)
	files, err := filepath.Glob("testdata/data_dirs/*-site.tar.gz")
	if len(files) == 0 {
		t.Fatal("there is no data directory of a site", err)
	}
	unpackDir(t, files[0], h.dir)
	text, err := msgpack.Marshal(map[string]any{"Version": segstore.Format + 1, "Writer": "7.1.0", "Logs": "of another type"})
	await.NoError(t, err)
	manifest := binary.BigEndian.AppendUint32(nil, uint32(len(text)))
	manifest = binary.BigEndian.AppendUint32(manifest, crc32.Checksum(text, crc32.MakeTable(crc32.Castagnoli)))
	h.write("cistern-data/witness", string(append(manifest, text...)))
	h.write("cistern-data/site-config.json", "a start would repair this")
	h.write("cistern-data/site-config/site.toml", "")
	before := readFiles(t, h.dir)
	for _, command := range []string{"run", "check", "dump", "dump cistern-data/segments/00000000.seg", "site remove gone --yes", "site remove --yes", "check cistern.toml"} {
		h.try(command).wantExit(exitFailed).wantStderr("Cistern 7.1.0 wrote the directory and can open it$").wantStderr("nothing was changed. Install that version")
		if diff := cmp.Diff(before, readFiles(t, h.dir)); diff != "" {
			t.Fatalf("%s has changed the directory (-before +after):\n%s", command, diff)
		}
	}
}

// A data directory with files of a version before 0.9.0 is rejected and left unchanged.
func TestFilesBeforeFirstReleaseAreRejected(t *testing.T) {
	t.Parallel()
	for _, file := range []string{"meta.db", "quarantine/mqtt-3@1.batch"} {
		h := newHost(t)
		unpackDir(t, "testdata/data_dirs/0.9.0-site.tar.gz", h.dir)
		h.write("cistern-data/"+file, "records")
		h.write("cistern-data/site-config.json", "a start would repair this")
		before := readFiles(t, h.dir)
		for _, command := range []string{"run", "check", "dump", "site remove --yes"} {
			h.try(command).wantExit(exitFailed).wantStderr(file + ": this version can't read its format: drain the records with the version that wrote")
			if diff := cmp.Diff(before, readFiles(t, h.dir)); diff != "" {
				t.Fatalf("%s has changed the directory with %s (-before +after):\n%s", command, file, diff)
			}
		}
	}
}

// readFiles returns the content of each regular file below dir, by its relative path.
func readFiles(t *testing.T, dir string) map[string]string {
	t.Helper()
	files := map[string]string{}
	err := fs.WalkDir(os.DirFS(dir), ".", func(path string, e fs.DirEntry, err error) error {
		if err != nil || !e.Type().IsRegular() {
			return err
		}
		b, err := os.ReadFile(filepath.Join(dir, path))
		files[path] = string(b)
		return err
	})
	await.NoError(t, err)
	return files
}

func unpackDir(t *testing.T, file, dir string) {
	t.Helper()
	b, err := os.ReadFile(file)
	await.NoError(t, err)
	plain, err := gzip.NewReader(bytes.NewReader(b))
	await.NoError(t, err)
	archive := tar.NewReader(plain)
	for h, err := archive.Next(); err != io.EOF; h, err = archive.Next() {
		await.NoError(t, err)
		content, err := io.ReadAll(archive)
		path := filepath.Join(dir, h.Name)
		if filepath.Base(path) == "cistern.toml" { // not part of the data directory: its options have changed since
			content = bytes.Replace(content, []byte("[storage]\nsegment_bytes"), []byte("[internal]\nsegment_bytes"), 1)
		}
		await.NoError(t, errors.Join(err, os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, content, 0o600)))
	}
}
