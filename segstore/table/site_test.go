package table_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
	"cistern/segstore/table"
	"cistern/segstore/table/tabletest"
	"cistern/segstore/vfs"
	"cistern/segstore/vfs/vfstest"
)

// TestSite compares a site's tables with a map. Values are changed at random on all gateways and old values
// are rewritten, while gateways stop, lose power and change leaders.
func TestSite(t *testing.T) {
	for seed := range uint64(4) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { runSite(t, rand.New(rand.NewPCG(seed, 1))) })
		})
	}
}

func runSite(t *testing.T, rng *rand.Rand) {
	s := tabletest.New(t, 3, table.Config{Name: "test"})
	defer s.Close()
	want := map[string]string{}
	for n := range 200 {
		step(t, s, rng, want, n)
	}
	for _, g := range s.Gateways {
		if !g.IsOn() {
			s.Start(g)
		}
	}
	for _, g := range s.Gateways {
		log := g.Store.Log(s.Partition())
		for n := 0; !maps.Equal(maps.Collect(content(g.Table)), want) || log.Released() == 0; n++ {
			if n == 1000 {
				t.Fatalf("%s has\n%v\nwant\n%v\nDrained: got %d, want more than 0", g.Name, maps.Collect(content(g.Table)), want, log.Released())
			}
			time.Sleep(100 * time.Millisecond)
		}
	}
}

func content(t *table.Table) func(func(string, string) bool) {
	return func(yield func(string, string) bool) {
		for k, v := range t.Range("") {
			if !yield(k, string(v)) {
				return
			}
		}
	}
}

// step makes one random change to a value or to the site. Each key is only changed on one gateway, so its
// changes are ordered.
func step(t *testing.T, s *tabletest.Site, rng *rand.Rand, want map[string]string, n int) {
	index := rng.IntN(len(s.Gateways))
	g := s.Gateways[index]
	switch kind := rng.IntN(20); {
	case kind == 0:
		for _, g := range s.Gateways {
			if !g.IsOn() {
				s.Start(g)
			}
		}
		if rng.IntN(2) == 0 {
			s.Stop(g)
		} else {
			s.Crash(g, uint64(n+1))
		}
	case kind < 3:
		elect := metadata.Elect{Partition: s.Partition(), Node: metadata.NodeID(index + 1), PartitionEpoch: controller.AnyEpoch}
		s.Propose(metadata.Change{Elect: &elect}) // rejected if the gateway is out of sync
	case !g.IsOn():
	case kind < 6:
		table.Request(g.Table, t.Context(), 1<<40)
	default:
		key, value := fmt.Sprint(index, "-", rng.IntN(10)), fmt.Sprint(n)
		if kind < 10 {
			value = ""
		}
		for tries := 1; ; tries++ {
			err := put(t, g.Table, key, value)
			if err == nil {
				break
			}
			if tries == 20 {
				t.Fatalf("step %d: no success after %d tries: %v; partition: %+v", n, tries, err, s.Image().Partition(s.Partition()))
			}
			s.Decide()
		}
		want[key] = value
		if value == "" {
			delete(want, key)
		}
	}
}

// put sets or deletes the value of a key.
func put(t *testing.T, in *table.Table, key, value string) error {
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	if value == "" {
		return in.Delete(ctx, key)
	}
	return in.Put(ctx, key, []byte(value))
}

// Only the leader of an epoch can Write. After AwaitEnd, a new leader sees all acknowledged values.
func TestWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := tabletest.New(t, 3, table.Config{Name: "test"})
		defer s.Close()
		elect := func(i int) (epoch int32) {
			e := metadata.Elect{Partition: s.Partition(), Node: metadata.NodeID(i + 1), PartitionEpoch: controller.AnyEpoch}
			for {
				s.Propose(metadata.Change{Elect: &e})
				if epoch, leads := s.Gateways[i].Table.Lead(); leads {
					return epoch
				}
				time.Sleep(time.Second)
			}
		}
		write := func(i int, epoch int32, value string) error {
			return s.Gateways[i].Table.Write(t.Context(), epoch, time.Millisecond, []table.Change{{Key: "a", Value: []byte(value)}, {Key: "b"}, {Key: "c", Value: []byte(value)}})
		}
		first := elect(0)
		if err := write(0, first, "1"); err != nil {
			t.Error(err)
		}
		second := elect(1)
		if err := s.Gateways[1].Table.AwaitEnd(t.Context()); err != nil {
			t.Error(err)
		}
		if got := maps.Collect(content(s.Gateways[1].Table)); !maps.Equal(got, map[string]string{"a": "1", "c": "1"}) {
			t.Errorf("the new leader has %v", got)
		}
		if err := write(0, first, "late"); !errors.Is(err, replica.ErrNotLeader) {
			t.Errorf("write by the previous leader: got %v, want ErrNotLeader", err)
		}
		third := elect(0)
		if err := write(0, first, "late"); !errors.Is(err, replica.ErrFencedLeaderEpoch) {
			t.Errorf("write in an earlier epoch: got %v, want ErrFencedLeaderEpoch", err)
		}
		if err := write(0, third, "3"); err != nil || third <= second {
			t.Errorf("write in epoch %d after %d: %v", third, second, err)
		}
	})
}

