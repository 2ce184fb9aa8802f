package gossip

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/await"
)

// packets returns the total packets per second that the gateways send during span.
func packets(all []*gateway, span time.Duration) float64 {
	sent := func() (n int64) {
		for _, g := range all {
			one, _ := g.Packets()
			n += one
		}
		return n
	}
	before := sent()
	time.Sleep(span)
	return float64(sent()-before) / span.Seconds()
}

// expectIdle checks that all gateways are alive and idle, and then waits until each knows that about the
// others. Gossip may miss a gateway, which then keeps probing until its next full state exchange.
func expectIdle(t *testing.T, all []*gateway) {
	t.Helper()
	limit := time.Now().Add(2 * all[0].config.Profile.PushPullInterval)
	for _, g := range all {
		for _, x := range g.Members() {
			if x.State != Alive || (x.Name == g.config.Name && !x.Meta.Idle) {
				t.Errorf("%s sees %s as %s, idle: %t", g.config.Name, x.Name, x.State, x.Meta.Idle)
			}
		}
	}
	for _, g := range all {
		for !ringFor(g.Members(), g.config.Name).allIdle {
			if time.Now().After(limit) {
				t.Fatalf("%s does not see all members as idle: %+v", g.config.Name, g.Members())
			}
			time.Sleep(time.Second)
		}
	}
}

// An idle site sends fewer packets than a busy one.
func TestPacketsOfIdleSite(t *testing.T) {
	inBubble(t, func(t *testing.T, n *memoryNetwork) {
		var busy atomic.Bool
		busy.Store(true)
		k := newKey(t)
		all := []*gateway{n.start(t, Config{Name: "a", Key: k, Busy: busy.Load})}
		for _, name := range []string{"b", "c"} {
			all = append(all, n.start(t, Config{Name: name, Key: k, Busy: busy.Load, Join: []string{all[0].Addr()}}))
		}
		time.Sleep(2 * startupPeriod)
		if n := packets(all, time.Minute); n < 25 || n > 31 { // one probe and its response per gateway per ProbeInterval
			t.Errorf("%.1f packets per second while the site is busy, want 25 to 31", n)
		}
		busy.Store(false)
		time.Sleep(busyPeriod + time.Second)
		expectIdle(t, all)
		if n := packets(all, time.Minute); n > 8.5 { // one heartbeat per gateway per heartbeatInterval
			t.Errorf("%.1f packets per second while the site is idle, want at most 8.5", n)
		}
	})
}

// idleSite starts gateways without load and waits until they enter idle mode. Those with a nil Busy never
// do.
func idleSite(t *testing.T, n *memoryNetwork, busy ...func() bool) (all []*gateway) {
	k := newKey(t)
	for i := range busy {
		c := Config{Name: fmt.Sprint("g", i), Key: k, Busy: busy[i]}
		if i > 0 {
			c.Join = []string{all[0].Addr()}
		}
		all = append(all, n.start(t, c))
	}
	time.Sleep(startupPeriod)
	return all
}

func never() bool { return false }

// Unresponsive gateways are declared dead long before an idle site's next probe is due. The cases cover
// neighbors in the ring, a gateway that never goes idle, and the one whose heartbeats that gateway ignores.
func TestFailureWhileIdle(t *testing.T) {
	for name, c := range map[string]struct {
		busy         []func() bool
		unresponsive []int
	}{
		"one of two":                          {[]func() bool{never, never}, []int{1}},
		"neighbors":                           {[]func() bool{never, never, never, never, never}, []int{1, 2}},
		"one without Busy":                    {[]func() bool{never, nil, never}, []int{1}},
		"predecessor of the one without Busy": {[]func() bool{never, nil, never}, []int{0}},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, n *memoryNetwork) {
				all := idleSite(t, n, c.busy...)
				for _, i := range c.unresponsive {
					n.setCut(all[i].Addr(), true)
				}
				time.Sleep(allIdleProbeInterval / 4)
				for i, g := range all {
					for k, x := range g.Members() {
						if !slices.Contains(c.unresponsive, i) && slices.Contains(c.unresponsive, k) != (x.State == Dead) {
							t.Errorf("g%d sees %s as %s", i, x.Name, x.State)
						}
					}
				}
			})
		})
	}
}

// The site returns to idle mode after a lost heartbeat.
func TestLostHeartbeat(t *testing.T) {
	inBubble(t, func(t *testing.T, n *memoryNetwork) {
		all := idleSite(t, n, never, never, never)
		n.setCut(all[0].Addr(), true)
		time.Sleep(heartbeatInterval + time.Millisecond)
		n.setCut(all[0].Addr(), false)
		time.Sleep(busyPeriod)
		expectIdle(t, all)
		if n := packets(all, 20*time.Second); n > 9 {
			t.Errorf("%.1f packets per second, want at most 9", n)
		}
	})
}

