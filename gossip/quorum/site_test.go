package quorum

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"cistern/gossip"
	"cistern/gossip/base/await"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// inBubble runs a test in virtual time. The clock does not advance while a gateway computes or writes, so a
// slow host cannot cause elections.
func inBubble(t *testing.T, test func(t *testing.T)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		// This runs last. On a gateway with a slow disk, raft takes some time to exit after the stop.
		t.Cleanup(func() { time.Sleep(time.Minute) })
		test(t)
		synctest.Wait() // raft abandons in-flight requests when it shuts down
	})
}

// site runs several gateways in one process. The test controls their gossip states.
type site struct {
	t        testing.TB
	net      *network
	nodes    map[string]*node
	expect   int
	frequent map[string]bool // gateways without rare heartbeats

	applying func()                      // called before each change is applied, if not nil
	flushing func(name string, s *store) // called before each write of a gateway, if not nil

	mu      sync.Mutex
	members map[string]gossip.Member
	stale   map[string]map[string]gossip.Member // by gateway, the members that it sees differently
	events  chans.Watchers
}

type node struct {
	site       *site
	name, addr string
	dir        string
	port       *fakePort
	q          *Quorum
	cancel     func()
	returned   chan struct{} // closed when Run has returned
	done       chan struct{} // closed when all goroutines have exited
	err        error         // Run's result; valid once Run has returned
	flush      atomic.Int64  // duration of a write, which is two flushes, in ns
}

func newSite(t testing.TB, expect int) *site {
	s := &site{t: t, net: newNetwork(), nodes: map[string]*node{}, expect: expect, members: map[string]gossip.Member{},
		stale: map[string]map[string]gossip.Member{}}
	t.Cleanup(s.stopAll)
	return s
}

// newFormedSite starts gateways and waits until they have formed a site.
func newFormedSite(t testing.TB, names ...string) *site {
	s := newSite(t, len(names))
	s.start(names...)
	s.formed(names...)
	return s
}

// others returns the names of all gateways except the given one.
func (s *site) others(except string) []string {
	return slices.DeleteFunc(slices.Collect(maps.Keys(s.nodes)), func(name string) bool { return name == except })
}

func (s *site) stopAll() {
	var wg sync.WaitGroup
	for _, n := range s.nodes {
		wg.Go(n.stop)
	}
	wg.Wait()
}

func (s *site) list() (list []gossip.Member) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, m := range s.members {
		list = append(list, m)
	}
	return list
}

// seenBy is like list, with the stale states that a gateway has.
func (s *site) seenBy(name string) []gossip.Member {
	list := s.list()
	s.mu.Lock()
	defer s.mu.Unlock()
	for i, m := range list {
		if stale, ok := s.stale[name][m.Name]; ok {
			list[i].State, list[i].Since = stale.State, stale.Since
		}
	}
	return list
}

// see makes one gateway see others in a state from now on.
func (s *site) see(name string, state gossip.State, others ...string) {
	s.mu.Lock()
	if s.stale[name] == nil {
		s.stale[name] = map[string]gossip.Member{}
	}
	for _, other := range others {
		s.stale[name][other] = gossip.Member{State: state, Since: time.Now()}
	}
	s.mu.Unlock()
	s.events.Wake()
}

// set changes the gossip state of a gateway.
func (s *site) set(name string, fn func(m *gossip.Member)) {
	s.mu.Lock()
	m, ok := s.members[name]
	if !ok {
		m = gossip.Member{Name: name, Since: time.Now()}
	}
	state := m.State
	fn(&m)
	if m.State != state {
		m.Since = time.Now()
	}
	s.members[name] = m
	s.mu.Unlock()
	s.events.Wake()
}

// start starts new gateways.
func (s *site) start(names ...string) {
	for _, name := range names {
		s.boot(name, name+":9000", s.t.TempDir())
	}
}

// boot starts a gateway with an existing directory.
func (s *site) boot(name, addr, dir string) *node {
	s.t.Helper()
	n := &node{site: s, name: name, addr: addr, dir: dir, port: s.net.listen(s.t, name, addr)}
	n.run(Config{Port: n.port, RareHeartbeats: !s.frequent[name]})
	return n
}

// run starts a gateway with the given config.
func (n *node) run(c Config) {
	s, name := n.site, n.name
	s.t.Helper()
	log := slog.New(slog.DiscardHandler)
	if os.Getenv("QUORUM_LOG") != "" {
		log = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelDebug})).With("at", name)
	}
	c.Dir, c.Name, c.Address, c.Logger = n.dir, name, n.addr, log
	q, err := Open(c)
	if err != nil {
		s.t.Fatal(err)
	}
	n.q = q
	q.store.beforeFlush = func() {
		if s.flushing != nil {
			s.flushing(name, q.store)
		}
		time.Sleep(time.Duration(n.flush.Load()))
	}
	if applied := q.fsm.applied; s.applying != nil {
		q.fsm.applied = func(l *raft.Log) { s.applying(); applied(l) }
	}
	ctx, cancel := context.WithCancel(context.Background())
	n.cancel, n.done, n.returned = cancel, make(chan struct{}), make(chan struct{})
	s.set(name, func(m *gossip.Member) {
		m.State, m.Meta = gossip.Alive, gossip.Meta{Address: n.addr, BootstrapExpect: s.expect, SiteID: q.Site(), RareHeartbeats: c.RareHeartbeats}
	})
	k := &Keeper{Quorum: q, Members: func() []gossip.Member { return s.seenBy(name) }, Changed: s.events.Watch}
	var wg sync.WaitGroup
	wg.Go(func() {
		n.err = q.Run(ctx)
		close(n.returned)
	})
	wg.Go(func() { k.Run(ctx) })
	wg.Go(func() { n.register(ctx) })
	wg.Go(func() { n.announce(ctx, q) })
	go func() {
		wg.Wait()
		close(n.done)
	}()
	s.nodes[name] = n
}

