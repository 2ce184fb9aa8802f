package kept

import (
	"fmt"
	"math/rand/v2"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/gossip/base/await"
	"cistern/gossip/base/testsize"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
)

func expectStored(t *testing.T, s *testSite, want map[string][]int) {
	t.Helper()
	if diff := cmp.Diff(want, s.stored()); diff != "" {
		t.Errorf("messages in the stream (-want +got):\n%s", diff)
	}
}

// Each retry sends what is allowed by then. The rest keeps its place ahead of the messages that arrive meanwhile.
func TestRetrySendsInOrderAndOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 3)
		s.reject(0, 0, 40, "a0", "b1", "c0")
		s.reject(1, 40, 50, "a0", "b1", "c0")

		want := api.RejectedRetry{Left: 150, Reason: `"a0" from "dev": denied`}
		if got := s.retry(2); got != want || s.at(2).Messages.log(passedOver).EndOffset() > 0 {
			t.Errorf("with nothing allowed: got %+v, want %+v without a copy of the queue", got, want)
		}

		s.allow("a0", "b1")
		var calls, next atomic.Int64
		next.Store(50)
		s.onReadmit.Store(new(func() {
			if calls.Add(1)%40 == 0 {
				n := int(next.Add(1))
				s.reject(1, n-1, n, "c0")
			}
		}))
		if got := s.retry(2); got.Sent != 100 || got.Left != 50 || got.Running {
			t.Errorf("got %+v, want 100 sent and 50 left", got)
		}
		s.onReadmit.Store(nil)
		s.expectWaiting(next.Load())
		expectStored(t, s, map[string][]int{"a0": numbers(0, 50), "b1": numbers(0, 50)})

		s.allow("c0")
		s.retry(0)
		s.expectWaiting(0)
		expectStored(t, s, map[string][]int{"a0": numbers(0, 50), "b1": numbers(0, 50), "c0": numbers(0, int(next.Load()))})
		if got, err := s.at(1).Messages.Retry(t.Context(), everything); got != nil || err != nil {
			t.Errorf("with an empty queue: got %+v, %v", got, err)
		}
	})
}

// Gateways lose power or their network at random moments of a retry, and the ACL keeps changing.
func TestRetrySurvivesFailures(t *testing.T) {
	for seed := range uint64(testsize.Pick(20, 60, 400)) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) { synctest.Test(t, func(t *testing.T) { testRetryFailures(t, seed) }) })
	}
}

func testRetryFailures(t *testing.T, seed uint64) {
	r := rand.New(rand.NewPCG(seed, 0))
	s := newSite(t, []int{1, 3, 3}[seed%3])
	topics := []string{"a0", "b1", "c0"}
	s.reject(0, 0, 60, topics...)
	s.allow("a0")
	for range 4 {
		s.SlowDown(10 * time.Millisecond)
		m := s.at(r.IntN(len(s.Gateways))).Messages
		go m.Retry(t.Context(), everything) // it may fail with its gateway
		time.Sleep(time.Duration(r.IntN(150)) * time.Millisecond)

		victim := s.Gateways[[]int{s.leader(), r.IntN(len(s.Gateways))}[r.IntN(2)]]
		isCut := len(s.Gateways) > 1 && r.IntN(3) == 0
		if isCut {
			s.Cut(victim)
		} else {
			s.Crash(victim, r.Uint64())
		}
		s.allowed.Clear()
		s.allow(topics[r.IntN(3)], topics[r.IntN(3)])
		if r.IntN(2) == 0 {
			s.settle()
		}
		if isCut {
			s.Heal(victim)
		} else {
			s.Start(victim)
		}
		s.settle()
	}
	s.allow(topics...)
	_, err := s.at(0).Messages.Retry(t.Context(), everything)
	await.NoError(t, err)
	s.expectWaiting(0)
	expectStored(t, s, map[string][]int{"a0": numbers(0, 60), "b1": numbers(0, 60), "c0": numbers(0, 60)})
}

func TestRetryOfOnePartition(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		s.reject(0, 0, 3, "a0", "b1")
		s.allow("a0", "b1")
		_, err := s.at(0).Messages.Retry(t.Context(), api.RetryRequest{Stream: "mqtt", Partition: 1})
		await.NoError(t, err)
		s.expectWaiting(3)
		expectStored(t, s, map[string][]int{"b1": numbers(0, 3)})
	})
}

// A retry leaves the last free space to new readings. The status says so, and a deletion ends the retry.
func TestRetryWaitsForSpace(t *testing.T) {
	for _, deletes := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s := newSite(t, 1)
			s.reject(0, 0, 3, "a0")
			s.allow("a0")
			s.isDiskLow.Store(true)
			if got := s.retry(0); !got.Running || got.Sent > 0 {
				t.Errorf("got %+v, want a retry that has sent nothing", got)
			}
			if got := s.status(0).Rejected.String(); !strings.Contains(got, "the retry is waiting: the backlog has nearly filled a disk") {
				t.Errorf("the status says %q", got)
			}
			want := map[string][]int{"a0": numbers(0, 3)}
			if deletes {
				_, err := s.at(0).Messages.Skip(t.Context(), api.SkipRequest{To: api.SkipToEnd})
				await.NoError(t, err)
				clear(want)
			}
			s.isDiskLow.Store(false)
			s.expectWaiting(0)
			expectStored(t, s, want)
		})
	}
}

// The drain corrects the timestamps of whole batches, so records of different unset clocks must not share one.
func TestRetryKeepsClocksApart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t, 1)
		sinceBoot := []int64{5, 6, -1, -1, 9000, 9001, -1} // -1 if the clock was set
		for n, ms := range sinceBoot {
			r := rejected("a0", n)
			if ms >= 0 {
				r.Headers = append(r.Headers, batch.RecordHeader{Key: batch.HeaderClock, Value: batch.AppendClockMark(nil, "boot", ms)})
			}
			s.keep(0, r)
		}
		s.allow("a0")
		s.retry(0)
		var got []string
		reader := logreader.Reader{Log: s.Gateways[0].Store.Log(metadata.PartitionID{Stream: "mqtt"}), MaxBytes: 1 << 20}
		for b := range reader.Batches() {
			first, _ := batch.RecordAt(b.Encoded, b.BaseOffset)
			got = append(got, fmt.Sprintf("%d %v %s", b.Count, b.ClockUnset(), first.ClockMark()))
		}
		if diff := cmp.Diff([]string{"2 true unset boot 5", "2 false ", "2 true unset boot 9000", "1 false "}, got); diff != "" {
			t.Errorf("batches (-want +got):\n%s", diff)
		}
	})
}
