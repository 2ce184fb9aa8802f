package uplink

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strconv"
	"sync/atomic"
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
	c := &Cursors{cfg: Config{Store: openStore(t, vfstest.NewPowerCut()), Site: new(fakeSite)}, drains: map[metadata.PartitionID]*activeDrain{}}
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
			if put.Seq != 2 || len(put.Cursor) != 101 {
				t.Fatalf("got number %d with %d bytes, want the second cursor with 101", put.Seq, len(put.Cursor))
			}
			if put.LeaderEpoch != 1 {
				t.Fatalf("put.LeaderEpoch = %v, want 1", put.LeaderEpoch)
			}
			if put.Epoch != 2 {
				t.Fatalf("put.Epoch = %v, want 2", put.Epoch)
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
	if len(remaining) != 1 || len(remaining[0]) != 1 {
		t.Fatalf("after the write: got %+v, want one position", remaining)
	}
	if remaining[0][0].Partition != first {
		t.Fatalf("after the write: remaining[0][0].Partition = %v, want %v", remaining[0][0].Partition, first)
	}
	if remaining[0][0].Seq != 3 {
		t.Fatalf("after the write: remaining[0][0].Seq = %v, want 3", remaining[0][0].Seq)
	}
	if string(c.Get("drain/s/0")) != "newer" {
		t.Fatalf("after the write: c.Get(\"drain/s/0\") = %q, want \"newer\"", string(c.Get("drain/s/0")))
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
	c := &Cursors{cfg: Config{Store: openStore(t, vfstest.NewPowerCut()), Site: new(fakeSite)}, drains: map[metadata.PartitionID]*activeDrain{p: {}}}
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

// The site does not respond. A shutdown ends the drain's wait for it, and the cursor does not count as saved.
func TestStopWaitingEndsPutSync(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hang := func(ctx context.Context, _ metadata.Change) (metadata.Result, error) {
			<-ctx.Done()
			return metadata.Result{}, ctx.Err()
		}
		c := newCursors(Config{Store: newStore(t, vfstest.NewPowerCut(), 1), Site: &fakeSite{propose: hang}})
		c.drains[metadata.PartitionID{Stream: "s"}] = &activeDrain{}
		time.AfterFunc(time.Second, c.StopWaiting)
		for range 2 { // one that is under way, and a later one
			if err := c.PutSync(cursorKey, []byte("cursor")); !errors.Is(err, context.Canceled) {
				t.Errorf("got %v, want %v", err, context.Canceled)
			}
		}
	})
}

// drainingGateway runs the periodic writes for the cursor of one partition.
type drainingGateway struct {
	t       *testing.T
	cursors *Cursors
	disk    *vfstest.PowerCut
	site    chan []byte // the cursors that the site has accepted
	isDown  atomic.Bool // the site has no majority
	puts    int
	commits int64 // those that were not made for the cursor
}

const cursorKey = "drain/s/0"

// forEachGateway runs test in virtual time, for a standalone gateway and for one in a site.
func forEachGateway(t *testing.T, name string, test func(*testing.T, *drainingGateway)) {
	for topology, standalone := range map[string]bool{"standalone": true, "site": false} {
		t.Run(name+"/"+topology, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				g := &drainingGateway{t: t, disk: vfstest.NewPowerCut(), site: make(chan []byte, 10_000)}
				store := newStore(t, g.disk, 1)
				g.commits = store.Commits()
				g.cursors = newCursors(Config{Store: store, Site: &fakeSite{isStandalone: standalone, propose: g.propose}, Logger: slog.New(slog.DiscardHandler)})
				g.cursors.drains[metadata.PartitionID{Stream: "s"}] = &activeDrain{}
				go g.cursors.writePeriodically(t.Context())
				time.Sleep(checkInterval / 2) // never act at the instant of a check
				test(t, g)
			})
		})
	}
}

func (g *drainingGateway) propose(_ context.Context, c metadata.Change) (metadata.Result, error) {
	if g.isDown.Load() {
		return metadata.Result{}, errors.New("no majority")
	}
	g.site <- c.PutDrains.Drains[0].Cursor
	return metadata.Result{}, nil
}

// drain advances the cursor n times, with a pause after each.
func (g *drainingGateway) drain(n int, pause time.Duration) {
	for range n {
		g.puts++
		g.cursors.Put(cursorKey, []byte(strconv.Itoa(g.puts)))
		time.Sleep(pause)
	}
}

// trickle is like drain, with a commit before each step, as for a new reading.
func (g *drainingGateway) trickle(n int, pause time.Duration) {
	for range n {
		if err := g.cursors.cfg.Store.State().PutSync("reading", nil); err != nil {
			g.t.Fatal(err)
		}
		g.commits++
		g.drain(1, pause)
	}
}

func (g *drainingGateway) wantWrites(atMost int) {
	g.t.Helper()
	if got := len(g.site) + int(g.cursors.cfg.Store.Commits()-g.commits); got > atMost {
		g.t.Errorf("got %d writes for the cursor, want %d at most", got, atMost)
	}
}

// wantResent checks how many steps the next drainer would repeat after a power cut. It empties g.site.
func (g *drainingGateway) wantResent(atMost int) {
	g.t.Helper()
	saved := openStore(g.t, g.disk.Crash(0, vfstest.Tear{})).State().Get(cursorKey)
	for len(g.site) > 0 {
		saved = <-g.site
	}
	if at, _ := strconv.Atoi(string(saved)); g.puts-at > atMost {
		g.t.Errorf("the saved cursor is at %d of %d, want it to lag by %d at most", at, g.puts, atMost)
	}
}

