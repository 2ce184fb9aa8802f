package export

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/transfer"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// fakeImporter is an Importer that can fail after a given chunk.
type fakeImporter struct {
	next   map[metadata.PartitionID]int64 // offset just past the imported records
	values []string                       // values of the imported records
	chunks int                            // number of calls
	fail   int                            // number of the chunk that is stored but gets an error response; 0 for none
}

var errNoResponse = errors.New("the response was lost")

func (f *fakeImporter) Import(_ context.Context, c transfer.Chunk) (t transfer.ImportResult, err error) {
	if f.next == nil {
		f.next = map[metadata.PartitionID]int64{}
	}
	if h, _ := batch.ParseHeader(c.Batches); len(c.Batches) > max(ChunkBytes, h.Size()) {
		return t, fmt.Errorf("got a chunk of %d bytes, want at most %d", len(c.Batches), ChunkBytes)
	}
	f.chunks++
	from := max(c.From, f.next[c.Partition])
	for rest := c.Batches; len(rest) > 0; {
		one, more, err := batch.Next(rest)
		if err != nil {
			if t.Bytes == 0 {
				return t, err
			}
			break
		}
		rest = more
		for r, err := range batch.Records(one, batch.MaxDecodedBytes) {
			if err != nil {
				return t, err
			}
			switch {
			case r.Offset < from:
				t.Before++
			case !Covers(c.Drained, r.Offset):
				t.Records++
				f.values = append(f.values, string(r.Value))
			}
			t.Next = r.Offset + 1
		}
		t.Bytes += int64(len(one))
	}
	f.next[c.Partition] = max(t.Next, f.next[c.Partition])
	if f.chunks == f.fail {
		return t, errNoResponse
	}
	return t, nil
}

// importDir imports the export in dir and returns the sum of the results.
func (f *fakeImporter) importDir(t *testing.T, dir string) (all transfer.ImportResult, err error) {
	t.Helper()
	m, err := ReadManifest(dir)
	if err != nil {
		return all, err
	}
	return all, Import(t.Context(), dir, m, f, func(chunk transfer.ImportResult) {
		all.Records += chunk.Records
		all.Before += chunk.Before
	})
}

// exportLargeBatches exports batches of 100 KiB, so that a partition has several chunks, and
// returns their values.
func exportLargeBatches(t *testing.T) (dir string, values []string) {
	t.Helper()
	smallFiles(t, 1<<20)
	var logs []*memLog
	for n, batches := range []int{23, 7} {
		l := newLog("mqtt", int32(n), 0)
		for range batches {
			value := fmt.Sprintf("%s %d %s", l.id, l.next, noise(100<<10))
			l.add(t, false, batch.Record{Value: []byte(value)})
			values = append(values, value)
		}
		logs = append(logs, l)
	}
	dir = t.TempDir()
	export(t, newGateway(logs...), Options{Dir: dir})
	return dir, values
}

func TestImport(t *testing.T) {
	dir, values := exportLargeBatches(t)
	var g fakeImporter
	all, err := g.importDir(t, dir)
	if err != nil || all.Records != 30 || all.Before != 0 || !slices.Equal(g.values, values) || g.chunks < 4 {
		t.Fatalf("got %+v, %v, in %d chunks; want 30 new records in at least 4 chunks", all, err, g.chunks)
	}
	// A second import has no effect, even into another gateway, because the directory records the progress.
	for _, again := range []*fakeImporter{&g, {}} {
		n := len(again.values)
		if all, err = again.importDir(t, dir); err != nil || all.Records != 0 || all.Before != 30 || len(again.values) != n {
			t.Errorf("second import: got %+v, %v; want no new record", all, err)
		}
	}
}

