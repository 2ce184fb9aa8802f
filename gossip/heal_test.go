package gossip

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// Cables are out for various times. The gateways behind them declare the others dead, and spread that when they
// return. Those that stayed must not believe it.
func TestHealKillsNobody(t *testing.T) {
	for _, c := range []struct {
		name      string
		size, cut int
		roundTrip time.Duration
	}{
		{"one of three", 3, 1, 0},
		{"one of five", 5, 1, 0},
		{"two of five", 5, 2, 0},
		{"distant gateways", 3, 1, 150 * time.Millisecond},
	} {
		t.Run(c.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, n *memoryNetwork) {
				all := n.site(t, c.size, newKey(t), Wired())
				n.change(func() { n.roundTrip = c.roundTrip })
				returning, stayed := all[:c.cut], all[c.cut:]
				time.Sleep(15 * time.Second) // all measure the round trip
				for outage := time.Second; outage < 8*time.Second; outage += 300 * time.Millisecond {
					deaths := watchDeaths(stayed)
					for _, g := range returning {
						n.setCut(g.Addr(), true)
					}
					time.Sleep(outage)
					for _, g := range returning {
						n.setCut(g.Addr(), false)
					}
					time.Sleep(10 * time.Second)
					if got := deaths(); len(got) > 0 {
						t.Errorf("after an outage of %s: %v", outage, got)
					}
					for _, g := range all {
						for _, o := range all {
							g.seesState(o.config.Name, Alive)
						}
					}
				}
			})
		})
	}
}

// watchDeaths returns a function that stops the watch, and lists which of the gateways have seen each other dead.
func watchDeaths(gateways []*gateway) func() []string {
	end, result := make(chan struct{}), make(chan []string)
	for _, g := range gateways {
		changed, unwatch := g.Watch()
		go func() {
			defer unwatch()
			var deaths []string
			for {
				select {
				case <-end:
					result <- deaths
					return
				case <-changed:
				}
				for _, o := range gateways {
					if g.member(o.config.Name).State == Dead {
						deaths = append(deaths, fmt.Sprintf("%s saw %s dead", g.config.Name, o.config.Name))
					}
				}
			}
		}()
	}
	return func() (all []string) {
		close(end)
		for range gateways {
			all = append(all, <-result...)
		}
		slices.Sort(all)
		return slices.Compact(all)
	}
}

// A report of a death is checked, but the check of a true one is short.
func TestReportedDeath(t *testing.T) {
	for _, c := range []struct {
		name  string
		fault func(n *memoryNetwork, b *gateway)
		after time.Duration
	}{
		{"its cable is out", func(n *memoryNetwork, b *gateway) { n.setCut(b.Addr(), true) }, Wired().ProbeTimeout},
		{"it was killed", func(_ *memoryNetwork, b *gateway) { b.kill() }, Wired().ProbeTimeout},
		{"it responds, but refutes nothing", func(*memoryNetwork, *gateway) {}, Wired().StreamTimeout},
		{"it responds over TCP only", func(n *memoryNetwork, b *gateway) {
			n.change(func() { n.noUDP = b.transport.advertise })
		}, Wired().StreamTimeout},
	} {
		t.Run(c.name, func(t *testing.T) {
			inBubble(t, func(t *testing.T, n *memoryNetwork) {
				all := n.site(t, 2, newKey(t), Wired())
				time.Sleep(time.Second)
				c.fault(n, all[1])
				reported := time.Now()
				all[0].roster.reportDeath("b") // behind memberlist's back, so b never hears of it
				if took := all[0].seesState("b", Dead).Since.Sub(reported); took != c.after {
					t.Errorf("b is dead after %s, want %s", took, c.after)
				}
			})
		})
	}
}
