package replica

import (
	"bytes"
	"context"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/controller/standalone"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/vfs/vfstest"
)

// standaloneGateway is a standalone gateway.
type standaloneGateway struct {
	t      *testing.T
	disk   *vfstest.PowerCut
	faults *vfstest.Faulty
	store  *segstore.Store
	s      *Manager
	stop   func()
}

func newStandaloneGateway(t *testing.T) *standaloneGateway {
	g := &standaloneGateway{t: t, disk: vfstest.NewPowerCut()}
	g.openStore()
	g.start()
	t.Cleanup(func() { g.stop() })
	return g
}

func (g *standaloneGateway) openStore() {
	g.faults = vfstest.NewFaulty(g.disk)
	store, err := segstore.Open(segstore.Config{Dir: "store", FS: g.faults, MaxBytes: 128 << 20,
		Clock: segstore.Clock{Sleep: func(time.Duration) {}}}) // the store sleeps while holding a lock, which would stall virtual time
	await.NoError(g.t, err)
	g.store = store
	await.NoError(g.t, g.store.PutStream(metadata.DefaultStreamConfig(testPartition.Stream)))
}

func (g *standaloneGateway) start() {
	q := standalone.New(standalone.Config{Streams: g.store.Streams(), Epoch: func(p metadata.PartitionID) int32 { return g.store.Log(p).Epoch() }})
	g.s = NewManager(Config{Store: g.store, Controller: q, Standalone: true})
	await.NoError(g.t, errors.Join(g.s.Registered(standalone.Node, standalone.Incarnation), g.s.Apply(q.Image())))
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for _, run := range []func(context.Context) error{g.store.Run, g.s.Run} {
		running.Go(func() { run(ctx) })
	}
	g.stop = func() { cancel(); running.Wait(); g.store.Close() }
}

// cutPower simulates a power failure and restarts the gateway.
func (g *standaloneGateway) cutPower(seed uint64) {
	g.disk.CutAfter(0) // must come first, or a commit after Crash would be acknowledged and then lost
	after := g.disk.Crash(seed, vfstest.Tear{Unsynced: vfstest.Mixed})
	g.stop()
	g.disk = after
	g.openStore()
	g.start()
}

// deliver appends a batch and returns a channel for its result.
func (g *standaloneGateway) deliver(one []byte) <-chan *Append {
	done := make(chan *Append, 1)
	g.s.Deliver([]*Append{{Partition: testPartition, Batch: bytes.Clone(one), Acks: metadata.AcksAll, Done: func(a *Append) { done <- a }}})
	return done
}

func (g *standaloneGateway) deliverOne(one []byte) *Append {
	return await.Value(g.t, g.deliver(one), "a response to a batch")
}

// A standalone gateway loses power while a client has up to five batches in flight. The client resends them,
// and the log must contain every record exactly once, in order.
func TestStandaloneStoresBatchesOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newStandaloneGateway(t)
		d, device := &fakeProducer{id: NewClientID()}, &fakeProducer{id: batch.NoProducer.ID}
		for round := range 40 {
			var batches [][]byte
			var responses []<-chan *Append
			for range 1 + round%5 {
				g.deliver(device.batch(t, 1))
				batches = append(batches, d.batch(t, 2))
				responses = append(responses, g.deliver(batches[len(batches)-1]))
			}
			for range round % 7 {
				time.Sleep(checkpointInterval / 5)
			}
			g.cutPower(uint64(round))
			for i, done := range responses {
				a := g.deliverOne(batches[i])
				if first := <-done; a.Err != nil || (first.Err == nil && first.BaseOffset != a.BaseOffset) {
					t.Fatalf("round %d, batch %d: offset %d, error %v; the first response was offset %d, error %v", round, i, a.BaseOffset, a.Err, first.BaseOffset, first.Err)
				}
			}
		}
		next := int32(0)
		for rest := readLog(t, g.store.Log(testPartition)); len(rest) > 0; {
			h := must(batch.ParseHeader(rest))
			if h.Producer.ID == d.id {
				if h.Producer.Sequence != next {
					t.Fatalf("the batch at offset %d has sequence %d, want %d", h.BaseOffset, h.Producer.Sequence, next)
				}
				next += h.Count
			}
			rest = rest[h.Size():]
		}
		if next != d.next {
			t.Errorf("the log has %d records from the client, want %d", next, d.next)
		}
	})
}

