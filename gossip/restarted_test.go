package gossip

import (
	"testing"
	"time"

	"cistern/gossip/base/await"
)

// A gateway with no configured addresses restarts before any probe fails. The others must join it, or it
// stays isolated until the next push/pull.
func TestUnnoticedRestart(t *testing.T) {
	inBubble(t, func(t *testing.T, n *memoryNetwork) {
		k, p := newKey(t), Wired()
		p.PushPullInterval = time.Hour
		all := n.site(t, 3, k, p)
		a := all[0]
		for _, g := range all[1:] {
			await.True(t, func() bool { return g.knowsProcess("a") }, "%s to receive the process token of a", g.config.Name)
		}
		a.kill()
		again := n.start(t, Config{Name: "a", Bind: a.Addr(), Key: k, Profile: p})
		again.seesState("b", Alive)
		again.seesState("c", Alive)
	})
}

// knowsProcess reports whether g has a member's process token.
func (g *gateway) knowsProcess(name string) bool {
	g.restarts.mu.Lock()
	defer g.restarts.mu.Unlock()
	_, ok := g.restarts.seen[name]
	return ok
}

func TestProcessTokens(t *testing.T) {
	p := newRestartDetector()
	one, other := newRestartDetector().own[:], newRestartDetector().own[:]
	for _, c := range []struct {
		name      string
		addr      string
		token     []byte
		restarted bool
	}{
		{"the first response", "10.0.0.1:7610", one, false},
		{"the same process", "10.0.0.1:7610", one, false},
		{"another process", "10.0.0.1:7610", other, true},
		{"the same again", "10.0.0.1:7610", other, false},
		{"no token", "10.0.0.1:7610", nil, false},
		{"invalid token", "10.0.0.1:7610", []byte("abc"), false},
		{"no address", "nowhere", one, false},
		{"the first one again", "10.0.0.2:7610", one, true},
	} {
		p.setToken("a", c.addr, c.token)
		select {
		case at := <-p.restarted:
			if !c.restarted || at.String() != c.addr {
				t.Errorf("%s: got a restart at %s, want one: %v, at %s", c.name, at, c.restarted, c.addr)
			}
		default:
			if c.restarted {
				t.Errorf("%s: got no restart, want one", c.name)
			}
		}
	}
}