// A batch that is larger than a chunk is imported in order with the others.
func TestImportPicture(t *testing.T) {
	l, dir := newLog("local", 0, 0), t.TempDir()
	values := []string{"before", string(noise(5 * ChunkBytes / 2)), "after"}
	for _, value := range values {
		l.add(t, false, batch.Record{Value: []byte(value)})
	}
	export(t, newGateway(l), Options{Dir: dir})
	var g fakeImporter
	all, err := g.importDir(t, dir)
	if diff := cmp.Diff(values, g.values); err != nil || diff != "" {
		t.Errorf("got %+v, %v; values (-want +got):\n%s", all, err, diff)
	}
}

// An import can be resumed after a lost response, and after the USB stick was pulled.
func TestImportResumes(t *testing.T) {
	dir, values := exportLargeBatches(t)
	for fail := 1; ; fail++ {
		if err := os.RemoveAll(filepath.Join(dir, progressName)); err != nil {
			t.Fatal(err)
		}
		g := fakeImporter{fail: fail}
		_, err := g.importDir(t, dir)
		if err == nil {
			if fail < 4 {
				t.Errorf("got %d chunks, want at least 3", fail-1)
			}
			break
		}
		if !errors.Is(err, errNoResponse) {
			t.Fatal(err)
		}
		_, err = g.importDir(t, dir)
		if diff := cmp.Diff(values, g.values); err != nil || diff != "" {
			t.Errorf("response %d lost: error %v; values (-want +got):\n%s", fail, err, diff)
		}
	}
	m, err := ReadManifest(dir)
	if err == nil {
		err = os.RemoveAll(filepath.Join(dir, progressName))
	}
	if err != nil {
		t.Fatal(err)
	}
	var g fakeImporter
	last := filepath.Join(dir, m.Partitions[1].Files[0].Name)
	pulled := func(transfer.ImportResult) { _ = os.Rename(last, last+"x") }
	if err := Import(t.Context(), dir, m, &g, pulled); !errors.Is(err, os.ErrNotExist) {
		t.Errorf("got %v, want ErrNotExist", err)
	}
	if err := os.Rename(last+"x", last); err != nil {
		t.Fatal(err)
	}
	_, err = g.importDir(t, dir)
	if diff := cmp.Diff(values, g.values); err != nil || diff != "" {
		t.Errorf("after the stick was pulled: error %v; values (-want +got):\n%s", err, diff)
	}
}

// testdata/before is an export from an older version. Some of its records were drained, so they must not be
// imported.
func TestImportFromOlderVersion(t *testing.T) {
	dir := t.TempDir()
	if err := os.CopyFS(dir, os.DirFS("testdata/before")); err != nil {
		t.Fatal(err)
	}
	var g fakeImporter
	if all, err := g.importDir(t, dir); err != nil || all.Records != 10 || g.values[0] != "value 45 of mqtt/1" || g.values[9] != "value 54 of mqtt/1" {
		t.Errorf("got %+v, %v, %q; want the values 45 to 54", all, err, g.values)
	}
}

func TestDamagedFiles(t *testing.T) {
	for name, damage := range map[string]func(b []byte) []byte{
		"changed bit":    func(b []byte) []byte { b[len(b)/2] ^= 4; return b },
		"changed offset": func(b []byte) []byte { b[7] ^= 1; return b }, // not covered by the batch's own checksum
		"truncated":      func(b []byte) []byte { return b[:len(b)-1] },
		"appended bytes": func(b []byte) []byte { return append(b, b[:100]...) },
		"empty":          func([]byte) []byte { return nil },
	} {
		dir := t.TempDir()
		m := export(t, newGateway(newLog("mqtt", 0, 0).fill(t, 9)), Options{Dir: dir})
		path := filepath.Join(dir, m.Partitions[0].Files[0].Name)
		b, err := os.ReadFile(path)
		if err == nil {
			err = os.WriteFile(path, damage(b), 0o600)
		}
		if err != nil {
			t.Fatal(err)
		}
		var g fakeImporter
		if _, err := g.importDir(t, dir); !errors.Is(err, ErrDamaged) || !strings.Contains(err.Error(), "00000.log") || g.chunks > 0 {
			t.Errorf("%s: got %v after %d chunks, want ErrDamaged before the first", name, err, g.chunks)
		}
	}
}
