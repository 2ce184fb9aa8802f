package segstore

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

// orphanModel tracks how far its script got.
type orphanModel struct {
	begun, orphaned int // number of times the stream was filled, and orphaned
	removing        int // removals started
	removed         int // removals completed
	names           [orphanRounds]string
}

const orphanRounds = 3

// script fills and orphans stream "a" several times, then empties and removes the orphaned streams.
func (m *orphanModel) script(fsys vfs.FS) error {
	s, err := Open(orphanConfig(fsys))
	if err != nil {
		return err
	}
	defer s.Close()
	for round := range orphanRounds {
		if err := fillForOrphaning(s, round); err != nil {
			return err
		}
		m.begun++
		if m.names[round], err = s.OrphanStream("a"); err != nil {
			return err
		}
		m.orphaned++
	}
	if err := fillForOrphaning(s, orphanRounds); err != nil {
		return err
	}
	for _, name := range m.names {
		m.removing++
		for p := range int32(2) {
			g := s.Log(metadata.PartitionID{Stream: name, Partition: p})
			if _, err := s.Commit(Entry{Log: g, Reset: true, Offset: g.EndOffset()}); err != nil {
				return err
			}
		}
		if err := s.Remove(name); err != nil {
			return err
		}
		m.removed++
	}
	return nil
}

func orphanConfig(fsys vfs.FS) Config {
	c := crashConfig(fsys)
	c.MaxBytes *= 2
	return c
}

// fillForOrphaning writes ten records and some state entries to each of two partitions. Each round uses different
// leader epochs.
func fillForOrphaning(s *Store, round int) error {
	if err := s.PutStream(testStream("a", 2)); err != nil {
		return err
	}
	for p := range int32(2) {
		g := s.Log(metadata.PartitionID{Stream: "a", Partition: p})
		for _, kind := range []string{"drain/", "kept/", "replica/", "dismissed/", "stream/"} {
			if err := s.State().PutSync(kind+g.Partition().String(), []byte{byte(round)}); err != nil {
				return err
			}
		}
		for i := range 10 {
			b := makeBatch(&testing.T{}, fmt.Sprintf("%d-%d-%d", round, p, i)+strings.Repeat(" ", 3000))
			batch.Stamp(b, g.EndOffset(), int32(100-round*10+i/5)) // a new log starts with older epochs
			if _, err := s.Commit(Entry{Log: g, Batch: b, Verbatim: true}); err != nil {
				return err
			}
		}
	}
	return nil
}

// The power is cut before each operation of the script in turn. Every orphaned stream must then be complete
// under exactly one name, with its state entries, and the new stream must have none of its records.
func TestPowerCutWhileOrphaning(t *testing.T) {
	m := &orphanModel{}
	for _, w := range crashStates(t, crashTears[:3], m, m.script) {
		t.Run(w.name, func(t *testing.T) {
			s := openStore(t, orphanConfig(w.disk))
			defer s.Close()
			w.model.check(t, s)
		})
	}
}

// check verifies that each stream holds records from only one round, and that each round's records are in the
// expected stream.
func (m *orphanModel) check(t *testing.T, s *Store) {
	where := map[int]string{}
	for _, c := range s.Streams() {
		round := orphanRound(t, s, c.Name)
		if round < 0 {
			continue
		}
		if other := where[round]; other != "" {
			t.Errorf("the records of round %d are in %q and in %q, want one place", round, other, c.Name)
		}
		where[round] = c.Name
	}
	for round := range m.orphaned {
		_, known := s.Stream(m.names[round])
		if kept := where[round] == m.names[round]; (!kept && round >= m.removing) || (known && round < m.removed) {
			t.Errorf("the records of round %d are in %q, want %q; %d streams were removed", round, where[round], m.names[round], m.removed)
		}
	}
	if d := s.Damage(); len(d) > 0 || len(s.Unclean()) > 0 {
		t.Errorf("damage %v, unclean %v; want none", d, s.Unclean())
	}
	if _, ok := s.Stream("a"); !ok {
		if err := fillForOrphaning(s, 0); err != nil {
			t.Errorf("fill a new stream with the old name: %v", err)
		}
	}
}

