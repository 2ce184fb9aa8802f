package table

import (
	"context"
	crand "crypto/rand"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
	"cistern/gossip/base/testsize"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/forward"
	"cistern/segstore/ingest"
	"cistern/segstore/ingest/ingesttest"
	"cistern/segstore/replica/replicatest"
	"cistern/segstore/vfs/vfstest"
)

// gateway is a standalone gateway with a table and another stream in the same lane.
type gateway struct {
	t       *testing.T
	disk    *vfstest.PowerCut
	store   *segstore.Store
	records *ingest.Accumulator
	table   *Table
	mirror  *mirror
	stop    func()
}

// mirror is a copy of a table that is maintained through Changes.
type mirror struct {
	mu     sync.Mutex
	values map[string]string
}

func (m *mirror) follow(ctx context.Context, t *Table) error {
	for key := range t.Changes(ctx) {
		value, ok := t.Get(key)
		m.mu.Lock()
		m.values[key] = string(value)
		if !ok {
			delete(m.values, key)
		}
		m.mu.Unlock()
	}
	return nil
}

func (m *mirror) equals(want map[string]string) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return maps.Equal(m.values, want)
}

const otherStream = "mqtt"

func (g *gateway) open() *segstore.Store {
	store, err := segstore.Open(segstore.Config{Dir: "store", FS: g.disk, SegmentBytes: segstore.MinSegmentBytes, MaxBytes: 16 * segstore.MinSegmentBytes})
	await.NoError(g.t, err)
	return store
}

func (g *gateway) start() {
	g.store = g.open()
	other := metadata.DefaultStreamConfig(otherStream)
	other.CommitWindow, other.Codec, other.DropUndrained, other.WhenFull = 0, metadata.CodecNone, true, metadata.DropOldest
	stream := Stream("test")
	stream.Codec = metadata.CodecNone
	await.NoError(g.t, errors.Join(g.store.PutStream(other), g.store.PutStream(stream)))
	replicas, err := replicatest.Standalone(g.store)
	await.NoError(g.t, err)
	g.records = ingest.New(ingest.Config{Store: g.store, Journal: forward.NewDirect(g.store, replicas, replicas.Image)})
	g.table = New(Config{Name: "test", Store: g.store, Records: g.records, MaxBytes: 32 << 10, Replicas: replicas})
	g.mirror = &mirror{values: map[string]string{}}
	ctx, cancel := context.WithCancel(context.Background())
	ended := make(chan error, 3)
	go func() { ended <- g.store.Run(ctx) }()
	go func() { ended <- g.table.Run(ctx) }()
	go func() { ended <- g.mirror.follow(ctx, g.table) }()
	g.stop = func() {
		cancel()
		if err := errors.Join(<-ended, <-ended, <-ended); err != nil {
			g.t.Error(err)
		}
		g.records.Close()
		if err := g.store.Close(); err != nil {
			g.t.Error(err)
		}
	}
}

// fill writes records to the other stream, retrying while the disk is full.
func (g *gateway) fill(n int) {
	for ; n > 0; n -= 20 { // a batch of 20 fits in the small segments
		await.True(g.t, func() bool {
			err := g.write(20, 1000)
			if err != nil && !errors.Is(err, ingest.ErrFull) {
				g.t.Fatal(err)
			}
			return err == nil
		}, "free disk space")
	}
}

func (g *gateway) write(n, size int) (err error) {
	done := make(completion, n)
	for range n {
		r := batch.Record{Value: make([]byte, size)}
		if err := g.records.Append(context.Background(), metadata.PartitionID{Stream: otherStream}, &r, done, 0); err != nil {
			return err
		}
	}
	for range n {
		err = errors.Join(err, (<-done).err)
	}
	return err
}

func content(t *Table) map[string]string {
	m := map[string]string{}
	for k, v := range t.Range("") {
		m[k] = string(v)
	}
	return m
}

// TestModel compares a table with a map across random changes and power cuts. Other records fill the disk
// many times over, which forces values to be rewritten.
func TestModel(t *testing.T) {
	seeds := testsize.Pick[uint64](1, 2, 4)
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			rng := rand.New(rand.NewPCG(seed, 0))
			g := &gateway{t: t, disk: vfstest.NewPowerCut()}
			g.start()
			defer func() { g.stop() }()
			want := map[string]string{}
			for n := range 400 {
				g.step(rng, want, n)
				if n%20 == 0 {
					await.True(t, func() bool { return g.mirror.equals(want) }, "the mirror to have all changes")
				}
				if got := content(g.table); !maps.Equal(got, want) {
					t.Fatalf("step %d: table (-want +got):\n%s", n, cmp.Diff(want, got))
				}
			}
			if log := g.store.Log(g.table.id); log.StartOffset() == 0 || log.Dropped() > 0 {
				t.Errorf("the log begins at %d, and %d records were dropped; want more than 0, and none", log.StartOffset(), log.Dropped())
			}
		})
	}
}

