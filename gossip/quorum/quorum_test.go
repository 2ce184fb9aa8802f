package quorum

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip"
	"cistern/gossip/base/await"
)

func names(n int) (list []string) {
	for i := range n {
		list = append(list, fmt.Sprintf("g%d", i+1))
	}
	return list
}

func TestFormSite(t *testing.T) {
	for _, n := range []int{1, 2, 3, 5, 7} {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			inBubble(t, func(t *testing.T) { formSite(t, n) })
		})
	}
}

func formSite(t *testing.T, n int) {
	s := newSite(t, n)
	s.start(names(n)...)
	s.formed(names(n)...)
	voters := len(voterNames(s.nodes["g1"].q.Servers()))
	if want := votersFor(n); voters != want {
		t.Errorf("%d gateways have %d voters, want %d", n, voters, want)
	}
	var wg sync.WaitGroup
	for _, name := range names(n) {
		wg.Go(func() { s.propose(name, putStream("by-"+name)) })
	}
	wg.Wait()
	for _, name := range names(n) {
		s.await("every stream at "+name, func() bool { return len(s.nodes[name].q.Image().Streams) == n })
	}
}

func TestLeaderCrash(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		for i := range 20 {
			s.propose("a", putStream(fmt.Sprint("s", i)))
		}
		old := s.leader()
		s.nodes[old].crash()
		dead := s.nodes[old]
		delete(s.nodes, old)
		s.set(old, func(m *gossip.Member) { m.State = gossip.Dead })
		next := s.leader()
		if next == old {
			t.Fatalf("%s leads after its crash, want another gateway", old)
		}
		s.propose(next, putStream("after"))
		for name := range s.nodes {
			s.await("all streams at "+name, func() bool { return len(s.nodes[name].q.Image().Streams) == 21 })
			s.await("the fence at "+name, func() bool { m, _ := s.nodes[name].q.Image().Member(old); return m.Fenced })
		}
		s.boot(old, dead.addr, dead.dir)
		s.await("the previous leader to return", func() bool {
			m, _ := s.nodes[old].q.Image().Member(old)
			return s.hasStream(old, "after") && !m.Fenced
		})
	})
}

func TestRestartOfAll(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		s.propose("b", putStream("kept"))
		id := s.nodes["a"].q.Image().Site
		old := s.nodes
		for _, n := range old {
			n.crash()
		}
		for name, n := range old {
			s.boot(name, n.addr, n.dir)
		}
		s.leader()
		for name := range s.nodes {
			s.await("the stream at "+name, func() bool { return s.hasStream(name, "kept") && s.nodes[name].q.Image().Site == id })
		}
	})
}

// Followers apply a change immediately rather than on the next heartbeat.
func TestFollowersApplyImmediately(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		for i := range 20 {
			name := fmt.Sprint("s", i)
			r, agreed := s.propose("b", putStream(name)), time.Now()
			for on, n := range s.nodes {
				for n.q.Image().Index < r.Index && time.Since(agreed) < Wired().Commit {
					time.Sleep(time.Millisecond)
				}
				if took := time.Since(agreed); !s.hasStream(on, name) || took >= Wired().Commit/2 {
					t.Fatalf("%s got the change after %s, want less than %s", on, took, Wired().Commit/2)
				}
			}
		}
	})
}

func TestMinorityCommitsNothing(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		old := s.leader()
		s.net.isolate(old, true)
		if _, err := s.nodes[old].q.Propose(await.Context(t), putStream("lost")); !errors.Is(err, ErrUnknownOutcome) {
			t.Errorf("Propose without a majority: got %v, want ErrUnknownOutcome", err)
		}
		rest := s.others(old)
		s.leader(rest...)
		s.propose(rest[0], putStream("kept"))
		s.net.isolate(old, false)
		s.await("the isolated gateway to catch up", func() bool { return s.hasStream(old, "kept") })
		s.await("both gateways to have the stream \"lost\", or neither", func() bool { return s.hasStream(old, "lost") == s.hasStream(rest[0], "lost") })
	})
}

