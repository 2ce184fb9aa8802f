package export

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain"
	"cistern/bridge/drain/rebatch"
	"cistern/bridge/transfer"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

func noProgress(int64) {}

// smallFiles sets fileBytes for a test.
func smallFiles(t *testing.T, bytes int64) {
	t.Cleanup(func() { fileBytes = 64 << 20 })
	fileBytes = bytes
}

// export exports g and verifies the files.
func export(t *testing.T, g *gateway, o Options) *Manifest {
	t.Helper()
	o.Progress, o.FS = noProgress, vfs.OS
	m, err := Export(t.Context(), g, o)
	if err == nil {
		err = m.verify(o.FS, o.Dir)
	}
	if err != nil {
		t.Fatal(err)
	}
	return m
}

// segmentsOf decodes the batches in a partition's files and checks that they have the format that Kafka
// expects.
func segmentsOf(t *testing.T, dir string, p *Partition) (all []kmsg.RecordBatch) {
	t.Helper()
	for _, f := range p.Files {
		b, err := os.ReadFile(filepath.Join(dir, f.Name))
		if err != nil {
			t.Fatal(err)
		}
		if want := fmt.Sprintf("%s-%d/%020d.log", p.Stream, p.Partition, f.FirstOffset); f.Name != want {
			t.Errorf("got file %s, want %s", f.Name, want)
		}
		for first := true; len(b) > 0; first = false {
			var r kmsg.RecordBatch
			size := 12 + int(uint32(b[8])<<24|uint32(b[9])<<16|uint32(b[10])<<8|uint32(b[11]))
			if err := r.ReadFrom(b[:size]); err != nil {
				t.Fatal(err)
			}
			if crc := crc32.Checksum(b[21:size], crc32.MakeTable(crc32.Castagnoli)); uint32(r.CRC) != crc {
				t.Errorf("offset %d: CRC %x, want %x", r.FirstOffset, uint32(r.CRC), crc)
			}
			if first && r.FirstOffset != f.FirstOffset {
				t.Errorf("first offset in %s: got %d, want %d", f.Name, r.FirstOffset, f.FirstOffset)
			}
			all = append(all, r)
			b = b[size:]
		}
	}
	return all
}

func TestKafkaSegments(t *testing.T) {
	smallFiles(t, 2<<20)
	l := newLog("mqtt", 3, 42)
	for range 40 { // several reads
		l.add(t, false, batch.Record{Value: noise(100 << 10)})
	}
	dir := filepath.Join(t.TempDir(), "new", "x")
	m := export(t, newGateway(l, newLog("other", 0, 0).fill(t, 2)), Options{Dir: dir})
	p := m.Partitions[0]
	if len(m.Partitions) != 2 || len(p.Files) < 2 || p.FirstOffset != 42 || p.NextOffset != l.next || p.Records != l.next-42 {
		t.Fatalf("got %+v, want all records from offset 42 on, in several files", p)
	}
	for i, r := range segmentsOf(t, dir, p) {
		if r.FirstOffset != 42+int64(i) || r.PartitionLeaderEpoch != testEpoch || r.ProducerID != 9 || r.Attributes&^7 != 0 || r.Magic != 2 || !bytes.Equal(r.Records, l.batches[i][batch.HeaderLen:]) {
			t.Fatalf("batch %d: got %+v, want the stored one", i, r)
		}
	}
	if read, err := ReadManifest(dir); err != nil || read.Site != "plant-7" || read.ID != m.ID {
		t.Errorf("manifest: got %+v, %v; want the one that Export returned", read, err)
	}
}

// noise returns n incompressible bytes.
func noise(n int) []byte {
	b, x := make([]byte, n), uint32(n)
	for i := range b {
		x = x*1664525 + 1013904223
		b[i] = byte(x >> 24)
	}
	return b
}

// If a batch is only partly in the range, only that part is exported. The manifest lists records
// that can't be read.
func TestRanges(t *testing.T) {
	l := newLog("mqtt", 0, 6).fill(t, 10) // up to 35
	l.lost[21] = 26
	for _, test := range []struct {
		ranges     []drain.Range
		want, lost string
	}{
		{[]drain.Range{{From: 10, To: 20}}, "10 12 15 18", ""},
		{[]drain.Range{{From: 13, To: 14}}, "13", ""},
		{[]drain.Range{{From: 6, To: 9}, {From: 15, To: 18}, {From: 30, To: 36}}, "6 15 30 33", ""},
		{[]drain.Range{{From: 0, To: 33}}, "6 9 12 15 18 27 30", "0-5 21-26"},
	} {
		dir, g := t.TempDir(), newGateway(l)
		g.ranges = test.ranges
		var got, lost []string
		for _, p := range export(t, g, Options{Dir: dir}).Partitions {
			for _, b := range segmentsOf(t, dir, p) {
				got = append(got, fmt.Sprint(b.FirstOffset))
			}
			for _, s := range p.Lost {
				lost = append(lost, fmt.Sprintf("%d-%d", s.FirstOffset, s.LastOffset))
			}
		}
		if strings.Join(got, " ") != test.want || strings.Join(lost, " ") != test.lost {
			t.Errorf("%v: got %q, lost %q; want %q, lost %q", test.ranges, got, lost, test.want, test.lost)
		}
	}
}

