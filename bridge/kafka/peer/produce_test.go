package peer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/kafka/errcode"
	"cistern/gossip/metadata"
	"cistern/gossip/transport"
	"cistern/segstore/replica"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Batches for many partitions arrive in order per partition, with their acks setting. Each gets its own
// result.
func TestProduce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const partitions, each, generation = 7, 40, -77
		next := map[metadata.PartitionID]int{}
		local, remote := startTLS(t, &service{produce: func(batches []*replica.Append) {
			seen := map[metadata.PartitionID]bool{}
			for _, a := range batches {
				if seen[a.Partition] {
					t.Errorf("two batches of %v in one request", a.Partition)
				}
				seen[a.Partition] = true
				if n := number(a); n != next[a.Partition] {
					t.Errorf("%v: got batch %d, want %d", a.Partition, n, next[a.Partition])
				}
				next[a.Partition]++
				if want := requestAcks(acksOf(number(a))); a.Acks != want {
					t.Errorf("got acks %d, want %d", a.Acks, want)
				}
				if a.Generation != generation {
					t.Errorf("got generation %d, want %d", a.Generation, generation)
				}
			}
			ackAll(batches)
		}})
		p := startPeers(t, Config{Dial: local})
		o := newCollector(t)
		for n := range each {
			var batches []*replica.Append
			for i := range partitions {
				batches = append(batches, o.batch(fmt.Sprint("stream-", i%3), int32(i), acksOf(n), n))
				batches[i].Generation = generation
			}
			p.Produce(remote, batches)
		}
		for _, a := range o.next(partitions * each) {
			if a.Err != nil || a.BaseOffset != int64(number(a)) {
				t.Errorf("batch %s: got offset %d, %v; want its number", a.Batch, a.BaseOffset, a.Err)
			}
		}
	})
}

// A batch waits at the leader no longer than its own delay allows, whatever was sent with it or before it.
func TestProduceCarriesTheShortestDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ms = time.Millisecond
		var got []time.Duration
		local, remote := startTLS(t, &service{produce: func(batches []*replica.Append) {
			for _, a := range batches {
				got = append(got, a.Delay)
			}
			ackAll(batches)
		}})
		p := startPeers(t, Config{Dial: local})
		o := newCollector(t)
		for n, delays := range [][]time.Duration{{10 * ms}, {0}, {10 * ms, 5 * ms}, {10 * ms, 0}} {
			var batches []*replica.Append
			for i, delay := range delays {
				batches = append(batches, o.batch("stream", int32(i), metadata.AcksAll, n))
				batches[i].Delay = delay
			}
			p.Produce(remote, batches)
			o.next(len(batches))
		}
		if want := []time.Duration{10 * ms, 0, 5 * ms, 5 * ms, 0, 0}; !slices.Equal(got, want) {
			t.Errorf("got the delays %v, want %v", got, want)
		}
	})
}

// acksOf returns the acks setting for batch n. It changes every five batches.
func acksOf(n int) metadata.Acks { return metadata.Acks(n/5%3 - 1) }