// step makes one random change: it modifies the table and want, writes to the other stream, or restarts.
func (g *gateway) step(rng *rand.Rand, want map[string]string, n int) {
	key := fmt.Sprint("key-", rng.IntN(40))
	switch rng.IntN(20) {
	case 0:
		after := g.disk
		if rng.IntN(2) == 0 { // a power cut; otherwise a clean shutdown
			after = g.disk.Crash(rng.Uint64(), vfstest.Tear{Unsynced: vfstest.Mixed})
		}
		g.stop()
		g.disk = after
		g.start()
	case 1, 2, 3, 4:
		delete(want, key)
		if err := g.table.Delete(await.Context(g.t), key); err != nil {
			g.t.Fatal(err)
		}
	case 5, 6, 7, 8, 9:
		want[key] = strings.Repeat(fmt.Sprint(n, " "), 1+rng.IntN(50))
		if err := g.table.Put(await.Context(g.t), key, []byte(want[key])); err != nil {
			g.t.Fatal(err)
		}
	default:
		g.fill(rng.IntN(200))
	}
}

// Every segment holds a live value, and no table is running to rewrite them. Repacking still frees the
// segments and keeps the store within its limit.
func TestValueInEachSegment(t *testing.T) {
	g := &gateway{t: t, disk: vfstest.NewPowerCut()}
	g.start()
	defer func() { g.stop() }()
	await.NoError(t, g.table.Put(await.Context(t), "first", []byte("value")))
	want := content(g.table)
	g.stop()
	store := g.open()
	for i := range 200 { // four times the size of the store
		key, noise := fmt.Sprint("key-", i), make([]byte, 20_000)
		_, _ = crand.Read(noise) // never fails
		await.NoError(t, errors.Join(commit(t, store, g.table.id.Stream, key, "value"), commit(t, store, otherStream, "", string(noise))))
		want[key] = "value"
	}
	await.NoError(t, store.Close())
	g.start()
	g.fill(1000)
	if got := content(g.table); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if s := g.store.Stats(); s.TotalBytes > s.MaxBytes {
		t.Errorf("the files have %d bytes, the limit is %d", s.TotalBytes, s.MaxBytes)
	}
}

// commit appends a record to a stream while no table is running.
func commit(t *testing.T, store *segstore.Store, stream, key, value string) error {
	b := batch.NewBuilder(metadata.CodecNone)
	_, err := b.Append(&batch.Record{Key: []byte(key), Value: []byte(value)})
	await.NoError(t, err)
	encoded, err := b.AppendTo(nil, batch.NoProducer)
	await.NoError(t, err)
	_, err = store.Commit(segstore.Entry{Log: store.Log(metadata.PartitionID{Stream: stream}), Batch: encoded})
	return err
}

// Put rejects values beyond the table's limit. Deleting or shrinking values frees space for others.
func TestLimits(t *testing.T) {
	g := &gateway{t: t, disk: vfstest.NewPowerCut()}
	g.start()
	defer func() { g.stop() }()
	ctx, big := await.Context(t), make([]byte, 10<<10)
	put := func(key string, value []byte, want error) {
		t.Helper()
		if err := g.table.Put(ctx, key, value); !errors.Is(err, want) {
			t.Errorf("%s: %v, want %v", key, err, want)
		}
	}
	for _, key := range []string{"a", "b", "c", "a"} { // three values, 32 KiB in total
		put(key, big, nil)
	}
	put("d", big, ErrFull)
	put("c", big[:1], nil)
	put("d", big, nil)
	put("e", big, ErrFull)
	if err := g.table.Delete(ctx, "a"); err != nil {
		t.Error(err)
	}
	put("e", big, nil)
	put("f", make([]byte, MaxValueBytes), ErrTooLarge)
	for i := 0; ; i++ { // each key also counts entryBytes
		if err := g.table.Put(ctx, fmt.Sprint(i), big[:1]); err != nil {
			if !errors.Is(err, ErrFull) {
				t.Error(err)
			}
			break
		}
	}
	if n := len(content(g.table)); n > (32<<10)/entryBytes {
		t.Errorf("the table has %d keys, want at most %d", n, (32<<10)/entryBytes)
	}
}

