//go:build e2e && verify

package quorum

import (
	"context"
	"sync"
	"syscall"
	"testing"
	"time"

	"cistern/gossip/transport"
	"cistern/gossip/transport/sitekey"
)

// TestTimedIdle measures the CPU time of three idle gateways that are connected by site ports with TLS.
func TestTimedIdle(t *testing.T) {
	key, err := sitekey.Generate()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer cancel()
	s := newSite(t, 3)
	for _, name := range names(3) {
		p, err := transport.Listen("127.0.0.1:0", key, name)
		if err != nil {
			t.Fatal(err)
		}
		running.Go(func() { p.Run(ctx) })
		(&node{site: s, name: name, addr: p.Addr().String(), dir: t.TempDir()}).run(Config{Port: p})
	}
	s.formed(names(3)...)
	time.Sleep(5 * time.Second) // until the site is idle

	const idle = 30 * time.Second
	before := cpuTime(t)
	time.Sleep(idle)
	percent := 100 * (cpuTime(t) - before).Seconds() / idle.Seconds() / 3
	const goal = 1.0
	t.Logf("figure: CPU of an idle gateway's quorum: %.2f %% of a core, goal %.2f %%", percent, goal)
	if percent > goal {
		t.Errorf("%.2f %% of a core, want at most %.2f %%", percent, goal)
	}
}

func cpuTime(t *testing.T) time.Duration {
	var u syscall.Rusage
	if err := syscall.Getrusage(syscall.RUSAGE_SELF, &u); err != nil {
		t.Fatal(err)
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