// Every error on the leader reaches the sender as the same error, with its message.
func TestErrorCodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		errs := []error{nil, errors.New("something else"), context.Canceled}
		for code := range int16(128) {
			if err := errcode.Error(code); err != nil {
				errs = append(errs, fmt.Errorf("stream s/0: %w", err))
			}
		}
		local, remote := startTLS(t, &service{
			produce: func(batches []*replica.Append) {
				for _, a := range batches {
					finish(a, 7, errs[a.Partition.Partition])
				}
			},
			fetch: func(_ context.Context, r *replica.FetchRequest) *replica.FetchResponse {
				a := &replica.FetchResponse{}
				for _, p := range r.Partitions {
					a.Partitions = append(a.Partitions, replica.FetchedPartition{Partition: p.Partition, Err: errs[p.Partition.Partition]})
				}
				return a
			},
		})
		p := startPeers(t, Config{Dial: local})
		o := newCollector(t)
		var batches []*replica.Append
		r := &replica.FetchRequest{MaxBytes: 1}
		for i := range errs {
			batches = append(batches, o.batch("s", int32(i), metadata.AcksAll, i))
			r.Partitions = append(r.Partitions, replica.FetchPartition{Partition: batches[i].Partition})
		}
		p.Produce(remote, batches)
		for _, a := range o.next(len(batches)) {
			want := errs[a.Partition.Partition]
			checkReceived(t, want, a.Err)
			if want != nil && !strings.Contains(a.Err.Error(), want.Error()) {
				t.Errorf("got error %q, want %q in it", a.Err, want)
			}
		}
		response, err := p.Fetch(context.Background(), remote, r)
		if err != nil {
			t.Fatal(err)
		}
		for i, f := range response.Partitions {
			checkReceived(t, errs[i], f.Err)
		}
	})
}

// checkReceived checks that got matches the error that the gateway "remote" sent.
func checkReceived(t *testing.T, sent, got error) {
	t.Helper()
	if sent == nil {
		if got != nil {
			t.Errorf("got %v, want no error", got)
		}
		return
	}
	want := cmp.Or(errcode.Error(errcode.Of(sent)), replica.ErrUnreachable) // for errors without a code
	if !errors.Is(got, want) || !strings.Contains(got.Error(), "gateway remote") {
		t.Errorf("got error %v, want %v from gateway remote", got, want)
	}
}

// If a gateway stops while batches are in flight, each of them completes exactly once and OnReset is called.
// Later batches reach the gateway's next incarnation.
func TestLostConnection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n = 500
		var mu sync.Mutex
		var held []*replica.Append
		enough := make(chan struct{})
		to, stop := start(t, &Server{Service: &service{produce: func(batches []*replica.Append) {
			mu.Lock()
			defer mu.Unlock()
			for _, a := range batches {
				if number(a) < 5 {
					finish(a, int64(number(a)), nil)
					continue
				}
				if held = append(held, a); len(held) == 10 {
					close(enough)
				}
			}
		}}}, 1)
		resets := make(chan metadata.Member, 10)
		p := startPeers(t, Config{OnReset: func(m metadata.Member, err error) { resets <- m }})
		o := newCollector(t)
		for i := range n {
			p.Produce(to, []*replica.Append{o.batch("s", 0, metadata.AcksAll, i)})
		}
		responded := o.next(5)
		<-enough
		synctest.Wait()
		stop()
		for i, a := range append(responded, o.next(n-5)...) {
			if number(a) != i {
				t.Fatalf("result %d is for batch %s, want results in batch order", i, a.Batch)
			}
			if want := i >= 5; errors.Is(a.Err, replica.ErrUnreachable) != want {
				t.Errorf("batch %d: got %v, want ErrUnreachable: %t", i, a.Err, want)
			}
		}
		if m := <-resets; m.ID != to.ID {
			t.Errorf("OnReset got %v, want %v", m, to)
		}
		again, _ := start(t, &Server{Service: &service{produce: ackAll}}, 1)
		again.Incarnation = 2
		if a := produceOne(t, p, again, 77); a.Err != nil || a.BaseOffset != 77 {
			t.Errorf("result from the next incarnation: got offset %d, %v; want 77", a.BaseOffset, a.Err)
		}
		if a := produceOne(t, p, to, 78); a.Err != nil { // the caller still has the old incarnation
			t.Errorf("Produce to the old incarnation: %v", a.Err)
		}
		for _, a := range held { // late results on a closed connection must be harmless
			finish(a, 1, nil)
		}
	})
}