// PutAll applies changes in order and sets an error on those it rejects.
func TestPutAll(t *testing.T) {
	g := &gateway{t: t, disk: vfstest.NewPowerCut()}
	g.start()
	defer func() { g.stop() }()
	big := make([]byte, 20<<10)
	changes := []Change{{Key: "a", Value: []byte("1")}, {Key: "b", Value: big}, {Key: "c", Value: big}, {Key: "d", Value: make([]byte, MaxValueBytes)},
		{Key: "a", Value: []byte("2")}, {Key: "never"}, {Key: "ab", Value: []byte("3")}}
	g.table.PutAll(await.Context(t), changes)
	for i, want := range []error{nil, nil, ErrFull, ErrTooLarge, nil, nil, nil} {
		if !errors.Is(changes[i].Err, want) {
			t.Errorf("change %d: %v, want %v", i, changes[i].Err, want)
		}
	}
	if got, want := slices.Sorted(maps.Keys(content(g.table))), []string{"a", "ab", "b"}; !slices.Equal(got, want) {
		t.Errorf("got the keys %q, want %q", got, want)
	}
	type row struct{ key, value string }
	var got []row
	for k, v := range g.table.Range("a") {
		got = append(got, row{key: k, value: string(v)})
	}
	if want := []row{{key: "a", value: "2"}, {key: "ab", value: "3"}}; !slices.Equal(got, want) {
		t.Errorf("got %+v for the prefix a, want %+v", got, want)
	}
	g.table.PutAll(await.Context(t), []Change{{Key: "ab"}})
	for k := range g.table.Range("ab") {
		t.Errorf("%s has a value after it was deleted", k)
	}
}

// All values in a nearly full table can be replaced in one call.
func TestReplaceAll(t *testing.T) {
	g := &gateway{t: t, disk: vfstest.NewPowerCut()}
	g.start()
	defer func() { g.stop() }()
	var changes []Change
	for i := range 30 {
		changes = append(changes, Change{Key: fmt.Sprint(i), Value: make([]byte, 1000)})
	}
	for range 2 {
		g.table.PutAll(await.Context(t), changes)
		for _, c := range changes {
			if c.Err != nil {
				t.Fatal(c.Err)
			}
		}
	}
}

// On a standalone gateway, Config.CreateStream stores the stream before it has a leader. Other calls must
// wait for it to return.
func TestCreateWaitsForCreateStream(t *testing.T) {
	store, err := segstore.Open(segstore.Config{Dir: t.TempDir()})
	await.NoError(t, err)
	defer store.Close()
	var table *Table
	table = New(Config{Name: "test", Store: store, CreateStream: func(ctx context.Context, c metadata.StreamConfig) error {
		await.NoError(t, store.PutStream(c))
		ended, cancel := context.WithCancel(ctx)
		cancel()
		if err := table.Create(ended); !errors.Is(err, context.Canceled) {
			t.Errorf("Create during CreateStream: got %v, want it to wait", err)
		}
		return nil
	}})
	await.NoError(t, table.Create(t.Context()))
}

// A table without a leader does not grow, so a cached read error would hide a value until the next election.
func TestNewestAfterReadError(t *testing.T) {
	disk := vfstest.NewFaulty(vfstest.NewPowerCut())
	store, err := segstore.Open(segstore.Config{Dir: "store", FS: disk, SegmentBytes: segstore.MinSegmentBytes, MaxBytes: 16 * segstore.MinSegmentBytes})
	await.NoError(t, err)
	defer store.Close()
	stream := Stream("test")
	stream.Codec = metadata.CodecNone
	await.NoError(t, store.PutStream(stream))
	behind := New(Config{Name: "test", Store: store}) // never run
	records := ingest.New(ingest.Config{Store: store})
	defer records.Close()
	await.NoError(t, ingesttest.Append(t.Context(), records, behind.id, batch.Record{Key: []byte("a"), Value: []byte("1")}))

	disk.Inject(vfstest.Rule{Op: vfstest.OpRead})
	if got, err := behind.Newest("a"); !errors.Is(err, ErrUnreadable) {
		t.Fatalf("got %q, %v from an unreadable disk, want ErrUnreadable", got, err)
	}
	disk.Clear()
	if got, _ := behind.Newest("a"); string(got) != "1" {
		t.Errorf("after the disk has recovered: got %q, want 1", got)
	}
}
