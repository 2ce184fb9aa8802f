package interest

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
)

func TestSetMatchesLikeMQTT(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	random := func(names ...string) string {
		levels := make([]string, 1+rng.IntN(4))
		for i := range levels {
			levels[i] = names[rng.IntN(len(names))]
		}
		return strings.Join(levels, "/")
	}
	for range 100_000 {
		filter := random("a", "b", "ab", "", "+")
		if rng.IntN(3) == 0 {
			filter = strings.TrimPrefix(filter+"/#", "/")
		}
		topic := random("a", "b", "ab", "")
		var s set
		s.add(filterKey(filter))
		if got, want := s.matches(topic), packet.Match(filter, topic); got != want && topic != "" {
			t.Fatalf("filter %q, topic %q: got %t, want %t", filter, topic, got, want)
		}
	}
}

func TestSetErrsOnTheSideOfMatching(t *testing.T) {
	deep := strings.Repeat("a/", 100)
	var s set
	s.add(filterKey(deep + "+"))
	if !s.matches(deep+"b") || s.matches("b") {
		t.Error("a deep filter must match its topics, but not all others")
	}
	for n := range maxShapes {
		s.add(shape(n | 8<<levelsShift).key(0))
	}
	if !s.matches("b") {
		t.Error("a set with too many shapes must match everything")
	}
}

// Gateways of different versions exchange keys.
func TestKeysAreFrozen(t *testing.T) {
	got := fmt.Sprintf("%x %x %x", filterKey("cmnd/+/power"), filterKey("home/#"), heldKey("mqtt"))
	if want := "300000261312989 21000000ff71d60c 80000000a100fb72"; got != want {
		t.Errorf("got %s, want %s", got, want)
	}
}

// gateway has a Registry, and one waiting record on the topic "tele/a".
type gateway struct {
	*Registry
	name      string
	conns     chan net.Conn
	closed    chan struct{}
	stop      func()
	flushed   chan struct{} // signaled when Flush matches the record
	committed chan struct{} // closed by the test
	joined    chan string   // the lanes of the other gateways' commits
}

func (g *gateway) Flush(match func(topic string) bool) []<-chan struct{} {
	if !match("tele/a") {
		return nil
	}
	chans.Wake(g.flushed)
	return []<-chan struct{}{g.committed}
}

func (g *gateway) Accept() (net.Conn, error) {
	select {
	case c := <-g.conns:
		return c, nil
	case <-g.closed:
		return nil, net.ErrClosed
	}
}

func (g *gateway) Close() error   { close(g.closed); return nil }
func (g *gateway) Addr() net.Addr { return nil }

// pipe is a connection to the named gateway.
type pipe struct {
	net.Conn
	peer string
}

func (p pipe) ConnectionState() tls.ConnectionState {
	chain := []*x509.Certificate{{DNSNames: []string{p.peer}}}
	return tls.ConnectionState{PeerCertificates: chain, VerifiedChains: [][]*x509.Certificate{chain}}
}

// site connects gateways with pipes.
type site struct {
	t       *testing.T
	changed chans.Watchers

	mu      sync.Mutex
	live    map[string]string
	running map[string]*gateway
}

func newSite(t *testing.T) *site {
	return &site{t: t, live: map[string]string{}, running: map[string]*gateway{}}
}

func (s *site) setLive(name string, isLive bool) {
	s.mu.Lock()
	s.live[name] = name + ":1"
	if !isLive {
		delete(s.live, name)
	}
	s.mu.Unlock()
	s.changed.Wake()
	synctest.Wait()
}

func (s *site) start(name string) *gateway {
	g := &gateway{Registry: New(), name: name, conns: make(chan net.Conn, 8), closed: make(chan struct{}), flushed: make(chan struct{}, 1), committed: make(chan struct{})}
	g.SetRecords(g)
	g.joined = make(chan string, 8)
	g.OnCommit(func(lane string) { g.joined <- lane })
	c := Site{Watch: s.changed.Watch, Dial: s.dialFrom(name), Peers: func() map[string]string {
		s.mu.Lock()
		defer s.mu.Unlock()
		others := maps.Clone(s.live)
		delete(others, name)
		return others
	}}
	ctx, cancel := context.WithCancel(s.t.Context())
	done := make(chan error)
	go func() { done <- g.Run(ctx, c, g) }()
	g.stop = sync.OnceFunc(func() {
		cancel()
		if err := <-done; err != nil {
			s.t.Error(err)
		}
	})
	s.t.Cleanup(g.stop)
	s.mu.Lock()
	s.running[name+":1"] = g
	s.mu.Unlock()
	s.setLive(name, true)
	return g
}