// If no gateway is listening, batches fail with ErrUnreachable and OnReset is called.
func TestRefusedDial(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		to, stop := start(t, &Server{Service: &service{}}, 1)
		stop()
		resets := make(chan error, 10)
		p := startPeers(t, Config{OnReset: func(_ metadata.Member, err error) { resets <- err }})
		o := newCollector(t)
		p.Produce(to, []*replica.Append{o.batch("s", 0, metadata.AcksAll, 1), o.batch("s", 0, metadata.AcksAll, 2)})
		for _, a := range o.next(2) {
			if !errors.Is(a.Err, replica.ErrUnreachable) {
				t.Errorf("got error %v, want ErrUnreachable", a.Err)
			}
		}
		if err := <-resets; !errors.Is(err, syscall.ECONNREFUSED) {
			t.Errorf("OnReset got %v, want ECONNREFUSED", err)
		}
	})
}

// Batches are not sent if a different gateway is listening on the address.
func TestAddressOfAnotherGateway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		local, remote := startTLS(t, &service{produce: ackAll})
		remote.Name = "other"
		p := startPeers(t, Config{Dial: local})
		if a := produceOne(t, p, remote, 1); !errors.Is(a.Err, transport.ErrOtherGateway) || !errors.Is(a.Err, replica.ErrUnreachable) {
			t.Errorf("got error %v, want ErrOtherGateway", a.Err)
		}
	})
}

// A gateway that stops reading delays neither the caller nor other gateways. Batches beyond the queue limit
// are rejected.
func TestBlockedGateway(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ln := listen()
		defer ln.Close()
		go ln.Accept() // the connection is never read
		blocked := metadata.Member{ID: 9, Name: "blocked", Address: ln.address, Incarnation: 1}
		other, _ := start(t, &Server{Service: &service{produce: ackAll}}, 1)
		p := startPeers(t, Config{})
		waiting := newCollector(t)
		for i := range MaxQueue + 10 {
			p.Produce(blocked, []*replica.Append{waiting.batch("s", 0, metadata.AcksAll, i)})
		}
		for i := range 100 {
			if a := produceOne(t, p, other, i); a.Err != nil {
				t.Fatal(a.Err)
			}
		}
		for _, a := range waiting.next(10) {
			if !errors.Is(a.Err, errQueueFull) {
				t.Errorf("batch above the queue's limit: got %v, want errQueueFull", a.Err)
			}
		}
		p.Drop(blocked.ID)
		waiting.next(MaxQueue)
	})
}

// A batch is never acknowledged by a result for another partition.
func TestResponseForAnotherPartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := responding(t, &kmsg.ProduceResponse{Version: 10, Topics: []kmsg.ProduceResponseTopic{
			{Topic: "s", Partitions: []kmsg.ProduceResponseTopicPartition{{Partition: 1}}},
			{Topic: "other", Partitions: []kmsg.ProduceResponseTopicPartition{{Partition: 0}}},
		}})
		if a := produceOne(t, p, metadata.Member{}, 1); !errors.Is(a.Err, errStrayResult) || !errors.Is(a.Err, replica.ErrUnreachable) {
			t.Errorf("got %v, want errStrayResult and ErrUnreachable", a.Err)
		}
	})
}

// The leader completes the batches in reverse order, and never completes one of them. That one fails after
// produceWait. The results of the others arrive in request order.
func TestResponsesInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const n, wait = 10, 200 * time.Millisecond
		var mu sync.Mutex
		var held []*replica.Append
		to, _ := start(t, &Server{produceWait: wait, Service: &service{produce: func(batches []*replica.Append) {
			mu.Lock()
			defer mu.Unlock()
			if held = append(held, batches...); len(held) == n+1 {
				for _, a := range slices.Backward(held) {
					if a.Partition.Partition == 0 {
						finish(a, int64(number(a)), nil)
					}
				}
			}
		}}}, 1)
		p := startPeers(t, Config{})
		o := newCollector(t)
		batches := []*replica.Append{o.batch("s", 1, metadata.AcksAll, 99)}
		for i := range n {
			batches = append(batches, o.batch("s", 0, metadata.AcksAll, i))
		}
		began := time.Now()
		p.Produce(to, batches)
		want := 0
		for range n + 1 {
			a := o.next(1)[0]
			if a.Partition.Partition == 1 {
				if took := time.Since(began); took != wait {
					t.Errorf("the unfinished batch completed after %s, want %s", took, wait)
				}
				if !errors.Is(a.Err, replica.ErrUnreachable) {
					t.Errorf("the unfinished batch: got %v, want ErrUnreachable", a.Err)
				}
				continue
			}
			if a.Err != nil || number(a) != want {
				t.Errorf("got the result for batch %s, want %d; %v", a.Batch, want, a.Err)
			}
			want++
		}
		mu.Lock()
		defer mu.Unlock()
		for _, a := range held {
			if a.Partition.Partition == 1 {
				finish(a, 3, nil) // completing it after the response must be harmless
			}
		}
	})
}

