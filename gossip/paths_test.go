package gossip

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// member returns g's view of a member, including its path.
func (g *gateway) member(name string) Member {
	all := g.Members()
	return all[slices.IndexFunc(all, func(m Member) bool { return m.Name == name })]
}

// checkSteady checks that no gateway considers another dead or suspect for one minute.
func checkSteady(t *testing.T, all []*gateway) {
	t.Helper()
	start := time.Now()
	time.Sleep(time.Minute)
	for _, g := range all {
		for _, m := range g.Members() {
			if m.State != Alive || m.Since.After(start) {
				t.Errorf("%s sees %s %s for %s, want it alive throughout", g.config.Name, m.Name, m.State, time.Since(m.Since))
			}
		}
	}
}

func TestMemberWithoutUDP(t *testing.T) {
	inBubble(t, func(t *testing.T, n *memoryNetwork) {
		all := n.site(t, 3, newKey(t), Wired())
		a, b, c := all[0], all[1], all[2]
		n.change(func() { n.noUDP = c.transport.advertise })
		checkSteady(t, all)
		if !a.member("c").UDPBlocked || !c.member("b").UDPBlocked || a.member("b").UDPBlocked {
			t.Errorf("a sees %+v, c sees %+v; want UDP blocked to and from c only", a.Members(), c.Members())
		}

		// The site would fence a gateway whose new incarnation does not arrive.
		if err := c.UpdateMeta(func(m *Meta) { m.Incarnation = 7 }); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second)
		if got := b.member("c").Meta.Incarnation; got != 7 {
			t.Errorf("after 2 s b sees incarnation %d of c, want 7", got)
		}

		n.change(func() { n.noUDP = b.transport.advertise })
		time.Sleep(2 * udpBlockedAfter)
		if a.member("c").UDPBlocked {
			t.Error("UDP reaches c again but is still reported as blocked")
		}
		b.stop()
		a.seesState("b", Left)
	})
}

func TestDistantMembers(t *testing.T) {
	inBubble(t, func(t *testing.T, n *memoryNetwork) {
		all := n.site(t, 3, newKey(t), Wired())
		n.change(func() { n.roundTrip = time.Second })
		time.Sleep(15 * time.Second) // wait until all have measured the latency
		checkSteady(t, all)
		if m := all[0].member("c"); m.RoundTrip != time.Second || m.UDPBlocked {
			t.Errorf("a sees %+v, want a round trip of 1s, and UDP not blocked", m)
		}
		n.setCut(all[2].Addr(), true)
		all[0].seesState("c", Dead)
	})
}

// An idle site rarely probes, so a single lost packet can be the latest news for a long time.
func TestOneLostProbeIsNotBlockedUDP(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ps := newPaths(Wired())
		m := Member{Addr: "10.0.0.1:7946"}
		ps.recordTCPProbe(m.Addr, true)
		time.Sleep(allIdleProbeInterval)
		if ps.describe(&m); m.UDPBlocked {
			t.Error("UDP is reported as blocked")
		}
	})
}