// Newest returns the values on the local disk even before this gateway has read them as acknowledged.
func TestNewest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := tabletest.New(t, 3, table.Config{Name: "test"})
		defer s.Close()
		writer := s.Gateways[0].Table
		behind := table.New(table.Config{Name: "test", Store: s.Gateways[1].Store}) // never run
		for _, value := range []string{"1", "2", ""} {
			if err := put(t, writer, "a", value); err != nil {
				t.Fatal(err)
			}
			if got, _ := behind.Newest("a"); string(got) != value {
				t.Errorf("got %q, want %q", got, value)
			}
		}
	})
}

// A leader loses power with a record that no follower has. It never shows that value, not even alone.
func TestUncommittedValueAfterRestart(t *testing.T) {
	for _, monotonic := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s := tabletest.New(t, 3, table.Config{Name: "test", Monotonic: monotonic})
			defer s.Close()
			await.NoError(t, put(t, s.Gateways[0].Table, "a", "committed"))
			time.Sleep(time.Minute) // the next commit carries the checkpoint
			leader := s.Gateways[s.Image().Partition(s.Partition()).Leader-1]
			others := slices.DeleteFunc(slices.Clone(s.Gateways), func(g *tabletest.Gateway) bool { return g == leader })
			s.Cut(leader)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			if err := leader.Table.Put(ctx, "a", []byte("uncommitted")); err == nil {
				t.Fatal("a leader without followers has committed a value")
			}
			s.Crash(leader, 1)
			s.Decide()
			for _, g := range others {
				s.Stop(g)
			}
			s.Start(leader)
			if got, _ := leader.Table.Newest("a"); string(got) != "uncommitted" {
				t.Fatalf("on disk: got %q, want the uncommitted value", got)
			}
			expectValue(t, leader, "a", "committed")

			ended := make(chan error)
			go func() { ended <- leader.Table.AwaitEnd(await.Context(t)) }()
			synctest.Wait()
			for _, g := range others {
				s.Start(g)
			}
			s.Decide()
			await.NoError(t, <-ended) // by a truncation
			expectValue(t, leader, "a", "committed")
		})
	}
}

// A monotonic table keeps a change that it has shown, although no later commit carried its checkpoint.
func TestMonotonicAfterPowerCut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := tabletest.New(t, 3, table.Config{Name: "test", Monotonic: true})
		defer s.Close()
		for _, value := range []string{"valid", "removed"} {
			await.NoError(t, put(t, s.Gateways[0].Table, "a", value))
			time.Sleep(time.Minute)
		}
		for _, g := range s.Gateways {
			s.Cut(g)
		}
		for _, g := range s.Gateways {
			s.Crash(g, 1)
		}
		for _, g := range s.Gateways {
			s.Start(g)
			expectValue(t, g, "a", "removed")
			s.Stop(g)
		}
	})
}

// A monotonic table syncs before it shows a change. The writer still sees its own change, on a leader or a follower.
func TestMonotonicOnSlowDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := tabletest.New(t, 3, table.Config{Name: "test", Monotonic: true})
		defer s.Close()
		for _, g := range s.Gateways {
			await.NoError(t, put(t, g.Table, "a", "valid"))
			time.Sleep(time.Minute)
			g.Delays.SetFlush(1500 * time.Millisecond)
			await.NoError(t, put(t, g.Table, "a", "removed"))
			expectValue(t, g, "a", "removed")
			g.Delays.SetFlush(0)
		}
	})
}

// A disk corrupts the record that deleted a key, after the other gateways have freed it. Nothing is lost, and the key
// must not come back.
func TestDamageToReplacedValues(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := tabletest.New(t, 3, table.Config{Name: "test"})
		defer s.Close()
		damaged := s.Gateways[0]
		await.NoError(t, put(t, damaged.Table, "removed user", "valid"))
		await.NoError(t, put(t, damaged.Table, "removed user", ""))
		for n := range 41 { // several segments
			await.NoError(t, put(t, damaged.Table, "a", fmt.Sprint(n)))
		}
		for _, g := range s.Gateways[1:] {
			retention, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
			await.NoError(t, g.Store.Run(retention))
			cancel()
			if start := g.Store.Log(s.Partition()).StartOffset(); start < 2 {
				t.Fatalf("the log of %s still starts at %d", g.Name, start)
			}
		}
		deletion, err := damaged.Store.Log(s.Partition()).Read(1, nil, 1)
		await.NoError(t, err)
		s.Stop(damaged)
		corrupt(t, damaged.Delays, deletion[batch.HeaderLen:])
		s.Start(damaged)
		s.Decide()
		time.Sleep(time.Minute)
		expectValue(t, damaged, "a", "40")
		expectValue(t, damaged, "removed user", "")
		if lost := damaged.Store.Losses(); len(lost) > 0 {
			t.Errorf("losses %+v, want none", lost)
		}
	})
}