// Two writers send conditional batches for the same end offset. Only the first is stored, even if it is not
// committed yet when the second arrives.
func TestStandaloneChecksConditionalBatches(t *testing.T) {
	g := newStandaloneGateway(t)
	b := batch.NewBuilder(metadata.CodecNone)
	_, appendErr := b.Append(&batch.Record{Value: []byte("order")})
	one, err := b.AppendTo(nil, batch.Conditional)
	await.NoError(t, errors.Join(appendErr, err))
	for end := range int64(2) {
		batch.Stamp(one, end, -1)
		first := g.deliver(one)
		if err := g.deliverOne(one).Err; !errors.Is(err, ErrOffsetOutOfRange) {
			t.Errorf("the second batch for offset %d: got %v, want %v", end, err, ErrOffsetOutOfRange)
		}
		if a := <-first; a.Err != nil || a.BaseOffset != end {
			t.Errorf("got offset %d and %v, want offset %d", a.BaseOffset, a.Err, end)
		}
	}
}

// Startup replays only the batches after the checkpoint, so an earlier client must be in the stored producer
// table.
func TestStandaloneStoresProducers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newStandaloneGateway(t)
		d := &fakeProducer{id: NewClientID()}
		last := d.batch(t, 3)
		if a := g.deliverOne(last); a.Err != nil || a.BaseOffset != 0 {
			t.Fatalf("offset %d, error %v", a.BaseOffset, a.Err)
		}
		time.Sleep(2 * checkpointInterval)
		device := &fakeProducer{id: batch.NoProducer.ID}
		await.NoError(t, g.deliverOne(device.batch(t, 1)).Err) // its commit carries the checkpoint
		g.cutPower(0)
		if a := g.deliverOne(last); a.Err != nil || a.BaseOffset != 0 {
			t.Errorf("duplicate batch: offset %d, error %v, want offset 0", a.BaseOffset, a.Err)
		}
		if a := g.deliverOne(d.batch(t, 1)); a.Err != nil {
			t.Errorf("next batch: %v", a.Err)
		}
		unknown := &fakeProducer{id: NewClientID(), next: 1}
		if a := g.deliverOne(unknown.batch(t, 1)); !errors.Is(a.Err, ErrUnknownProducer) {
			t.Errorf("unknown producer: %v, want ErrUnknownProducer", a.Err)
		}
	})
}

// A commit that contains a client's batch and its retry fails, and their offsets are reused for device
// records. Neither copy is acknowledged, and the next retry must not be treated as a duplicate.
func TestStandaloneForgetsFailedBatch(t *testing.T) {
	for _, acks := range []metadata.Acks{metadata.AcksAll, metadata.AcksLeader} {
		synctest.Test(t, func(t *testing.T) {
			g := newStandaloneGateway(t)
			client, device := &fakeProducer{id: NewClientID()}, &fakeProducer{id: batch.NoProducer.ID}
			g.deliverOne(client.batch(t, 1))
			synctest.Wait()
			second, responses := client.batch(t, 1), make(chan error, 2)
			attempt := func() *Append {
				return &Append{Partition: testPartition, Batch: bytes.Clone(second), Acks: acks, Done: func(a *Append) { responses <- a.Err }}
			}
			g.faults.Inject(vfstest.Rule{Op: vfstest.OpSync, Path: "*.seg", Fail: 1})
			g.s.Deliver([]*Append{attempt(), attempt()})
			await.True(t, func() bool { return len(responses) > 0 && g.store.Log(testPartition).Condition() == segstore.Ready }, "the journal to recover")
			g.deliverOne(device.batch(t, 5))
			for range 2 {
				if err := <-responses; !errors.Is(err, ErrJournal) {
					t.Errorf("acks %d, while the sync fails: %v, want ErrJournal", acks, err)
				}
			}
			if a := g.deliverOne(second); a.Err != nil || a.BaseOffset != 6 {
				t.Errorf("the retry has offset %d, error %v; want offset 6", a.BaseOffset, a.Err)
			}
		})
	}
}
