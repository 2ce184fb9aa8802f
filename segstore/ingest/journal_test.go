package ingest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// fakeJournal is a Journal whose batches are completed by the test.
type fakeJournal struct {
	local               bool
	mu                  sync.Mutex
	streams             map[string]metadata.StreamConfig
	err                 error          // returned by CheckWritable
	batches             []*Batch       // awaiting a response
	respondsImmediately map[int32]bool // partitions whose batches complete immediately
	next                int64          // offset of the next batch that completes immediately
}

func newFakeJournal(streams ...metadata.StreamConfig) *fakeJournal {
	j := &fakeJournal{streams: map[string]metadata.StreamConfig{}, respondsImmediately: map[int32]bool{}}
	for _, c := range streams {
		j.streams[c.Name] = uncompressed(c)
	}
	return j
}

func (j *fakeJournal) Stream(name string) (metadata.StreamConfig, bool) {
	c, ok := j.streams[name]
	return c, ok
}

func (j *fakeJournal) IsLocal() bool { return j.local }

func (j *fakeJournal) Seen(metadata.PartitionID) Seen      { return Seen{} }
func (j *fakeJournal) LeaderID(metadata.PartitionID) int32 { return 0 }

func (j *fakeJournal) CheckWritable(metadata.PartitionID) error {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.err
}

func (j *fakeJournal) Submit(batches []*Batch) {
	var now []*Batch
	j.mu.Lock()
	for _, b := range batches {
		if j.respondsImmediately[b.Partition.Partition] {
			b.BaseOffset = j.next
			j.next += int64(b.Records)
			now = append(now, b)
			continue
		}
		j.batches = append(j.batches, b)
	}
	j.mu.Unlock()
	for _, b := range now {
		b.Done(b)
	}
}

// take removes and returns the batches that are awaiting a response.
func (j *fakeJournal) take() []*Batch {
	j.mu.Lock()
	defer j.mu.Unlock()
	all := j.batches
	j.batches = nil
	return all
}

func (j *fakeJournal) setConfig(c metadata.StreamConfig) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.streams[c.Name] = c
}

// responses is a Completion that records all responses.
type responses struct {
	mu      sync.Mutex
	seqs    []uint64
	offsets []int64
	errs    []error
	flushes int
}

func (r *responses) Complete(seq uint64, offset int64, err error) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.seqs, r.offsets, r.errs = append(r.seqs, seq), append(r.offsets, offset), append(r.errs, err)
	return len(r.seqs)%10 == 1
}

func (r *responses) Flush() { r.mu.Lock(); r.flushes++; r.mu.Unlock() }

func (r *responses) count() int { r.mu.Lock(); defer r.mu.Unlock(); return len(r.seqs) }

// inBubble runs a test against an Accumulator with a fake Journal, in simulated time.
func inBubble(t *testing.T, cfg Config, j *fakeJournal, test func(t *testing.T, acc *Accumulator)) {
	s := openStore(t)
	synctest.Test(t, func(t *testing.T) {
		cfg.Store, cfg.Journal = s, j
		acc := New(cfg)
		defer acc.Close()
		test(t, acc)
	})
}

// put appends one record to a partition.
func put(t *testing.T, acc *Accumulator, partition int32, seq uint64, c Completion) {
	t.Helper()
	p := metadata.PartitionID{Stream: "a", Partition: partition}
	if err := acc.Append(t.Context(), p, &batch.Record{Value: fmt.Append(nil, seq)}, c, seq); err != nil {
		t.Fatal(err)
	}
}

func (a *Accumulator) collector(lane string) *collector {
	a.mu.RLock()
	defer a.mu.RUnlock()
	return a.collectors[lane+"/0"]
}

