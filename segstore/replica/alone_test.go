package replica

import (
	"bytes"
	"context"
	"errors"
	"runtime"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/vfs/vfstest"
)

// standaloneGateway is a gateway without a site.
type standaloneGateway struct {
	t     *testing.T
	flash *vfstest.PowerCut
	store *segstore.Store
	s     *Standalone
}

func newStandaloneGateway(t *testing.T) *standaloneGateway {
	g := &standaloneGateway{t: t, flash: vfstest.NewPowerCut()}
	g.open()
	if err := g.store.PutStream(metadata.DefaultStreamConfig(testPartition.Stream)); err != nil {
		t.Fatal(err)
	}
	return g
}

func (g *standaloneGateway) open() {
	var err error
	if g.store, err = segstore.Open(segstore.Config{Dir: "store", FS: g.flash, MaxBytes: 64 << 20}); err != nil {
		g.t.Fatal(err)
	}
	g.s = NewStandalone(g.store)
}

// cutPower restarts the gateway after a power cut.
func (g *standaloneGateway) cutPower(seed uint64) {
	g.flash.CutAfter(0) // first: a commit behind Crash would be confirmed and lost
	after := g.flash.Crash(seed, vfstest.Tear{Unsynced: vfstest.Mixed})
	g.store.Close()
	g.flash = after
	g.open()
}

// deliver appends a batch, and returns the channel for its answer.
func (g *standaloneGateway) deliver(one []byte) <-chan *Append {
	done := make(chan *Append, 1)
	g.s.Deliver([]*Append{{Partition: testPartition, Batch: bytes.Clone(one), Acks: metadata.AcksAll, Done: func(a *Append) { done <- a }}})
	return done
}

func (g *standaloneGateway) deliverOne(one []byte) *Append {
	return await.Value(g.t, g.deliver(one), "an answer to a batch")
}

// The power of a gateway without a site is cut while a client has up to five unanswered batches. The client sends them
// again. The log has each record once, and in order.
func TestStandaloneStoresBatchesOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newStandaloneGateway(t)
		d, device := &fakeProducer{id: NewClientID()}, &fakeProducer{id: batch.NoProducer.ID}
		for round := range 40 {
			var batches [][]byte
			var answers []<-chan *Append
			for range 1 + round%5 {
				g.deliver(device.batch(t, 1))
				batches = append(batches, d.batch(t, 2))
				answers = append(answers, g.deliver(batches[len(batches)-1]))
			}
			for range round % 7 {
				time.Sleep(checkpointInterval / 5)
			}
			g.cutPower(uint64(round))
			for i, done := range answers {
				a := g.deliverOne(batches[i])
				if first := <-done; a.Err != nil || first.Err == nil && first.BaseOffset != a.BaseOffset {
					t.Fatalf("round %d, batch %d: offset %d, error %v; the first answer was offset %d, error %v", round, i, a.BaseOffset, a.Err, first.BaseOffset, first.Err)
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
			t.Errorf("the log has %d records of the client, want %d", next, d.next)
		}
		g.store.Close()
	})
}

// Two writers have the same end of the log. Only the batch of the first one is stored, also before its commit.
func TestStandaloneChecksConditionalBatches(t *testing.T) {
	g := newStandaloneGateway(t)
	defer g.store.Close()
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

// After a client's last batch, others write more than is read after a start. The stored table of producers has the client.
func TestStandaloneStoresProducers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newStandaloneGateway(t)
		d := &fakeProducer{id: NewClientID()}
		last := d.batch(t, 3)
		if a := g.deliverOne(last); a.Err != nil || a.BaseOffset != 0 {
			t.Fatalf("offset %d, error %v", a.BaseOffset, a.Err)
		}
		time.Sleep(2 * checkpointInterval)
		builder := batch.NewBuilder(metadata.CodecNone)
		if _, err := builder.Append(&batch.Record{Value: make([]byte, metadata.BatchBytesMax/2)}); err != nil {
			t.Fatal(err)
		}
		large, err := builder.AppendTo(nil, batch.NoProducer)
		if err != nil {
			t.Fatal(err)
		}
		for range 2 * replayTailBytes / len(large) {
			if a := g.deliverOne(large); a.Err != nil {
				t.Fatal(a.Err)
			}
		}
		g.cutPower(0)
		if a := g.deliverOne(last); a.Err != nil || a.BaseOffset != 0 {
			t.Errorf("repeated batch: offset %d, error %v, want offset 0", a.BaseOffset, a.Err)
		}
		if a := g.deliverOne(d.batch(t, 1)); a.Err != nil {
			t.Errorf("next batch: %v", a.Err)
		}
		unknown := &fakeProducer{id: NewClientID(), next: 1}
		if a := g.deliverOne(unknown.batch(t, 1)); !errors.Is(a.Err, ErrUnknownProducer) {
			t.Errorf("unknown producer: %v, want ErrUnknownProducer", a.Err)
		}
		g.store.Close()
	})
}

// A commit with a client's batch fails, and records of devices get its offsets. The client's retry is no duplicate.
func TestStandaloneForgetsFailedBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		flash := vfstest.NewFaulty(vfstest.NewPowerCut())
		store, err := segstore.Open(segstore.Config{Dir: "store", FS: flash, MaxBytes: 64 << 20})
		if err == nil {
			err = store.PutStream(metadata.DefaultStreamConfig(testPartition.Stream))
		}
		if err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithCancel(t.Context())
		var running sync.WaitGroup
		defer func() { stop(); running.Wait(); store.Close() }()
		running.Go(func() { store.Run(ctx) })
		g, log := &standaloneGateway{t: t, store: store, s: NewStandalone(store)}, store.Log(testPartition)
		client, device := &fakeProducer{id: NewClientID()}, &fakeProducer{id: batch.NoProducer.ID}
		g.deliverOne(client.batch(t, 1))
		synctest.Wait()
		second := client.batch(t, 1)
		flash.Inject(vfstest.Rule{Op: vfstest.OpSync, Path: "*.seg", Fail: 1})
		if a := g.deliverOne(second); !errors.Is(a.Err, ErrJournal) {
			t.Fatalf("while the sync fails: %v, want ErrJournal", a.Err)
		}
		await.True(t, func() bool { return log.Condition() == segstore.Ready }, "the repair of the journal")
		g.deliverOne(device.batch(t, 5))
		if a := g.deliverOne(second); a.Err != nil || a.BaseOffset != 6 {
			t.Errorf("the retry has offset %d, error %v; want offset 6", a.BaseOffset, a.Err)
		}
	})
}

// A stored table has all batches below its end, also if a commit ends while it is made.
func TestStandaloneSavesDuringCommits(t *testing.T) {
	g := newStandaloneGateway(t)
	defer g.store.Close()
	d := &fakeProducer{id: NewClientID()}
	g.deliverOne(d.batch(t, 1))
	l := g.s.log(g.store.Log(testPartition))
	for range 5000 {
		for done := g.deliver(d.batch(t, 1)); len(done) == 0; runtime.Gosched() {
			l.save()
			c, _ := loadCheckpoint(g.store.State(), testPartition)
			if p, err := DecodeProducers(c.producers); err != nil || p.byID[d.id].lastEnd() != p.End() {
				t.Fatalf("the stored table lacks a batch below its end: %+v, %v", p, err)
			}
		}
	}
}