// Records that were stored before the clock was set are exported with their true timestamps, if the time of
// that boot is known.
func TestTimestampsAreCorrected(t *testing.T) {
	const bootAt, shown = int64(1_700_000_000_000), int64(86_400_000) // the clock started in 1970
	mark := func(boot string, at int64) []batch.RecordHeader {
		return []batch.RecordHeader{{Key: batch.HeaderClock, Value: batch.AppendClockMark(nil, boot, at)}}
	}
	l := newLog("mqtt", 0, 0)
	l.add(t, true, batch.Record{Timestamp: shown + 100, Headers: mark("known", 100)}, batch.Record{Timestamp: shown + 250, Headers: mark("known", 250)})
	l.add(t, true, batch.Record{Timestamp: shown, Headers: mark("forgotten", 5)})
	l.add(t, false, batch.Record{Timestamp: bootAt + 9})
	shaper := rebatch.New(rebatch.Config{BootAt: func(boot string) (int64, bool) { return bootAt, boot == "known" }})
	var got []string
	err := Read(t.Context(), l, drain.Range{To: l.next}, shaper, metadata.CodecNone, func(p *transfer.Fragment) error {
		for rest := p.Batches; len(rest) > 0; {
			var r kmsg.RecordBatch
			one, more, err := batch.Next(rest)
			if err == nil {
				err = r.ReadFrom(one)
			}
			if err != nil {
				return err
			}
			got, rest = append(got, fmt.Sprintf("%d-%d %d", r.FirstTimestamp, r.MaxTimestamp, r.Attributes&^7)), more
		}
		return nil
	})
	want := []string{fmt.Sprintf("%d-%d 0", bootAt+100, bootAt+250), fmt.Sprintf("%d-%d 0", shown, shown), fmt.Sprintf("%d-%d 0", bootAt+9, bootAt+9)}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, want %q; %v", got, want, err)
	}
}

// An incomplete export has no manifest. Export does not write to a directory that is not empty.
func TestIncompleteExport(t *testing.T) {
	g := newGateway(newLog("mqtt", 0, 0).fill(t, 9), newLog("mqtt", 1, 0).fill(t, 9))
	stick := vfstest.NewFaulty(vfs.OS)
	for _, op := range []vfstest.Op{vfstest.OpCreate, vfstest.OpWrite, vfstest.OpSync, vfstest.OpSyncDir, vfstest.OpRename} {
		o := Options{Dir: t.TempDir(), Query: transfer.Query{Move: true}, Progress: noProgress, FS: stick}
		stick.Inject(vfstest.Rule{Op: op, Err: syscall.ENOSPC})
		if _, err := Export(t.Context(), g, o); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("%s on a full USB stick: got %v, want ENOSPC", op, err)
		}
		stick.Clear()
		if m, err := ReadManifest(o.Dir); !errors.Is(err, fs.ErrNotExist) {
			t.Errorf("%s on a full USB stick: got manifest %+v, %v; want none", op, m, err)
		}
	}
	dir := t.TempDir()
	g.fail = 2
	if _, err := Export(t.Context(), g, Options{Dir: dir, Progress: noProgress, FS: vfs.OS}); !errors.Is(err, errPulled) {
		t.Errorf("got %v, want errPulled", err)
	}
	g.fail = 0
	if _, err := Export(t.Context(), g, Options{Dir: dir, Progress: noProgress, FS: vfs.OS}); !errors.Is(err, ErrNotEmpty) {
		t.Errorf("got %v, want ErrOccupied", err)
	}
	if m := export(t, g, Options{Dir: t.TempDir()}); m.Partitions[0].Records != 27 || m.Partitions[1].Records != 27 {
		t.Errorf("got %+v, want 27 records of each partition", m)
	}
}

