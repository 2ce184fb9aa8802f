package gossip

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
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

// Measures the time until both other gateways declare an unresponsive one dead. It varies, because probes are
// random, so the limit for the mean is lower than that for a single run.
func TestFailureDetectionTime(t *testing.T) {
	for name, c := range map[string]struct {
		busy bool
		most time.Duration
	}{"busy": {true, 1250 * time.Millisecond}, "idle": {false, 1400 * time.Millisecond}} {
		c.most += Wired().ProbeTimeout // the last attempt to reach it: see confirm.go
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const times = 12
			longest := 2*time.Second + Wired().ProbeTimeout
			var all time.Duration
			for range times {
				synctest.Test(t, func(t *testing.T) {
					took := detectionTime(t, c.busy)
					if took > longest {
						t.Errorf("an unresponsive gateway was declared dead after %s, want at most %s", took, longest)
					}
					all += took
				})
			}
			t.Logf("%s on average", all/times)
			if all > times*c.most {
				t.Errorf("an unresponsive gateway was declared dead after %s on average, want at most %s", all/times, c.most)
			}
		})
	}
}

func detectionTime(t *testing.T, busy bool) time.Duration {
	t.Cleanup(func() { time.Sleep(time.Minute) }) // see inBubble
	n, k := newMemoryNetwork(), newKey(t)
	isBusy := func() bool { return busy }
	a := n.start(t, Config{Name: "a", Key: k, Busy: isBusy})
	b := n.start(t, Config{Name: "b", Key: k, Busy: isBusy, Join: []string{a.Addr()}})
	c := n.start(t, Config{Name: "c", Key: k, Busy: isBusy, Join: []string{a.Addr()}})
	b.seesState("c", Alive)
	c.seesState("b", Alive)
	time.Sleep(startupPeriod)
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
