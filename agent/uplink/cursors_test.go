package uplink

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/drain"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/vfs/vfstest"
)

// Positions are split into changes that stay below the size limits. After a write, only newer positions
// remain.
func TestUnwrittenPositions(t *testing.T) {
	c := &Cursors{drains: map[metadata.PartitionID]*activeDrain{}}
	if changes := c.unwritten(); len(changes) != 0 {
		t.Fatalf("without a drain: got %d changes, want none", len(changes))
	}
	for i := range 3 * metadata.MaxDrains / 2 {
		p := metadata.PartitionID{Stream: "s", Partition: int32(i)}
		c.drains[p] = &activeDrain{drainEpochs: drainEpochs{leader: 1, epoch: 2}}
	}
	first := metadata.PartitionID{Stream: "s"}
	for i := range 2 {
		for p := range c.drains {
			c.Put(fmt.Sprintf("drain/%s/%d", p.Stream, p.Partition), make([]byte, 100+i))
		}
	}
	changes, n := c.unwritten(), 0
	for _, puts := range changes {
		for _, put := range puts {
			n++
			if put.Seq != 2 || len(put.Cursor) != 101 || put.LeaderEpoch != 1 || put.Epoch != 2 {
				t.Fatalf("got %+v, want the second cursor", put)
			}
		}
		if len(puts) > metadata.MaxDrains {
			t.Errorf("a change has %d positions, want %d at most", len(puts), metadata.MaxDrains)
		}
	}
	if n != len(c.drains) || len(changes) != 2 {
		t.Fatalf("got %d positions in %d changes, want %d in 2", n, len(changes), len(c.drains))
	}
	c.Put("drain/s/0", []byte("newer"))
	for _, puts := range changes {
		c.markWritten(puts)
	}
	remaining := c.unwritten()
	if len(remaining) != 1 || len(remaining[0]) != 1 || remaining[0][0].Partition != first || remaining[0][0].Seq != 3 || string(c.Get("drain/s/0")) != "newer" {
		t.Fatalf("after the write: got %+v, want only the newer position", remaining)
	}
	for p := range c.drains {
		c.drains[p].latest = make([]byte, 4096)
	}
	for _, puts := range c.unwritten() {
		if size := len(puts) * 4096; size > maxPutBytes {
			t.Errorf("a change has %d bytes, want %d at most", size, maxPutBytes)
		}
	}
	c.forget(first)
	c.Put("drain/s/0", []byte("late"))
	if c.PutSync("drain/s/0", nil) == nil || c.drains[first] != nil {
		t.Error("a cursor was stored after the drain stopped")
	}
}

// The final positions are written once on shutdown. If that fails, they are kept.
func TestWriteLastPositions(t *testing.T) {
	p := metadata.PartitionID{Stream: "s"}
	c := &Cursors{drains: map[metadata.PartitionID]*activeDrain{p: {}}}
	c.Put("drain/s/0", []byte("at"))
	writes := 0
	for _, err := range []error{errors.New("no majority"), nil, nil} {
		c.writeAll(t.Context(), func(_ context.Context, puts []metadata.PutDrain) error {
			writes++
			if len(puts) != 1 || puts[0].Partition != p || string(puts[0].Cursor) != "at" {
				t.Errorf("got %+v, want the position of %s", puts, p)
			}
			return err
		})
	}
	if writes != 2 {
		t.Errorf("got %d writes, want 2", writes)
	}
}

// Positions are written periodically, and soon after the drains become idle. Drains that often become idle
// don't cause additional writes.
func TestPositionIntervals(t *testing.T) {
	const all = 3 * time.Hour
	for name, test := range map[string]struct {
		puts func(at time.Duration) bool
		want func(writes []time.Duration) bool // checks the times of the writes
	}{
		"never": {func(time.Duration) bool { return false }, func(writes []time.Duration) bool { return len(writes) == 0 }},
		"busy for 100 s": {func(at time.Duration) bool { return at < 100*time.Second },
			func(writes []time.Duration) bool { return len(writes) == 1 && writes[0] == 99*time.Second+cursorQuiet }},
		"busy for 400 s": {func(at time.Duration) bool { return at < 400*time.Second },
			func(writes []time.Duration) bool {
				return len(writes) == 2 && writes[0] == cursorInterval && writes[1] == 399*time.Second+cursorQuiet
			}},
		"always busy": {func(time.Duration) bool { return true },
			func(writes []time.Duration) bool { return len(writes) == int(all/cursorInterval)-1 }},
		"busy every 15 s": {func(at time.Duration) bool { return at%(15*time.Second) == 0 },
			func(writes []time.Duration) bool { return len(writes) <= int(all/cursorInterval) }},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := NewCursors(CursorsConfig{})
				p := metadata.PartitionID{Stream: "s"}
				c.drains[p] = &activeDrain{}
				var writes []time.Duration
				for at := time.Duration(0); at < all; at += time.Second {
					if test.puts(at) {
						c.Put("drain/s/0", []byte("at"))
					}
					if c.shouldWrite(time.Now()) {
						c.writeAll(t.Context(), func(context.Context, []metadata.PutDrain) error {
							writes = append(writes, at)
							return nil
						})
					}
					time.Sleep(time.Second)
				}
				if !test.want(writes) {
					t.Errorf("got %d writes at %v, want other ones", len(writes), writes[:min(3, len(writes))])
				}
			})
		})
	}
}

