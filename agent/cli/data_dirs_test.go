package cli

import (
	"encoding/binary"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/vmihailenco/msgpack/v5"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
	"cistern/segstore"
)

// Every command that opens a data directory rejects one with another format, says which version can open it, and
// changes nothing.
func TestOtherFormatIsRejected(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		file          string
		manifest      map[string]any
		problem, hint string
	}{
		"later": {"manifest", map[string]any{"version": segstore.Format + 1, "writer": "7.1.0", "logs": "of another type"},
			"Cistern 7.1.0 wrote the directory and can open it$", "nothing was changed. Install that version"},
		"earlier": {"manifest", map[string]any{"version": 4, "writer": "0.9.0"},
			"Cistern 0.9.0 wrote the directory and can open it$", "nothing was changed. Run that version"},
		"unreleased": {"witness", map[string]any{"Version": 3, "Writer": "0.10.0"},
			"commit bb9cef5c can still drain it$", "nothing was changed. Build that commit"},
	} {
		t.Run(name, func(t *testing.T) {
			text, err := msgpack.Marshal(test.manifest)
			await.NoError(t, err)
			manifest := binary.BigEndian.AppendUint32(nil, uint32(len(text)))
			manifest = binary.BigEndian.AppendUint32(manifest, crc32.Checksum(text, crc32.MakeTable(crc32.Castagnoli)))
			h := newHost(t)
			h.write("cistern.toml", "[[mqtt.listener]]\naddress = '127.0.0.1:0'\n")
			h.write("cistern-data/"+test.file, string(append(manifest, text...)))
			h.write("cistern-data/lock", "")
			h.write("cistern-data/segments/00000000.seg", "records")
			h.write("cistern-data/site-config.json", "a start would repair this")
			before := readFiles(t, h.dir)
			for _, command := range []string{
				"run", "check", "check cistern.toml", "dump", "dump cistern-data/segments/00000000.seg --records",
				"site init --install --site plant --config cistern.toml", "site remove gone --yes", "site remove --yes", "config show --config cistern.toml",
			} {
				h.try(command).wantExit(exitFailed).wantStderr(test.problem).wantStderr(test.hint)
				if diff := cmp.Diff(before, readFiles(t, h.dir)); diff != "" {
					t.Fatalf("%s has changed the directory (-before +after):\n%s", command, diff)
				}
			}
		})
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