// Measures the time until all other gateways declare an unresponsive one dead. It varies, because probes are
// random, so the limit for the mean is lower than that for a single run. The failures are spread over the pause between
// an idle site's probes, whose end would otherwise hide that a missed heartbeat has had no effect.
func TestFailureDetectionTime(t *testing.T) {
	const ms = time.Millisecond
	for name, c := range map[string]struct {
		profile       Profile
		busy          bool
		mean, longest time.Duration
	}{
		"busy":          {Wired(), true, 1350 * ms, 2100 * ms},
		"idle":          {Wired(), false, 1500 * ms, 2100 * ms},
		"busy on Wi-Fi": {Wifi(), true, 2300 * ms, 4000 * ms},
		"idle on Wi-Fi": {Wifi(), false, 2450 * ms, 4000 * ms},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const times = 12
			var all time.Duration
			for i := range time.Duration(times) {
				synctest.Test(t, func(t *testing.T) {
					took := detectionTime(t, c.profile, c.busy, i*allIdleProbeInterval/(times+1))
					if took > c.longest {
						t.Errorf("an unresponsive gateway was declared dead after %s, want at most %s", took, c.longest)
					}
					all += took
				})
			}
			t.Logf("%s on average", all/times)
			if all > times*c.mean {
				t.Errorf("an unresponsive gateway was declared dead after %s on average, want at most %s", all/times, c.mean)
			}
		})
	}
}

// detectionTime disconnects one of three gateways, and returns the time until both others know.
func detectionTime(t *testing.T, p Profile, busy bool, idleFor time.Duration) time.Duration {
	t.Cleanup(func() { time.Sleep(time.Minute) }) // see inBubble
	n, k := newMemoryNetwork(), newKey(t)
	isBusy := func() bool { return busy }
	a := n.start(t, Config{Name: "a", Key: k, Profile: p, Busy: isBusy})
	b := n.start(t, Config{Name: "b", Key: k, Profile: p, Busy: isBusy, Join: []string{a.Addr()}})
	c := n.start(t, Config{Name: "c", Key: k, Profile: p, Busy: isBusy, Join: []string{a.Addr()}})
	b.seesState("c", Alive)
	c.seesState("b", Alive)
	time.Sleep(startupPeriod)
	if !busy {
		time.Sleep(idleFor)
	}
	start := time.Now()
	n.setCut(a.Addr(), true)
	b.seesState("a", Dead)
	c.seesState("a", Dead)
	return time.Since(start)
}

// A clean shutdown does not wait for GossipInterval.
func TestLeaveTime(t *testing.T) {
	inBubble(t, func(t *testing.T, n *memoryNetwork) {
		all := n.site(t, 3, newKey(t), Wired())
		time.Sleep(2 * startupPeriod)
		start := time.Now()
		all[2].stop()
		if took := time.Since(start); took > 150*time.Millisecond {
			t.Errorf("it took %s, want at most 150ms", took)
		}
		all[0].seesState("c", Left)
	})
}

// memberlist has a default for each of these, so a site would still work without one, only with other timings.
func TestProfileReachesMemberlist(t *testing.T) {
	want := Profile{
		ProbeInterval: 1, ProbeTimeout: 2, IndirectChecks: 11, SuspicionMult: 12, SuspicionMaxMult: 13, MaxAwareness: 14,
		GossipInterval: 3, GossipNodes: 15, GossipToTheDead: 4, RetransmitMult: 16, PushPullInterval: 5, StreamTimeout: 6, ReclaimTime: 7,
	}
	m, err := New(Config{Name: "a", Bind: "127.0.0.1:0", Profile: want, network: &memoryHost{memoryNetwork: newMemoryNetwork()}})
	await.NoError(t, err)
	defer m.Close()
	c := m.memberlistConfig()
	got := Profile{
		ProbeInterval: c.ProbeInterval, ProbeTimeout: c.ProbeTimeout, IndirectChecks: c.IndirectChecks,
		SuspicionMult: c.SuspicionMult, SuspicionMaxMult: c.SuspicionMaxTimeoutMult, MaxAwareness: c.AwarenessMaxMultiplier,
		GossipInterval: c.GossipInterval, GossipNodes: c.GossipNodes, GossipToTheDead: c.GossipToTheDeadTime, RetransmitMult: c.RetransmitMult,
		PushPullInterval: c.PushPullInterval, StreamTimeout: c.TCPTimeout, ReclaimTime: c.DeadNodeReclaimTime,
	}
	if diff := cmp.Diff(want, got); diff != "" {
		t.Errorf("memberlist's settings (-want +got):\n%s", diff)
	}
}
