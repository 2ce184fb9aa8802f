//go:build e2e && verify

package site

import (
	"context"
	"io"
	"testing"
	"time"

	"cistern/gossip/base/await"
)

// newNetwork returns a network for one test.
func newNetwork(t *testing.T) *Network {
	t.Helper()
	if err := checkRequirements(); err != nil {
		t.Skip(err)
	}
	n, err := NewNetwork()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Close)
	return n
}

func TestCutsDropOnlyTheirFrames(t *testing.T) {
	t.Parallel()
	n := newNetwork(t)
	var hosts []*Host
	for _, name := range []string{"a", "b", "c"} {
		h, err := n.AddHost(name)
		if err != nil {
			t.Fatal(err)
		}
		l, err := h.listen(h.IP + ":7")
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		go func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				go func() { _, _ = io.Copy(c, c); c.Close() }()
			}
		}()
		hosts = append(hosts, h)
	}
	a, b, c := hosts[0], hosts[1], hosts[2]
	reaches := func(from, to *Host) bool {
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		conn, err := from.dial(ctx, to.IP+":7")
		if err == nil {
			conn.Close()
		}
		return err == nil
	}
	check := func(state string, want map[[2]*Host]bool) {
		t.Helper()
		for pair, ok := range want {
			if ok { // may take a second: an ARP request that was dropped is repeated
				await.True(t, func() bool { return reaches(pair[0], pair[1]) }, "%s: %s to reach %s", state, pair[0].name, pair[1].name)
			} else if reaches(pair[0], pair[1]) {
				t.Errorf("%s: %s reaches %s, want no connection", state, pair[0].name, pair[1].name)
			}
		}
	}
	check("no fault", map[[2]*Host]bool{{a, b}: true, {b, c}: true, {c, a}: true})
	must(t, n.CutOneWay(a, b))
	check("cut one way", map[[2]*Host]bool{{a, b}: false, {b, a}: false, {a, c}: true, {b, c}: true}) // TCP needs both directions
	if dropped, err := n.Dropped(); err != nil || dropped == 0 {
		t.Errorf("Dropped() = %d, %v, want more than 0", dropped, err)
	}
	must(t, n.EndCuts())
	must(t, n.Cut(b, c))
	check("cut", map[[2]*Host]bool{{a, b}: true, {b, c}: false, {c, b}: false})
	must(t, n.EndCuts())
	must(t, a.Unplug())
	check("unplugged", map[[2]*Host]bool{{a, b}: false, {c, b}: true})
	must(t, a.Plug())
	check("all faults ended", map[[2]*Host]bool{{a, b}: true, {b, c}: true, {c, a}: true})
	if sent, err := a.Sent(); err != nil || sent == 0 {
		t.Errorf("Sent() = %d, %v, want more than 0", sent, err)
	}
}