func TestJournalCompletesEachBatch(t *testing.T) {
	j := newFakeJournal(stream("a", 2, 10*time.Millisecond))
	inBubble(t, Config{}, j, func(t *testing.T, acc *Accumulator) {
		c := &responses{}
		for i := range uint64(20) {
			put(t, acc, int32(i%2), i, c)
		}
		synctest.Sleep(10 * time.Millisecond)
		all := j.take()
		if len(all) != 2 || all[0].Records != 10 || c.count() != 0 {
			t.Fatalf("%d batches, %d responses; want 2 with 10 records each, 0", len(all), c.count())
		}
		if h, err := batch.Verify(all[0].Data); err != nil || h.Count != 10 || h.Producer != batch.NoProducer {
			t.Fatalf("got header %+v, %v; want 10 records, no producer", h, err)
		}
		all[0].BaseOffset = 100
		all[0].Done(all[0])
		synctest.Wait()
		if !slices.Equal(c.offsets, []int64{100, 101, 102, 103, 104, 105, 106, 107, 108, 109}) || c.flushes != 1 {
			t.Errorf("offsets %v, %d flushes; want 100 to 109, 1", c.offsets, c.flushes)
		}
		all[1].BaseOffset = -1
		all[1].Done(all[1])
		synctest.Wait()
		if c.count() != 20 || c.offsets[10] != -1 || c.offsets[19] != -1 {
			t.Errorf("offsets %v, want -1 for all", c.offsets[10:])
		}
		if u := acc.collector("normal"); u.held != 0 || u.outstanding != 0 || len(u.inFlight) != 0 {
			t.Errorf("after all responses: %d bytes, %d groups, %d batches; want 0", u.held, u.outstanding, len(u.inFlight))
		}
	})
}

// A partition that gets no responses delays the others in its lane only once, by maxGroupWait.
func TestUnresponsivePartitionDelaysOthersOnce(t *testing.T) {
	j := newFakeJournal(stream("a", 2, 0))
	j.respondsImmediately[1] = true
	inBubble(t, Config{}, j, func(t *testing.T, acc *Accumulator) {
		c, silent := &responses{}, &responses{}
		begin := time.Now()
		for i := range uint64(100) {
			put(t, acc, 0, i, silent)
			put(t, acc, 1, i, c)
			for c.count() <= int(i) {
				time.Sleep(time.Millisecond)
			}
		}
		if took := time.Since(begin); took > 4*maxGroupWait {
			t.Errorf("100 records of the other partition took %s, want at most %s", took, 4*maxGroupWait)
		}
		synctest.Sleep(maxDefer)
		for _, b := range j.take() {
			b.Done(b)
		}
		synctest.Wait()
		if silent.count() != 100 || !slices.IsSorted(silent.seqs) {
			t.Errorf("responses for the unresponsive partition: %v, want 100 in order", silent.seqs)
		}
		if u := acc.collector("normal"); u.held != 0 || acc.partitions[metadata.PartitionID{Stream: "a"}].late != 0 {
			t.Errorf("after all responses: %d bytes, want 0", u.held)
		}
	})
}

// Once a partition has maxLate late batches, records share a batch until a response arrives or maxDefer
// elapses.
func TestLatePartitionGetsFewBatches(t *testing.T) {
	j := newFakeJournal(stream("a", 1, 0))
	inBubble(t, Config{}, j, func(t *testing.T, acc *Accumulator) {
		c, seq := &responses{}, uint64(0)
		var all []*Batch
		step := func(records int, pause time.Duration, batches int) {
			t.Helper()
			for range records {
				put(t, acc, 0, seq, c)
				seq++
				time.Sleep(time.Millisecond)
			}
			synctest.Sleep(pause)
			if all = append(all, j.take()...); len(all) != batches {
				t.Fatalf("%d batches after %d records, want %d", len(all), seq, batches)
			}
		}
		step(1, maxGroupWait, 1)
		step(100, 0, maxLate)
		all[0].Done(all[0])
		step(0, 0, maxLate+1)
		step(100, maxDefer, maxLate+2)
		for _, b := range all[1:] {
			b.Done(b)
		}
		synctest.Wait()
		if c.count() != int(seq) || !slices.IsSorted(c.seqs) {
			t.Errorf("responses: %v, want %d in order", c.seqs, seq)
		}
	})
}

// While a leader is unreachable, its records wait in memory. Once the memory is full, Append fails after
// spaceTimeout.
func TestAppendFailsIfMemoryStaysFull(t *testing.T) {
	j := newFakeJournal(stream("a", 2, 0))
	j.respondsImmediately[1] = true
	inBubble(t, Config{MaxPendingBytes: pendingDivisor * 64 << 10}, j, func(t *testing.T, acc *Accumulator) {
		c, began, n := &responses{}, time.Now(), uint64(1)
		put(t, acc, 0, 0, c)
		time.Sleep(2 * maxGroupWait) // the batch is late now
		for err := error(nil); err == nil; n++ {
			began = time.Now()
			err = acc.Append(t.Context(), metadata.PartitionID{Stream: "a"}, &batch.Record{Value: make([]byte, 1<<10)}, c, n)
			if err != nil && !errors.Is(err, ErrUnavailable) {
				t.Fatal(err)
			}
		}
		if took := time.Since(began); took != spaceTimeout {
			t.Errorf("rejected after %s, want %s", took, spaceTimeout)
		}
		put(t, acc, 1, 0, nil) // the other partition still accepts records
		for _, b := range j.take() {
			b.Done(b)
		}
		synctest.Wait()
		if uint64(c.count()) != n-1 || !slices.IsSorted(c.seqs) {
			t.Errorf("%d responses, want %d in order", c.count(), n-1)
		}
		put(t, acc, 0, n, c)
		synctest.Sleep(time.Millisecond)
		for _, b := range j.take() {
			b.Done(b)
		}
	})
}