// The gateway saves the site's cursor for its local log. It keeps its own cursor if the log is out of sync
// and another leader has drained since, because the site may have different records at the same offsets.
func TestSavedCursors(t *testing.T) {
	for name, test := range map[string]struct {
		isr    metadata.NodeID
		leader int32 // epoch of the site's cursor
		want   string
	}{
		"in sync":                 {1, 1, "the site's"},
		"behind":                  {2, 0, "the site's"},
		"behind another leader's": {2, 1, "own"},
	} {
		t.Run(name, func(t *testing.T) {
			store, p := newStore(t, vfstest.NewPowerCut(), 1), metadata.PartitionID{Stream: "s"}
			store.State().Put(drain.StateKey(p), []byte("own"))
			image := metadata.NewImage()
			image.Members[1] = metadata.Member{ID: 1, Name: "a"}
			image.Streams[p.Stream] = &metadata.StreamState{Partitions: []metadata.PartitionState{{ISR: []metadata.NodeID{test.isr}}}}
			image.Drains[p] = metadata.Drain{LeaderEpoch: test.leader, Cursor: []byte("the site's")}
			save(t, store, image)
			if got := string(store.State().Get(drain.StateKey(p))); got != test.want {
				t.Errorf("got cursor %q, want %q", got, test.want)
			}
		})
	}
}

// The seed of a site's log is durable as soon as the gateway knows it, before the site has drained anything,
// and again after the site is re-formed.
func TestSavedSeed(t *testing.T) {
	for name, drained := range map[string]bool{"never drained": false, "drained": true} {
		t.Run(name, func(t *testing.T) { testSavedSeed(t, drained) })
	}
}

func testSavedSeed(t *testing.T, drained bool) {
	disk := vfstest.NewPowerCut()
	store, p := newStore(t, disk, 1), metadata.PartitionID{Stream: "s"}
	image := metadata.NewImage()
	image.Site = "x"
	image.Members[1] = metadata.Member{ID: 1, Name: "a"}
	state := &metadata.StreamState{Partitions: []metadata.PartitionState{{ISR: []metadata.NodeID{1}}}}
	image.Streams[p.Stream] = state
	var stored []byte
	for salt := range uint64(3) {
		image.Salt = salt
		save(t, store, image)
		stored = drain.LearnSeed(stored, state.Partitions[0].LeaderEpoch, logSeed(image, p))
		if got := openStore(t, disk.Crash(0, vfstest.Tear{})).State().Get(drain.StateKey(p)); !bytes.Equal(got, stored) {
			t.Errorf("after the site was formed %d times: got cursor %x, want %x", salt+1, got, stored)
		}
		commits := store.Stats().Commits
		save(t, store, image)
		if store.Stats().Commits != commits {
			t.Error("an unchanged seed was saved again")
		}
		if drained {
			image.Drains[p] = metadata.Drain{LeaderEpoch: state.Partitions[0].LeaderEpoch, Cursor: stored}
		}
		state.Partitions[0].LeaderEpoch += metadata.EpochGap
	}
}

func save(t *testing.T, store *segstore.Store, image *metadata.Image) {
	t.Helper()
	if err := SaveCursors(store, "a", metadata.NewImage(), image); err != nil {
		t.Fatal(err)
	}
}

func openStore(t *testing.T, disk *vfstest.PowerCut) *segstore.Store {
	t.Helper()
	store, err := segstore.Open(segstore.Config{Dir: "store", FS: disk, MaxBytes: 64 << 20})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { store.Close() })
	return store
}

// newStore returns a store with the stream "s", whose first partition has a record.
func newStore(t *testing.T, disk *vfstest.PowerCut, partitions int32) *segstore.Store {
	t.Helper()
	store, c, b := openStore(t, disk), metadata.DefaultStreamConfig("s"), batch.NewBuilder(metadata.CodecNone)
	c.Partitions = partitions
	_, appendErr := b.Append(&batch.Record{Value: []byte("v")})
	one, err := b.AppendTo(nil, batch.NoProducer)
	if err = errors.Join(appendErr, err, store.PutStream(c)); err == nil {
		_, err = store.Commit(segstore.Entry{Log: store.Log(metadata.PartitionID{Stream: "s"}), Batch: one})
	}
	if err != nil {
		t.Fatal(err)
	}
	return store
}