func (s *site) dialFrom(name string) func(context.Context, string, string) (net.Conn, error) {
	return func(_ context.Context, addr, _ string) (net.Conn, error) {
		s.mu.Lock()
		defer s.mu.Unlock()
		g := s.running[addr]
		if g == nil || chans.IsReady(g.closed) {
			return nil, errors.New("refused")
		}
		near, far := net.Pipe()
		g.conns <- pipe{far, name}
		return pipe{near, g.name}, nil
	}
}

// newPair returns a gateway that follows another one.
func newPair(t *testing.T) (s *site, publisher, subscriber *gateway) {
	s = newSite(t)
	publisher, subscriber = s.start("a"), s.start("b")
	close(subscriber.committed)
	time.Sleep(time.Second)
	chans.IsReady(publisher.flushed)
	return s, publisher, subscriber
}

func (g *gateway) countFollowers() int {
	g.mu.RLock()
	defer g.mu.RUnlock()
	return len(g.followers)
}

func (g *gateway) expectWanted(t *testing.T, when string, want bool) {
	t.Helper()
	synctest.Wait()
	if got := g.IsWanted("tele/a"); got != want {
		t.Errorf("%s: wanted is %t, want %t", when, got, want)
	}
	if flushed := chans.IsReady(g.flushed); flushed && !want {
		t.Errorf("%s: the record was flushed for nobody", when)
	} else if !flushed && want {
		t.Errorf("%s: the record is still waiting", when)
	}
}

func TestInterestsReachAllGateways(t *testing.T) {
	for _, where := range []string{"here", "there"} {
		synctest.Test(t, func(t *testing.T) {
			_, publisher, subscriber := newPair(t)
			close(publisher.committed)
			if where == "here" {
				subscriber = publisher
			}
			for n := range 10_000 {
				subscriber.Add(fmt.Sprintf("cmnd/%d/#", n))
			}
			publisher.expectWanted(t, where+", with subscriptions to commands", false)
			subscriber.Add("+/a")
			subscriber.Add("+/a")
			subscriber.Remove("+/a")
			publisher.expectWanted(t, where+", with a subscriber", true)
			subscriber.Remove("+/a")
			publisher.expectWanted(t, where+", after it left", false)
			const streamKey = 0x40000000a100fb72 // "mqtt"
			subscriber.add(streamKey)
			publisher.expectWanted(t, where+", with a Kafka consumer on version 0.10.0", false)
		})
	}
}

func TestCommitsAreAnnouncedToTheOtherGateways(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, a, b := newPair(t)
		c := s.start("c")
		time.Sleep(time.Second)
		for _, lane := range metadata.Lanes {
			a.AnnounceCommit(lane)
			for _, other := range []*gateway{b, c} {
				if got := <-other.joined; got != lane {
					t.Errorf("%s joins a commit in the lane %q, want %q", other.name, got, lane)
				}
			}
		}
		a.mu.Lock()
		a.announce(opCommit, uint64(len(metadata.Lanes))) // a later version may have more lanes
		a.announce(opCommit+1, 0)                         // and more operations
		a.mu.Unlock()
		synctest.Wait()
		if n := len(a.joined) + len(b.joined) + len(c.joined); n > 0 || a.countFollowers() != 2 {
			t.Errorf("got %d more announcements and %d followers, want 0 and 2", n, a.countFollowers())
		}
	})
}