// A burst fills all memory before its partition turns out to be stuck. Other partitions wait only until that
// is detected.
func TestBurstToStuckPartition(t *testing.T) {
	j := newFakeJournal(stream("a", 2, 0))
	j.respondsImmediately[1] = true
	inBubble(t, Config{MaxPendingBytes: pendingDivisor * 64 << 10}, j, func(t *testing.T, acc *Accumulator) {
		if err := acc.Append(t.Context(), metadata.PartitionID{Stream: "a"}, &batch.Record{Value: make([]byte, 100<<10)}, nil, 0); err != nil {
			t.Fatal(err)
		}
		c, began := &responses{}, time.Now()
		for n := range uint64(100) {
			put(t, acc, 1, n, c)
			synctest.Wait()
		}
		if took := time.Since(began); took > maxGroupWait {
			t.Errorf("the other partition waited for %s, want at most %s", took, maxGroupWait)
		}
	})
}

// A partition with late batches can only fill half of the memory.
func TestMemoryOfLatePartition(t *testing.T) {
	cfg := stream("a", 2, 0)
	j := newFakeJournal(cfg)
	j.respondsImmediately[1] = true
	inBubble(t, Config{MaxPendingBytes: pendingDivisor * 64 << 10}, j, func(t *testing.T, acc *Accumulator) {
		p := metadata.PartitionID{Stream: "a"}
		put(t, acc, 0, 0, nil)
		time.Sleep(2 * maxGroupWait) // the batch is late now
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		for err := error(nil); err == nil; {
			if err = acc.Append(ctx, p, &batch.Record{Value: make([]byte, 1<<10)}, nil, 1); err != nil && !errors.Is(err, context.DeadlineExceeded) {
				t.Fatal(err)
			}
		}
		if held := acc.held(cfg.Lane + "/0"); held < 32<<10 || held > 40<<10 {
			t.Errorf("%d bytes in memory, want about half of 64 KiB", held)
		}
		c := &responses{}
		put(t, acc, 1, 0, c)
		synctest.Wait()
		if c.count() != 1 {
			t.Error("no response for the other partition")
		}
	})
}

// Records in a stream with acks = 0 are acknowledged as soon as their batch is submitted to the journal.
func TestAcksNone(t *testing.T) {
	cfg := stream("a", 1, 0)
	cfg.Acks = metadata.AcksNone
	j := newFakeJournal(cfg)
	inBubble(t, Config{}, j, func(t *testing.T, acc *Accumulator) {
		c := &responses{}
		put(t, acc, 0, 7, c)
		synctest.Wait()
		if c.count() != 1 || c.errs[0] != nil || c.offsets[0] != -1 {
			t.Fatalf("offsets %v, errors %v; want one response with offset -1", c.offsets, c.errs)
		}
		for _, b := range j.take() {
			b.BaseOffset, b.Err = -1, errors.New("the leader is unreachable")
			b.Done(b)
		}
		synctest.Wait()
		if c.count() != 1 || acc.held(cfg.Lane+"/0") != 0 {
			t.Errorf("%d responses, %d bytes in memory; want 1, 0", c.count(), acc.held(cfg.Lane+"/0"))
		}
	})
}

// Records sent to a local journal wait for their commit even with acks = 0.
func TestAcksNoneWaitsForCommit(t *testing.T) {
	cfg := stream("a", 1, 0)
	cfg.Acks = metadata.AcksNone
	j := newFakeJournal(cfg)
	j.local = true
	inBubble(t, Config{}, j, func(t *testing.T, acc *Accumulator) {
		c := &responses{}
		if err := acc.Append(t.Context(), metadata.PartitionID{Stream: "a"}, &batch.Record{}, c, 7); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		for _, b := range j.take() {
			b.BaseOffset, b.Err = -1, ErrFull
			b.Done(b)
		}
		synctest.Wait()
		if c.count() != 1 || !errors.Is(c.errs[0], ErrFull) {
			t.Errorf("got errors %v, want ErrFull", c.errs)
		}
	})
}