func TestPositionsAreSaved(t *testing.T) {
	const soon = 4 * time.Second
	forEachGateway(t, "after each of several bursts", func(_ *testing.T, g *drainingGateway) {
		for range quietBurst {
			g.trickle(1, soon)
			g.wantResent(0)
		}
	})
	forEachGateway(t, "during and after steady traffic", func(_ *testing.T, g *drainingGateway) {
		g.trickle(400, time.Second)
		g.wantWrites(1)
		g.wantResent(100)
		time.Sleep(soon)
		g.wantResent(0)
	})
	forEachGateway(t, "while only a backlog drains", func(_ *testing.T, g *drainingGateway) {
		g.drain(60, time.Second)
		g.wantWrites(6)
		g.wantResent(11)
	})
	forEachGateway(t, "after a failed write", func(_ *testing.T, g *drainingGateway) {
		g.isDown.Store(true)
		g.drain(1, soon)
		g.isDown.Store(false)
		time.Sleep(soon)
		g.wantResent(0)
	})
	forEachGateway(t, "but not while idle", func(_ *testing.T, g *drainingGateway) {
		g.drain(1, soon)
		g.cursors.cfg.Store.State().Put("other", nil)
		time.Sleep(time.Hour)
		g.wantWrites(1)
	})
}

// A trickle costs about one write per interval. Its end is noticed, and a later burst is saved promptly again.
func TestTrickleCausesFewWrites(t *testing.T) {
	const span = 2 * time.Hour
	for pause, writes := range map[time.Duration]int{
		10 * time.Second: 32,
		time.Minute:      32,
		47 * time.Second: 40, // it does not divide the interval, so some periodic writes come first
	} {
		forEachGateway(t, pause.String(), func(_ *testing.T, g *drainingGateway) {
			g.trickle(int(span/pause), pause)
			g.wantWrites(writes)
			time.Sleep(pause)
			g.wantResent(0)
			time.Sleep(30 * time.Minute)
			g.drain(1, cursorQuiet+checkInterval)
			g.wantResent(0)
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

// `cistern check` reads a partition's target from the disk, also on a gateway that has nothing else to write.
func TestSavedTarget(t *testing.T) {
	disk := vfstest.NewPowerCut()
	store, p := newStore(t, disk, 1), metadata.PartitionID{Stream: "s"}
	image := metadata.NewImage()
	image.Members[1] = metadata.Member{ID: 1, Name: "a"}
	image.Streams[p.Stream] = &metadata.StreamState{Partitions: []metadata.PartitionState{{ISR: []metadata.NodeID{1}}}}
	save(t, store, image)
	c := drain.NewCursor(0)
	c.Begin(time.Now(), drain.Target{Topic: "t"}, 0)
	image.Drains[p] = metadata.Drain{Cursor: drain.EncodeCursor(c)}
	save(t, store, image)
	if got, _ := drain.LastTarget(openStore(t, disk.Crash(0, vfstest.Tear{})).State().Get(drain.StateKey(p))); got != c.Target {
		t.Errorf("got target %v, want %v", got, c.Target)
	}
}

// A gateway that has lost the quorum's file receives the site's history from the start. If it left the site at that moment
// with an old cursor, it would lack the seed of its newest records, and send them under other IDs.
func TestOlderImageKeepsSavedCursor(t *testing.T) {
	store, p := newStore(t, vfstest.NewPowerCut(), 1), metadata.PartitionID{Stream: "s"}
	const logEpoch = metadata.EpochGap
	commitRecord(t, store, logEpoch)
	store.State().Put(drain.StateKey(p), []byte("own"))
	for _, step := range []struct {
		epoch int32
		want  string
	}{{0, "own"}, {logEpoch - 1, "own"}, {logEpoch, "the site's"}} {
		image := metadata.NewImage()
		image.Members[1] = metadata.Member{ID: 1, Name: "a"}
		image.Streams[p.Stream] = &metadata.StreamState{Partitions: []metadata.PartitionState{{LeaderEpoch: step.epoch, ISR: []metadata.NodeID{1}}}}
		image.Drains[p] = metadata.Drain{LeaderEpoch: step.epoch, Cursor: []byte("the site's")}
		save(t, store, image)
		if got := string(store.State().Get(drain.StateKey(p))); got != step.want {
			t.Errorf("after an image of epoch %d: got cursor %q, want %q", step.epoch, got, step.want)
		}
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
	store, c := openStore(t, disk), metadata.DefaultStreamConfig("s")
	c.Partitions = partitions
	if err := store.PutStream(c); err != nil {
		t.Fatal(err)
	}
	commitRecord(t, store, 0)
	return store
}

// commitRecord adds a record to the first partition of the stream "s".
func commitRecord(t *testing.T, store *segstore.Store, epoch int32) {
	t.Helper()
	stamp := func(*batch.Header, int64) (int32, error) { return epoch, nil }
	b := batch.NewBuilder(metadata.CodecNone)
	_, appendErr := b.Append(&batch.Record{Value: []byte("v")})
	one, err := b.AppendTo(nil, batch.NoProducer)
	if err = errors.Join(appendErr, err); err == nil {
		_, err = store.Commit(segstore.Entry{Log: store.Log(metadata.PartitionID{Stream: "s"}), Batch: one, Admit: stamp})
	}
	if err != nil {
		t.Fatal(err)
	}
}