// The leader never completes the batches of one partition, and there are more of them than fit in any window.
// Another partition's batches still get their results within resultWait, whether or not they share a request
// with the stuck ones.
func TestStuckPartitionDelaysNoOther(t *testing.T) {
	for _, size := range []int{10, 100 << 10, 900 << 10} {
		synctest.Test(t, func(t *testing.T) {
			const flush = 5 * time.Millisecond
			var stuckBytes atomic.Int64
			to, _ := start(t, &Server{Service: &service{produce: func(batches []*replica.Append) {
				for _, a := range batches {
					if a.Partition.Stream == "stuck" {
						stuckBytes.Add(int64(len(a.Batch)))
						continue
					}
					time.AfterFunc(flush, func() { finish(a, int64(number(a)), nil) })
				}
			}}}, 1)
			p, stuck, healthy := startPeers(t, Config{}), newCollector(t), newCollector(t)
			data, n := make([]byte, size), min(3*RequestsInFlight, MaxQueueBytes/2/size)
			for i := range n {
				a := stuck.batch("stuck", 0, metadata.AcksAll, i)
				a.Batch = data
				began := time.Now()
				p.Produce(to, []*replica.Append{a, healthy.batch("healthy", 0, metadata.AcksAll, i)})
				if got := <-healthy.all; got.Err != nil || got.BaseOffset != int64(i) {
					t.Fatalf("batch %d: offset %d, %v", i, got.BaseOffset, got.Err)
				}
				if took := time.Since(began); took > resultWait+flush {
					t.Fatalf("batch %d alongside stuck ones of %d bytes took %s, want at most %s", i, size, took, resultWait+flush)
				}
			}
			if got, limit := stuckBytes.Load(), int64(bytesInFlight+size); got > limit {
				t.Errorf("the leader holds %d bytes of the stuck partition, want at most %d", got, limit)
			}
			for i, a := range stuck.next(n) {
				if !errors.Is(a.Err, replica.ErrUnreachable) {
					t.Errorf("stuck batch %d: %v, want ErrUnreachable", i, a.Err)
				}
			}
		})
	}
}

// Batches complete after random delays, some of them after their timeout. Each gets its own result, in order
// per partition.
func TestResultsReachTheirBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const partitions, each, timeout = 2 * MaxProducePartitions, 4, time.Second
		delays := []time.Duration{0, time.Millisecond, resultWait, 3 * resultWait, 2 * timeout}
		delay := func(a *replica.Append) time.Duration { return delays[number(a)*7919%10007%len(delays)] }
		to, _ := start(t, &Server{produceWait: timeout, Service: &service{produce: func(batches []*replica.Append) {
			for _, a := range batches {
				time.AfterFunc(delay(a), func() { finish(a, int64(number(a)), nil) })
			}
		}}}, 1)
		p, o := startPeers(t, Config{}), newCollector(t)
		for n := range partitions * each {
			p.Produce(to, []*replica.Append{o.batch("s", int32(n%partitions), metadata.AcksAll, n)})
		}
		seen := map[int32]int{}
		for _, a := range o.next(partitions * each) {
			if want := seen[a.Partition.Partition]*partitions + int(a.Partition.Partition); number(a) != want {
				t.Fatalf("%s: got the result of batch %d, want %d", a.Partition, number(a), want)
			}
			seen[a.Partition.Partition]++
			want := int64(number(a))
			if delay(a) > timeout {
				want = -1
			}
			if a.BaseOffset != want {
				t.Fatalf("batch %d: offset %d, %v; want offset %d", number(a), a.BaseOffset, a.Err, want)
			}
		}
	})
}