// Changes to a stream's configuration, and errors from CheckWritable, take effect with the next batch.
func TestConfigIsRefreshedPerBatch(t *testing.T) {
	cfg := stream("a", 1, 0)
	j := newFakeJournal(cfg)
	j.respondsImmediately[0], j.respondsImmediately[1] = true, true
	inBubble(t, Config{}, j, func(t *testing.T, acc *Accumulator) {
		c := &responses{}
		put(t, acc, 0, 0, c)
		synctest.Wait()
		p1 := metadata.PartitionID{Stream: "a", Partition: 1}
		if err := acc.Append(t.Context(), p1, &batch.Record{}, c, 1); !errors.Is(err, ErrUnknownPartition) {
			t.Errorf("before the partition exists: %v, want ErrUnknownPartition", err)
		}
		cfg.Partitions, cfg.Codec = 2, metadata.CodecNone
		cfg.Acks = metadata.AcksLeader
		j.setConfig(cfg)
		put(t, acc, 1, 1, c)
		put(t, acc, 0, 2, c)
		synctest.Wait()
		if got := acc.partitions[metadata.PartitionID{Stream: "a"}].config; got != cfg || c.count() != 3 {
			t.Errorf("config %+v, %d responses; want %+v, 3", got, c.count(), cfg)
		}
		j.mu.Lock()
		j.err = ErrFull
		j.mu.Unlock()
		if err := acc.Append(t.Context(), p1, &batch.Record{}, c, 3); !errors.Is(err, ErrFull) {
			t.Errorf("while CheckWritable returns ErrFull: %v, want ErrFull", err)
		}
	})
}

// If the journal does not respond, Close returns after closeWait and fails the records.
func TestCloseWithoutResponses(t *testing.T) {
	j := newFakeJournal(stream("a", 2, time.Minute))
	c := &responses{}
	var late []*Batch
	inBubble(t, Config{}, j, func(t *testing.T, acc *Accumulator) {
		for i := range uint64(10) {
			put(t, acc, 0, i, c)
		}
		begin := time.Now()
		acc.Close()
		if took := time.Since(begin); took > 2*closeWait {
			t.Errorf("Close took %s, want at most %s", took, 2*closeWait)
		}
		if c.count() != 10 || !errors.Is(c.errs[9], ErrUnavailable) || !slices.IsSorted(c.seqs) {
			t.Errorf("responses %v, errors %v; want 10 in order, ErrUnavailable", c.seqs, c.errs)
		}
		late = j.take()
		for _, b := range late {
			b.Done(b)
		}
		synctest.Wait()
	})
	if c.count() != 10 || len(late) != 1 {
		t.Errorf("%d responses, %d late batches; want 10, 1", c.count(), len(late))
	}
}

// One user's clients keep the memory at its limit. Records from 50 other devices do not have to wait, and
// need little extra memory.
func TestOnlyGreedySenderWaits(t *testing.T) {
	j := newFakeJournal(stream("a", 1, 0))
	inBubble(t, Config{}, j, func(t *testing.T, acc *Accumulator) {
		noWait, cancel := context.WithCancel(t.Context())
		cancel()
		offer := func(user, client string) error {
			sender := Sender{Principal: quota.Principal{User: user}, Client: client}
			return acc.AppendFrom(noWait, sender, metadata.PartitionID{Stream: "a"}, &batch.Record{Value: make([]byte, 1000)}, nil, 0)
		}
		for range 2 { // the responses clear the overdraft
			for n := range 5000 {
				_ = offer("greedy", fmt.Sprint(n%100))
			}
			for offer("devices", "greedy") == nil {
			}
			for n := range 3 * 50 {
				if err := offer("devices", fmt.Sprint(n%50)); err != nil {
					t.Fatalf("record %d of the devices: %v", n, err)
				}
			}
			if held, limit := acc.held("normal/0"), acc.maxPending+maxOverdraft; held > limit || held < acc.maxPending {
				t.Errorf("%d bytes in memory, want %d to %d", held, acc.maxPending, limit)
			}
			for acc.held("normal/0") > 0 {
				time.Sleep(maxGroupWait)
				for _, b := range j.take() {
					b.Done(b)
				}
			}
		}
	})
}
