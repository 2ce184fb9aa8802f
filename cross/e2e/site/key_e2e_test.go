//go:build e2e

package site

import "testing"

// The site's key is rotated under load, one gateway at a time. All replicas are in sync before the next
// gateway gets the file. (15 s)
func TestChangeKeyLosesNothing(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, Stream(3, 2))
	ctx := t.Context()
	f := s.StartFleet(ctx, 6, interval, devicesMove, s.Gateways...)
	for _, command := range []string{"add", "drop"} {
		must(t, run("", s.programs.Cistern, "site", "key", command, "--key-file", s.key()))
		for _, g := range s.Gateways {
			awaitAcked(t, s, 100)
			must(t, s.copyKey(g))
			must(t, g.Terminate())
			must(t, g.Start(ctx))
			must(t, s.AwaitInSync(ctx))
		}
	}
	t.Logf("waits of devices: %s", quantiles(f.Waits()))
	finishAndCheck(t, s, f)
}