// corrupt overwrites the given bytes in a segment.
func corrupt(t *testing.T, disk vfs.FS, stored []byte) {
	names, err := disk.List("store/segments")
	await.NoError(t, err)
	for _, name := range names {
		f, err := disk.Open("store/segments/" + name)
		await.NoError(t, err)
		content, err := io.ReadAll(io.NewSectionReader(f, 0, segstore.MinSegmentBytes))
		await.NoError(t, err)
		at := bytes.Index(content, stored)
		if at >= 0 {
			_, err = f.WriteAt([]byte("rot"), int64(at))
		}
		await.NoError(t, errors.Join(err, f.Close()))
		if at >= 0 {
			return
		}
	}
	t.Fatal("no segment has the bytes")
}

func expectValue(t *testing.T, g *tabletest.Gateway, key, want string) {
	t.Helper()
	synctest.Wait()
	if got, _ := g.Table.Get(key); string(got) != want {
		t.Errorf("%s: got %q, want %q", g.Name, got, want)
	}
}

// A follower is elected while it is still flushing the previous leader's last write. That write will be committed, so
// the new leader must not decide anything without it.
func TestAwaitEndIncludesUnflushedRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := tabletest.New(t, 3, table.Config{Name: "test"})
		defer s.Close()
		await.NoError(t, put(t, s.Gateways[0].Table, "a", "old"))
		time.Sleep(time.Minute)
		leader := s.Image().Partition(s.Partition()).Leader
		successor := leader%3 + 1
		g := s.Gateways[successor-1]
		g.Delays.SetFlush(400 * time.Millisecond)
		defer g.Delays.SetFlush(0)
		written := make(chan error)
		go func() { written <- put(t, s.Gateways[leader-1].Table, "a", "new") }()
		log := g.Store.Log(s.Partition())
		await.True(t, func() bool { return log.UnsyncedOffset() > log.EndOffset() }, "the follower to flush")
		s.Propose(metadata.Change{Elect: &metadata.Elect{Partition: s.Partition(), Node: successor, PartitionEpoch: controller.AnyEpoch}})
		await.NoError(t, g.Table.AwaitEnd(t.Context()))
		if got, _ := g.Table.Get("a"); string(got) != "new" {
			t.Errorf("the new leader has %q, want new", got)
		}
		<-written
	})
}

// A gateway starts with several damaged records. Its table is empty until all are repaired, so it must not wait for a
// periodic check after each.
func TestRepairedRecordsAreReadAtOnce(t *testing.T) {
	t.Run("from disk", func(t *testing.T) { testReadRepaired(t, false) })
	t.Run("from memory", func(t *testing.T) { testReadRepaired(t, true) })
}

func testReadRepaired(t *testing.T, isDiskFull bool) {
	synctest.Test(t, func(t *testing.T) {
		s := tabletest.New(t, 3, table.Config{Name: "test"})
		defer s.Close()
		damaged := s.Gateways[0]
		for n := range 41 { // several segments
			await.NoError(t, put(t, damaged.Table, fmt.Sprint("key ", n), "value"))
		}
		var batches [][]byte
		for offset := int64(1); offset < 20; offset += 4 {
			b, err := damaged.Store.Log(s.Partition()).Read(offset, nil, 1)
			await.NoError(t, err)
			batches = append(batches, b)
		}
		s.Stop(damaged)
		for _, b := range batches {
			corrupt(t, damaged.Delays, b[batch.HeaderLen:])
		}
		for _, g := range s.Gateways[1:] {
			s.Cut(g) // so that no repair comes before the fault
		}
		s.Start(damaged)
		if isDiskFull {
			damaged.Faults.Inject(vfstest.Rule{Op: vfstest.OpCreate, Err: syscall.ENOSPC})
			defer damaged.Faults.Clear()
		}
		for _, g := range s.Gateways[1:] {
			s.Heal(g)
		}
		s.Decide()
		time.Sleep(4 * time.Second)
		expectValue(t, damaged, "key 17", "value")
	})
}

// The only disk has lost one value. The table starts with the others, including the later ones.
func TestValuesAfterGap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := tabletest.New(t, 1, table.Config{Name: "test"})
		defer s.Close()
		g := s.Gateways[0]
		for _, key := range []string{"before", "lost", "after"} {
			await.NoError(t, put(t, g.Table, key, "value of "+key))
		}
		lost, err := g.Store.Log(s.Partition()).Read(1, nil, 1)
		await.NoError(t, err)
		s.Stop(g)
		corrupt(t, g.Delays, lost[batch.HeaderLen:])
		s.Start(g)
		s.Decide()
		time.Sleep(time.Minute)
		expectValue(t, g, "before", "value of before")
		expectValue(t, g, "lost", "")
		expectValue(t, g, "after", "value of after")
		behind := table.New(table.Config{Name: "test", Store: g.Store}) // never run
		if got, _ := behind.Newest("after"); string(got) != "value of after" {
			t.Errorf("Newest returns %q, want the value after the gap", got)
		}
	})
}