// orphanRound returns the round in which a stream's records were written, or -1 if it has none.
func orphanRound(t *testing.T, s *Store, stream string) int {
	round := -1
	for p := range int32(2) {
		g := s.Log(metadata.PartitionID{Stream: stream, Partition: p})
		if g == nil {
			t.Fatalf("%s/%d is missing", stream, p)
		}
		values := readValues(t, g, g.StartOffset())
		if len(values) == 0 {
			continue
		}
		if round < 0 {
			fmt.Sscanf(values[0], "%d-", &round)
		}
		for i, v := range values {
			if want := fmt.Sprintf("%d-%d-%d", round, p, i); strings.TrimSpace(v) != want {
				t.Fatalf("%s at %d: %.20q, want %s", g.Partition(), i, v, want)
			}
		}
		wantEpoch, wantEnd := int32(100-round*10), int64(min(5, len(values)))
		if epoch, end := g.EndOffsetForEpoch(wantEpoch); epoch != wantEpoch || end != wantEnd {
			t.Errorf("%s: epoch %d ends at %d, want %d and %d", g.Partition(), epoch, end, wantEpoch, wantEnd)
		}
		foreign := metadata.IsOrphan(stream)
		for _, kind := range partitionKeyPrefixes[2:] {
			entry := s.State().Get(kind + g.Partition().String())
			if want := !foreign || kind != sitePrefix; want != (entry != nil) || (want && int(entry[0]) != round) {
				t.Errorf("%s%s is %v, but the records are from round %d", kind, g.Partition(), entry, round)
			}
		}
	}
	return round
}

// A stream is orphaned while records are being appended and drained. All records must end up in its log under
// the new name.
func TestOrphanDuringWrites(t *testing.T) {
	cfg := Config{Dir: t.TempDir(), SegmentBytes: MinSegmentBytes}
	s := openStore(t, cfg)
	const rounds, records = 5, 60
	logs := map[string]*Log{}
	for range rounds {
		await.NoError(t, s.PutStream(testStream("a", 1)))
		g := s.Log(metadata.PartitionID{Stream: "a"})
		begun := make(chan struct{})
		var work sync.WaitGroup
		work.Go(func() {
			for i := range records {
				if err := appendValue(s, g, t, fmt.Sprint(i)); err != nil {
					t.Error(err)
				}
				if i == records/3 {
					close(begun)
				}
				g.Release(g.EndOffset())
				s.applyRetention()
			}
		})
		<-begun
		name, err := s.OrphanStream("a")
		await.NoError(t, err)
		work.Wait()
		logs[name] = g
		if err := s.Remove(name); !errors.Is(err, ErrNotEmpty) {
			t.Errorf("remove a stream with records: %v, want ErrNotEmpty", err)
		}
		if again, err := s.OrphanStream(name); again != name || err != nil {
			t.Errorf("orphan %s again: new name %s, error %v; want the same name", name, again, err)
		}
		if _, err := s.OrphanStream("a"); !errors.Is(err, ErrUnknownStream) {
			t.Errorf("orphan a missing stream: %v, want ErrUnknownStream", err)
		}
	}
	for range 2 {
		for name, g := range logs {
			id := metadata.PartitionID{Stream: name}
			if s.Log(id) == nil || g.Partition() != id || metadata.Origin(name) != "a" {
				t.Fatalf("the log belongs to partition %s, want %s", g.Partition(), id)
			}
			if got := readValues(t, s.Log(id), 0); len(got) != records {
				t.Errorf("%s has %d records, want %d", id, len(got), records)
			}
		}
		s = reopen(t, s)
	}
	s.Close()
}