func TestNewGatewayGetsSnapshot(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a")
		q := s.nodes["a"].q
		for i := range 30 {
			s.propose("a", putStream(fmt.Sprint("s", i)))
		}
		rc := q.raft.ReloadableConfig()
		rc.TrailingLogs = 2
		if err := q.raft.ReloadConfig(rc); err != nil {
			t.Fatal(err)
		}
		if err := q.raft.Snapshot().Error(); err != nil {
			t.Fatal(err)
		}
		if first, _ := q.store.FirstIndex(); first < 20 {
			t.Fatalf("the log starts at %d, want 20 or more, so that the follower needs a snapshot", first)
		}
		s.start("b")
		s.formed("a", "b")
		s.await("the whole image at b", func() bool { return len(s.nodes["b"].q.Image().Streams) == 30 })
		old := s.nodes["b"]
		old.stop()
		s.boot("b", old.addr, old.dir)
		s.await("the image from b's snapshot", func() bool { return len(s.nodes["b"].q.Image().Streams) == 30 })
	})
}

// Two gateways restart with each other's addresses.
func TestAddressesSwap(t *testing.T) {
	if underRace {
		t.Skip("not applicable with the race detector: hashicorp/raft has a data race when a server's address changes. make test runs this test")
	}
	inBubble(t, addressesSwap)
}

func addressesSwap(t *testing.T) {
	s := newFormedSite(t, "a", "b", "c")
	b, c := s.nodes["b"], s.nodes["c"]
	b.stop()
	c.stop()
	s.boot("b", c.addr, b.dir)
	s.boot("c", b.addr, c.dir)
	s.leader()
	s.propose("a", putStream("after"))
	s.await("the stream on all gateways", func() bool {
		return s.hasStream("a", "after") && s.hasStream("b", "after") && s.hasStream("c", "after")
	})
	s.await("the new addresses in raft", func() bool {
		for _, x := range s.nodes["a"].q.Servers() {
			if x.Address != s.nodes[x.Name].addr {
				return false
			}
		}
		return true
	})
}

// Shutdown waits until all changes are applied. Otherwise raft would never return their results.
func TestStopWaitsForChanges(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newSite(t, 1)
		var slow atomic.Bool
		free := make(chan struct{})
		s.applying = func() {
			if slow.Load() {
				<-free
			}
		}
		s.start("a")
		s.formed("a")
		n := s.nodes["a"]
		s.await("the registration", func() bool { m, ok := n.q.Image().Member("a"); return ok && m.Incarnation > 0 })
		slow.Store(true)
		const changes = 30 // proposed one at a time so that raft does not batch them
		var proposing sync.WaitGroup
		for i := range changes {
			before := n.q.raft.LastIndex()
			proposing.Go(func() { n.q.Propose(context.Background(), putStream(fmt.Sprintf("s%d", i))) })
			s.await("the change to reach the log", func() bool { return n.q.raft.LastIndex() > before })
		}
		stopped := make(chan struct{})
		go func() { n.stop(); close(stopped) }()
		synctest.Wait()
		select {
		case <-stopped:
			t.Error("stopped before all changes were applied")
		default:
		}
		close(free)
		await.Value(t, stopped, "the stop")
		proposing.Wait()
	})
}

// If a task never exits, shutdown gives up after shutdownDeadline. Committed changes are on disk, and the process is
// about to exit anyway.
func TestStopTimeout(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a")
		n := s.nodes["a"]
		pending, began := make(chan struct{}), time.Now()
		n.q.tasks.spawn(func() { <-pending })
		n.stop()
		if took := time.Since(began); !errors.Is(n.err, ErrShutdownTimeout) || took != shutdownDeadline {
			t.Errorf("Run returned %v after %s, want ErrNotEnded after %s", n.err, took, shutdownDeadline)
		}
		close(pending)
	})
}

func TestStopTransfersLeadership(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		old := s.leader()
		s.set(old, func(m *gossip.Member) { m.Meta.Leaving = true })
		s.await("the fence before the stop", func() bool { m, _ := s.nodes["a"].q.Image().Member(old); return m.Fenced })
		term := s.nodes[old].q.Status().Term
		n := s.nodes[old]
		n.stop()
		delete(s.nodes, old)
		if n.err != nil {
			t.Errorf("Run: %v", n.err)
		}
		next := s.leader()
		if now := s.nodes[next].q.Status().Term; now != term+1 {
			t.Errorf("the site had %d elections, want 1", now-term)
		}
		if _, err := n.q.Propose(context.Background(), putStream("x")); err == nil {
			t.Error("Propose succeeded after the stop")
		}
	})
}