func TestEverythingIsWantedWhileAGatewayIsNotFollowed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, publisher, subscriber := newPair(t)
		s.setLive("old", true)
		publisher.expectWanted(t, "with an older version", true)
		s.setLive("old", false)
		publisher.expectWanted(t, "after it died", false)

		subscriber.stop()
		publisher.expectWanted(t, "during a restart", true)
		subscriber = s.start("b")
		subscriber.Add("tele/#")
		close(publisher.committed)
		time.Sleep(time.Second)
		publisher.expectWanted(t, "with a subscriber from before the connection", true)
		subscriber.Remove("tele/#")
		publisher.expectWanted(t, "after it left", false)
	})
}

func TestAwait(t *testing.T) {
	const soon = 100 * time.Millisecond
	commit := func(_ *site, publisher *gateway) { close(publisher.committed) }
	for name, test := range map[string]struct {
		filter  string
		isLocal bool
		event   func(s *site, publisher *gateway)
		want    time.Duration
	}{
		"a local record":    {"tele/#", true, commit, soon},
		"a remote record":   {"tele/#", false, commit, soon},
		"another topic":     {"cmnd/#", false, commit, 0},
		"no leader":         {"tele/#", false, func(*site, *gateway) {}, commitTimeout},
		"no local leader":   {"tele/#", true, func(*site, *gateway) {}, commitTimeout},
		"its gateway stops": {"tele/#", false, func(_ *site, g *gateway) { g.stop() }, soon},
		"its gateway dies":  {"tele/#", false, func(s *site, _ *gateway) { s.setLive("a", false) }, soon},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, publisher, subscriber := newPair(t)
				if test.isLocal {
					subscriber = publisher
				}
				took := make(chan time.Duration, 1)
				go func(began time.Time) {
					subscriber.Await(t.Context(), []string{test.filter})()
					took <- time.Since(began)
				}(time.Now())
				time.Sleep(soon)
				test.event(s, publisher)
				if got := <-took; got != test.want {
					t.Errorf("took %s, want %s", got, test.want)
				}
				subscriber.mu.RLock()
				defer subscriber.mu.RUnlock()
				if len(subscriber.local.waiting.counts) > 0 {
					t.Error("the interest outlives its release")
				}
			})
		})
	}
}

// A gateway lets another one commit its older retained message first, even if its own disk does not wear.
func TestAwaitHeld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, older, newer := newPair(t)
		check := func(when, topic string, want time.Duration) {
			synctest.Wait()
			began := time.Now()
			newer.AwaitHeld(t.Context(), topic)
			if took, flushed := time.Since(began), chans.IsReady(older.flushed); took != want || flushed != (want > 0) {
				t.Errorf("%s: waited %s, want %s; flushed: %t", when, took, want, flushed)
			}
		}
		older.Hold("tele/a")
		older.Hold("tele/a")
		older.Release("tele/a")
		older.expectWanted(t, "while it is held", false)
		check("another topic", "tele/b", 0)
		time.AfterFunc(time.Second, func() { close(older.committed) })
		check("the same topic", "tele/a", time.Second)
		older.Release("tele/a")
		check("after the commit", "tele/a", 0)
	})
}

func TestStuckRecordDelaysOnlyItsSubscribers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, _, subscriber := newPair(t)
		for range 20 { // longer than followerTimeout
			go func() { subscriber.Await(t.Context(), []string{"tele/#"})() }()
			time.Sleep(commitTimeout / 4)
			began := time.Now()
			subscriber.Await(t.Context(), []string{"cmnd/#"})()
			if took := time.Since(began); took > 0 || subscriber.countFollowers() != 1 {
				t.Fatalf("another subscription took %s, with %d followers", took, subscriber.countFollowers())
			}
		}
	})
}

func TestFollowerThatHangsIsDropped(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		subscriber := s.start("b")
		s.setLive("a", true)
		conn, _ := s.dialFrom("a")(t.Context(), "b:1", Protocol)
		defer conn.Close()
		go io.Copy(io.Discard, conn)
		synctest.Wait()
		subscriber.Await(t.Context(), []string{"cmnd/#"})()
		if subscriber.countFollowers() != 1 {
			t.Fatal("the follower is not connected")
		}
		time.Sleep(followerTimeout)
		began := time.Now()
		subscriber.Await(t.Context(), []string{"cmnd/#"})()
		if took := time.Since(began); took > 0 {
			t.Errorf("a subscription waited %s", took)
		}
	})
}
