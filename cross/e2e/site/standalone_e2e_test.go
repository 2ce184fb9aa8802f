//go:build e2e

package site

import (
	"syscall"
	"testing"
	"time"
)

// The build tag "verify" raises the number of rounds and the load.
var standaloneRounds, standaloneInterval = 24, 5 * time.Millisecond

// A standalone gateway is killed at random moments, and stopped with SIGTERM and SIGINT. Its uplink is cut
// repeatedly before the backlog is drained. After a clean stop the exit status is 0 and the store has no
// errors. (10 s)
func TestStandaloneGatewayLosesNothing(t *testing.T) {
	t.Parallel()
	s := startSiteWith(t, 1, &Site{standalone: true})
	g, r := s.Gateways[0], newRand(0)
	f := s.StartFleet(t.Context(), 4, standaloneInterval, devicesStay, g)
	stop := func(signal syscall.Signal) {
		t.Helper()
		must(t, g.Process().Stop(signal))
		g.stopped = true
		if out, err := g.Run("check", "--json"); err != nil {
			t.Errorf("cistern check: %v\n%s", err, out)
		}
	}
	for i := range standaloneRounds {
		s.Uplink.Cut()
		awaitAcked(t, s, 50)
		if i%10 == 4 {
			g.Kill()
			must(t, g.Start(t.Context()))
		}
		s.Uplink.Restore(s.Upstream.Address())
		awaitAcked(t, s, 1+r.Int64N(100))
		time.Sleep(time.Duration(r.Int64N(int64(10 * time.Millisecond)))) // stop at a random moment
		switch i % 6 {
		case 0:
			continue
		case 1:
			stop(syscall.SIGINT)
		case 5:
			stop(syscall.SIGTERM)
		default:
			g.Kill()
		}
		must(t, g.Start(t.Context()))
	}
	checkUpstream(t, s, f)
}