// announce publishes the site ID and the state of the disk to gossip as often as the agent does. BenchmarkIdle includes
// its wakeups in the measurement.
func (n *node) announce(ctx context.Context, q *Quorum) {
	for last := (gossip.Meta{}); ctx.Err() == nil; _ = retry.Sleep(ctx, retry.UntilNext(250*time.Millisecond)) {
		now := gossip.Meta{SiteID: q.Site(), FlushStalls: q.FlushStalls(), FlushSeconds: int(q.FlushTime().Round(time.Second).Seconds())}
		if now != last {
			last = now
			n.site.set(n.name, func(m *gossip.Member) {
				m.Meta.SiteID, m.Meta.FlushStalls, m.Meta.FlushSeconds = now.SiteID, now.FlushStalls, now.FlushSeconds
			})
		}
	}
}

// register registers the gateway, as the agent does at startup.
func (n *node) register(ctx context.Context) {
	for ctx.Err() == nil {
		r, err := n.q.Propose(ctx, metadata.Change{Register: &metadata.Register{Name: n.name, Address: n.addr,
			StoreID: n.name, StoreIncarnation: uint64(time.Now().UnixNano())}})
		if errors.Is(err, ErrStopped) {
			return
		}
		if err == nil && r.Err() == nil {
			n.site.set(n.name, func(m *gossip.Member) { m.Meta.Incarnation = r.Incarnation })
			return
		}
	}
}

// exited reports whether Run has returned.
func (n *node) exited() bool {
	select {
	case <-n.returned:
		return true
	default:
		return false
	}
}

// stop stops the gateway cleanly.
func (n *node) stop() {
	n.cancel()
	<-n.done
	if n.port != nil {
		n.port.kill()
	}
}

// crash closes the port first, so that the others see a crash.
func (n *node) crash() {
	n.port.kill()
	n.cancel()
	<-n.done
}

// await waits until condition is true. event describes the condition in the failure message.
func (s *site) await(event string, condition func() bool) {
	s.t.Helper()
	if await.Until(condition) {
		return
	}
	for _, name := range slices.Sorted(maps.Keys(s.nodes)) {
		s.t.Logf("%s: %+v", name, s.nodes[name].q.Status())
	}
	s.t.Fatalf("still waiting for %s", event)
}

// term returns the highest term of all gateways.
func (s *site) term() (term uint64) {
	for _, n := range s.nodes {
		term = max(term, n.q.Status().Term)
	}
	return term
}

// leader waits until the given gateways (by default, all of them) agree that one of them is the raft leader.
func (s *site) leader(among ...string) (leader string) {
	s.t.Helper()
	if len(among) == 0 {
		among = slices.Collect(maps.Keys(s.nodes))
	}
	s.await("a raft leader that all agree on", func() bool {
		leader, _ = s.nodes[among[0]].q.Leader()
		for _, name := range among {
			if l, _ := s.nodes[name].q.Leader(); l != leader {
				return false
			}
		}
		return leader != "" && slices.Contains(among, leader)
	})
	return leader
}

// formed waits until the gateways are members of one site.
func (s *site) formed(names ...string) {
	s.t.Helper()
	s.await(fmt.Sprintf("a site of %v", names), func() bool {
		id := s.nodes[names[0]].q.Image().Site
		for _, name := range names {
			img := s.nodes[name].q.Image()
			if img.Site == "" || img.Site != id || len(img.Members) != len(names) {
				return false
			}
		}
		return true
	})
}

// propose proposes a change through a gateway and fails the test if it does not succeed.
func (s *site) propose(via string, c metadata.Change) metadata.Result {
	s.t.Helper()
	ctx := await.Context(s.t)
	r, err := s.nodes[via].q.Propose(ctx, c)
	for errors.Is(err, ErrNoLeader) && ctx.Err() == nil {
		r, err = s.nodes[via].q.Propose(ctx, c)
	}
	if err == nil {
		err = r.Err()
	}
	if err != nil {
		s.t.Fatalf("proposing through %s: %v", via, err)
	}
	return r
}

func putStream(name string) metadata.Change {
	return metadata.Change{PutStream: &metadata.PutStream{Config: metadata.DefaultStreamConfig(name)}}
}

func (s *site) hasStream(on, name string) bool { return s.nodes[on].q.Image().Streams[name] != nil }