// Invalid batches are rejected without affecting the others in the same call.
func TestBadBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		to, _ := start(t, &Server{Service: &service{produce: ackAll}}, 1)
		p := startPeers(t, Config{})
		o := newCollector(t)
		large := o.batch("s", 0, metadata.AcksAll, 1)
		large.Batch = make([]byte, metadata.MaxLargeBatchBytes+1)
		empty := o.batch("s", 1, metadata.AcksAll, 1)
		empty.Batch = nil
		p.Produce(to, []*replica.Append{large, empty, o.batch("s", 2, metadata.AcksAll, 5)})
		want := []error{replica.ErrTooLarge, replica.ErrCorrupt, nil}
		for _, a := range o.next(3) {
			if !errors.Is(a.Err, want[a.Partition.Partition]) {
				t.Errorf("%v: got %v, want %v", a.Partition, a.Err, want[a.Partition.Partition])
			}
		}
	})
}

// A batch of the maximum size reaches the leader, unless it would make that leader close the connection.
func TestLargeBatches(t *testing.T) {
	for rejection, want := range map[error]error{nil: nil, errors.New("small segments"): replica.ErrTooLarge} {
		synctest.Test(t, func(t *testing.T) {
			to, _ := start(t, &Server{Service: &service{produce: ackAll}}, 1)
			p, o := startPeers(t, Config{CheckLarge: func(string, int) error { return rejection }}), newCollector(t)
			large := o.batch("s", 0, metadata.AcksAll, 1)
			large.Batch = append(large.Batch, make([]byte, metadata.MaxLargeBatchBytes-len(large.Batch))...)
			p.Produce(to, []*replica.Append{large})
			if a := <-o.all; !errors.Is(a.Err, want) {
				t.Errorf("got %v, want %v", a.Err, want)
			}
		})
	}
}

// When Run stops, all pending requests fail with ErrUnreachable, and so do later ones.
func TestCallsAfterRun(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		to, _ := start(t, &Server{Service: &service{
			produce: func([]*replica.Append) {},
			fetch:   func(ctx context.Context, _ *replica.FetchRequest) *replica.FetchResponse { <-ctx.Done(); return nil },
		}}, 1)
		p := New(Config{Dial: dialPlain, Logger: quiet})
		o := newCollector(t)
		ctx, cancel := context.WithCancel(context.Background())
		done := make(chan error)
		go func() { done <- p.Run(ctx) }()
		for i := range 100 {
			p.Produce(to, []*replica.Append{o.batch("s", 0, metadata.AcksAll, i)})
		}
		fetched := make(chan error)
		go func() {
			_, err := p.Fetch(context.Background(), to, &replica.FetchRequest{MaxWait: time.Second})
			fetched <- err
		}()
		cancel()
		<-done
		if err := <-fetched; !errors.Is(err, replica.ErrUnreachable) {
			t.Errorf("Fetch: got %v, want ErrUnreachable", err)
		}
		p.Produce(to, []*replica.Append{o.batch("s", 0, metadata.AcksAll, 1)})
		for i, a := range o.next(101) {
			if !errors.Is(a.Err, replica.ErrUnreachable) || (i == 100 && !errors.Is(a.Err, errStopped)) {
				t.Errorf("batch %d: got error %v, want ErrUnreachable", i, a.Err)
			}
		}
	})
}
