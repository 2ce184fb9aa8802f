package forward

import (
	"fmt"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/segment"
)

const dailyBudget = 8_000_000_000

// siteInterest carries a gateway's announcements over the simulated network. Nobody subscribes.
type siteInterest struct {
	site *testSite
	all  []*siteInterest
	join func(lane string)
}

func (*siteInterest) IsWanted(string) bool              { return false }
func (*siteInterest) Hold(string)                       {}
func (*siteInterest) Release(string)                    {}
func (i *siteInterest) OnCommit(join func(lane string)) { i.join = join }

func (i *siteInterest) AnnounceCommit(lane string) {
	for _, other := range i.all {
		if other != i {
			go func() {
				i.site.sleepDelay()
				other.join(lane)
			}()
		}
	}
}

// newWearingSite returns a site in which each gateway has a write budget, of which spent bytes are gone, and a replica of
// every partition. Its batches are not compressed.
func newWearingSite(t *testing.T, gateways int, flush time.Duration, spent int64) *testSite {
	s := newSiteOf(t, gateways, metadata.WindowAuto, 300*time.Microsecond)
	time.Sleep(5 * time.Second)
	interests := make([]*siteInterest, gateways)
	for n, g := range s.gateways {
		g.card.SetFlush(flush)
		g.store.State().Put("budget/spent", []byte(strconv.FormatInt(spent, 10)))
		interests[n] = &siteInterest{site: s, all: interests}
		budget := ingest.NewBudget(g.store, dailyBudget, func() int { return gateways })
		g.acc.Close()
		g.acc = ingest.New(ingest.Config{Journal: g.f, Budget: budget, Interest: interests[n]})
	}
	return s
}

// send publishes a reading from a client, and returns how long its result took.
func (s *testSite) send(gateway, partition int, from ingest.Sender) time.Duration {
	began := time.Now()
	done := make(ingest.Results, 1)
	id := metadata.PartitionID{Stream: "s", Partition: int32(partition)}
	await.NoError(s.t, s.gateways[gateway].acc.AppendFrom(s.t.Context(), from, id, &batch.Record{Value: make([]byte, 20)}, done, 0))
	await.NoError(s.t, <-done)
	return time.Since(began)
}

// trickle has devices publish once a second, spread over the gateways and partitions. After a warm-up, it returns the
// most pages per second that a gateway has written, and the longest wait for a result.
func (s *testSite) trickle(devices, partitions int, patience time.Duration) (pages float64, longest time.Duration) {
	const warmUp, seconds = 5, 15
	waits := make([]time.Duration, devices)
	var running sync.WaitGroup
	for n := range devices {
		running.Go(func() {
			time.Sleep(s.random(time.Second))
			from := ingest.Sender{Client: strconv.Itoa(n), Patience: patience}
			for second := range warmUp + seconds {
				took := s.send(n%len(s.gateways), n/len(s.gateways)%partitions, from)
				if second >= warmUp {
					waits[n] = max(waits[n], took)
				}
				time.Sleep(time.Second - took)
			}
		})
	}
	time.Sleep(warmUp * time.Second)
	var before []segstore.Stats
	for _, g := range s.gateways {
		before = append(before, g.store.Stats())
	}
	time.Sleep(seconds * time.Second)
	for n, g := range s.gateways {
		pages = max(pages, float64(g.store.Stats().BytesWritten-before[n].BytesWritten)/segment.PageSize/seconds)
	}
	running.Wait()
	return pages, slices.Max(waits)
}

// A replica writes once per window, and a second time if it both leads and follows.
func TestSiteSharesOneCommit(t *testing.T) {
	const patience, deadline = 400 * time.Millisecond, 450 * time.Millisecond
	const windows = 2.7 // per second
	for _, test := range []struct {
		gateways, leaders, devices int
		flush                      time.Duration
		writes                     float64 // per window
	}{
		{3, 1, 100, 5 * time.Millisecond, 1},
		{5, 1, 100, 5 * time.Millisecond, 1},
		{5, 1, 100, 0, 1},
		{3, 3, 100, 5 * time.Millisecond, 2},
		{5, 5, 100, 5 * time.Millisecond, 2},
		{5, 5, 100, 0, 4},                     // no flush keeps a follower busy until the other leaders' batches have arrived
		{5, 5, 25, 5 * time.Millisecond, 2},   // no device shares both its gateway and its leader with another
		{5, 5, 100, 60 * time.Millisecond, 3}, // slow commits shorten the window
	} {
		t.Run(fmt.Sprintf("%+v", test), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s := newWearingSite(t, test.gateways, test.flush, 0)
				defer s.close()
				pages, longest := s.trickle(test.devices, test.leaders, patience)
				if want := test.writes * windows; pages > want {
					t.Errorf("a gateway writes %.1f pages a second, want at most %.1f", pages, want)
				}
				if longest > deadline {
					t.Errorf("a result took %s, want at most %s", longest, deadline)
				}
			})
		})
	}
}

// None of these records would wait for others.
func TestSpentBudgetHoldsWhenAllGatewaysLead(t *testing.T) {
	for _, flush := range []time.Duration{0, 5 * time.Millisecond} {
		t.Run(flush.String(), func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				s := newWearingSite(t, 5, flush, 5*dailyBudget)
				defer s.close()
				pages, longest := s.trickle(100, 5, 0)
				if daily := pages * segment.PageSize * (24 * time.Hour).Seconds(); daily > dailyBudget/2 {
					t.Errorf("a gateway writes %.1f GB a day, want half of the budget left for larger records", daily/1e9)
				}
				if want := 600 * time.Millisecond; longest > want {
					t.Errorf("a result took %s, want at most %s", longest, want)
				}
			})
		})
	}
}

// Whenever an urgent record arrives during a shared commit, on whichever gateway, it waits only for flushes and the
// network. Here the flushes take no time.
func TestUrgentRecordIsNotGathered(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		const patience, network = 100 * time.Millisecond, 4 * time.Millisecond
		s := newWearingSite(t, 3, 0, 0)
		defer s.close()
		for gateway := range s.gateways {
			for after := patience - 20*time.Millisecond; after < patience+20*time.Millisecond; after += time.Millisecond {
				s.send(1, 0, ingest.Sender{Client: "other"})
				var shared sync.WaitGroup
				shared.Go(func() { s.send(1, 0, ingest.Sender{Client: "patient", Patience: patience}) })
				time.Sleep(after)
				if took := s.send(gateway, 0, ingest.Sender{Client: "urgent"}); took > network {
					t.Errorf("on gateway %d, %s after a patient record: took %s, want at most %s", gateway, after, took, network)
				}
				shared.Wait()
			}
		}
	})
}