// TestMoveWithPowerCut cuts the power after every write, lets the gateway drain some records, and reruns the
// same move. Afterwards each record must be either in the files or drained. It may only be both if the
// manifest has InDoubt set.
func TestMoveWithPowerCut(t *testing.T) {
	smallFiles(t, 300)
	doubts := 0
	for cut, ended := int64(0), false; !ended; cut++ {
		for seed, outcome := range []vfstest.Outcome{vfstest.Lost, vfstest.Kept, vfstest.Mixed, vfstest.Noisy} {
			l, n := newLog("mqtt", 0, 0).fill(t, 8), newLog("rest", 1, 7).fill(t, 4)
			g, p := newGateway(l, n), vfstest.NewPowerCut()
			p.CutAfter(cut)
			o := Options{Dir: "x", Query: transfer.Query{Move: true}, Progress: noProgress, FS: p}
			_, err := Export(t.Context(), g, o)
			ended = err == nil
			o.FS = p.Crash(uint64(seed), vfstest.Tear{Sector: 512, Unsynced: outcome})
			g.drain(int(cut) % 5 * 2)
			m, err := readManifest(o.FS, o.Dir)
			if err != nil {
				o.Dir = "y"
			}
			if err != nil || m.Move != Done {
				m, err = Export(t.Context(), g, o)
			}
			if err == nil {
				err = m.verify(o.FS, o.Dir)
			}
			if err != nil {
				t.Fatalf("cut after %d writes (%s): %v", cut, p.CutAt(), err)
			}
			g.drain(100)
			for _, l := range g.logs {
				for o := l.start; o < l.next; o++ {
					times, inDoubt := g.drained[fmt.Sprint(l.id, " ", o)], false
					for _, p := range m.Partitions {
						if p.ID() == l.id && p.FirstOffset <= o && o < p.NextOffset && !Covers(p.Drained, o) {
							times++
							inDoubt = p.InDoubt
						}
					}
					if times != 1 && !(inDoubt && times == 2) {
						t.Fatalf("cut after %d writes (%s): %s offset %d reaches the upstream %d times, want once", cut, p.CutAt(), l.id, o, times)
					}
					if times == 2 {
						doubts++
					}
				}
			}
		}
	}
	if doubts == 0 {
		t.Error("no move left a record in doubt, want at least one")
	}
}

func TestBadManifests(t *testing.T) {
	for want, text := range map[string]string{
		"newer release":    `{"version": 2, "format": "kafka"}`,
		`format is "avro"`: `{"version": 1, "format": "avro"}`,
		"outside":          `{"version": 1, "format": "kafka", "partitions": [{"files": [{"name": "../../etc/passwd"}]}]}`,
		"missing":          `{"version": 1, "format": "kafka", "partitions": [null]}`,
		"unexpected EOF":   `{"version": 1, "format": `,
	} {
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, ManifestName), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if _, err := ReadManifest(dir); err == nil || errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}

func TestSmallBatchesAreExportedCompressed(t *testing.T) {
	l := newLog("mqtt", 0, 0)
	l.codec = metadata.CodecNone
	l.add(t, false, slices.Repeat([]batch.Record{{Value: bytes.Repeat([]byte("reading "), 12)}}, 10)...)
	var got []metadata.Codec
	err := Read(t.Context(), l, drain.Range{To: l.next}, nil, metadata.CodecLZ4, func(p *transfer.Fragment) error {
		h, err := batch.Verify(p.Batches)
		got = append(got, h.Codec())
		return err
	})
	if want := []metadata.Codec{metadata.CodecLZ4}; err != nil || !slices.Equal(got, want) {
		t.Errorf("got codecs %v, want %v; error: %v", got, want, err)
	}
}

// oneStream is a Source that yields a single fragment of a stream.
type oneStream struct {
	Source
	name string
}

func (s oneStream) Export(_ context.Context, _ transfer.Query, add func(*transfer.Fragment) error) error {
	return add(&transfer.Fragment{Partition: metadata.PartitionID{Stream: s.name}, Batches: []byte("chosen by the gateway")})
}

func TestGatewayCannotChooseWhereExportWrites(t *testing.T) {
	parent := t.TempDir()
	_, err := Export(t.Context(), oneStream{name: "../outside"}, Options{Dir: filepath.Join(parent, "out"), FS: vfs.OS, Progress: func(int64) {}})
	if _, missing := os.Stat(filepath.Join(parent, "outside-0")); missing == nil || !strings.Contains(fmt.Sprint(err), "invalid stream name") {
		t.Errorf("got %v, and the directory outside exists: %t; want an error and none", err, missing == nil)
	}
}