// Streams are repeatedly filled and removed, including across restarts. Their segments must be freed, and
// later logs must not contain any of their records.
func TestRemovedStreamsAreFreed(t *testing.T) {
	p := vfstest.NewPowerCut()
	s := openStore(t, crashConfig(p))
	for round := range 30 {
		await.NoError(t, s.PutStream(testStream("a", 1)))
		g := s.Log(metadata.PartitionID{Stream: "a"})
		for i := range 20 {
			if err := appendValue(s, g, t, fmt.Sprintf("%d-%d", round, i)); err != nil {
				t.Fatalf("round %d: %v", round, err)
			}
		}
		if got := readValues(t, g, 0); len(got) != 20 || got[0] != fmt.Sprint(round, "-0") {
			t.Fatalf("round %d: read %v, want the 20 records of this round", round, got)
		}
		mustCommit(t, Entry{Log: g, Reset: true, Offset: 20})
		await.NoError(t, s.Remove("a"))
		if round%3 == 0 {
			s.Close()
			s = openStore(t, crashConfig(p))
		}
	}
	defer s.Close()
	if n := len(s.refs); n > 10 {
		t.Errorf("%d logs are left, want at most 10", n)
	}
	if keys := s.State().Keys("start/"); len(keys) > 0 {
		t.Errorf("got state entries %v for removed streams, want none", keys)
	}
}

// splitModel tracks how far a script got that orphans partition 1 of a two-partition stream.
type splitModel struct{ filled, orphaned bool }

func (m *splitModel) script(fsys vfs.FS) error {
	s, err := Open(orphanConfig(fsys))
	if err != nil {
		return err
	}
	defer s.Close()
	if err := fillForOrphaning(s, 0); err != nil {
		return err
	}
	m.filled = true
	if _, err := s.OrphanPartitions("a", []int32{1}); err != nil {
		return err
	}
	m.orphaned = true
	_, err = s.Commit(Entry{Log: s.Log(metadata.PartitionID{Stream: "a", Partition: 1}), Batch: makeBatch(&testing.T{}, "new")})
	return err
}

// The power is cut before each operation in turn. Partition 0 must be unaffected, and the records and state
// entries of partition 1 must exist under exactly one name.
func TestPowerCutWhilePartitionIsOrphaned(t *testing.T) {
	m := &splitModel{}
	for _, w := range crashStates(t, crashTears[:3], m, m.script) {
		if !w.model.filled {
			continue
		}
		t.Run(w.name, func(t *testing.T) {
			s := openStore(t, orphanConfig(w.disk))
			defer s.Close()
			type logState struct {
				id        metadata.PartitionID
				end       int64
				hasCursor bool
			}
			var got []logState
			for _, g := range s.Logs() {
				p := g.Partition()
				if hasCursor := s.State().Get("drain/"+p.String()) != nil; g.EndOffset() >= 10 || hasCursor {
					got = append(got, logState{id: p, end: g.EndOffset(), hasCursor: hasCursor})
				}
			}
			second := metadata.PartitionID{Stream: metadata.OrphanName(s.Log(pid(0)).ref, "a"), Partition: 1}
			if len(s.Streams()) == 1 && !w.model.orphaned {
				second = pid(1)
			}
			want := []logState{{id: pid(0), end: 10, hasCursor: true}, {id: second, end: 10, hasCursor: true}}
			if !slices.Equal(got, want) || len(s.Unclean()) > 0 {
				t.Errorf("logs with the old records or a cursor: %+v, want %+v; unclean: %v", got, want, s.Unclean())
			}
		})
	}
}

// Later orphans sort after earlier ones, including those copied from another gateway.
func TestOrphanNamesSortByAge(t *testing.T) {
	s := openStore(t, orphanConfig(vfstest.NewPowerCut()))
	defer s.Close()
	copied := metadata.AdoptedName(0x500, 7, "a")
	if err := errors.Join(fillForOrphaning(s, 0), s.PutStream(testStream(copied, 1))); err != nil {
		t.Fatal(err)
	}
	own, err1 := s.OrphanStream("a")
	adopted, err2 := s.PrepareAdoption(own)
	again, err3 := s.OrphanStream(copied)
	if err := errors.Join(err1, err2, err3); err != nil {
		t.Fatal(err)
	}
	if names := []string{copied, again, adopted, own}; !slices.IsSorted(names) {
		t.Errorf("%q are not sorted", names)
	}
	if !metadata.IsAdopted(adopted) || metadata.IsAdopted(again) || metadata.Origin(adopted) != "a" {
		t.Errorf("got %q for adoption and %q after it, want only the first as adopted, both from stream a", adopted, again)
	}
}
