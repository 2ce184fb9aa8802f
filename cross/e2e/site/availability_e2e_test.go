//go:build e2e

package site

import (
	"slices"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// A three-node site with default replication is shut down cleanly, and the gateway that stopped last does not
// boot. The other two acknowledge and drain. (19 s, mostly idle)
func TestLastGatewayToStopStaysOff(t *testing.T) {
	t.Parallel()
	s := startWithLongTimeouts(t, 3, Stream(0, 0))
	f := buildBacklog(t, s)
	shutDown(t, s, s.Gateways[0])
	awaitAcked(t, s, 50) // the first gateway lacks these
	must(t, f.Stop())
	must(t, s.Gateways[1].Terminate())
	must(t, s.Gateways[2].Terminate())
	survivors := s.Gateways[:2]
	startAll(t, s, survivors...)
	awaitAvailable(t, s, s.StartFleet(t.Context(), 2*partitions, slowInterval, devicesMove, survivors...), survivors)
}

// buildBacklog cuts the uplink, and starts devices that publish until the test stops them.
func buildBacklog(t *testing.T, s *Site) *Fleet {
	s.Uplink.Cut()
	f := s.StartFleet(t.Context(), 2*partitions, slowInterval, devicesMove, s.Gateways...)
	awaitAcked(t, s, 100)
	return f
}

// shutDown stops the gateways cleanly in the given order. As long as the rest have a majority, it waits until
// they have fenced each one.
func shutDown(t *testing.T, s *Site, order ...*Gateway) {
	t.Helper()
	for i, g := range order {
		must(t, g.Terminate())
		if left := len(s.Gateways) - i - 1; 2*left > len(s.Gateways) {
			awaitPartitions(t, s, func(p *api.Partition) bool { return len(p.ISR) == 1 || !slices.Contains(p.ISR, g.Gateway.Name) })
		}
	}
}

// awaitAvailable restores the uplink, and waits until the survivors acknowledge and have drained every
// acknowledged record. Every stream of the site must be writable, tables included. It stops f, and returns the
// time until all partitions were writable.
func awaitAvailable(t *testing.T, s *Site, f *Fleet, survivors []*Gateway) time.Duration {
	t.Helper()
	began := time.Now()
	s.Uplink.Restore(s.Upstream.Address())
	isSurvivor := func(name string) bool { return slices.Contains(survivors, s.byName(name)) }
	must(t, survivors[0].AwaitStatus(await.Context(t), func(d *api.Document) bool {
		for stream, p := range d.Partitions() {
			writable := len(p.ISR) >= p.MinInsync && isSurvivor(p.Leader) && allOf(p.ISR, isSurvivor)
			if !writable && !metadata.IsGatewayLocal(stream.Name) {
				return false
			}
		}
		return len(Partitions(d)) > 0
	}))
	awaitAcked(t, s, 1)
	writable := time.Since(began)
	awaitAcked(t, s, 100)
	must(t, f.Stop())
	awaitDrained(t, s)
	t.Logf("writable after %s, drained after %s", writable.Round(100*time.Millisecond), time.Since(began).Round(100*time.Millisecond))
	expectNoProblems(t, examineUpstream(t, s))
	return writable
}

func allOf(names []string, is func(string) bool) bool {
	return !slices.ContainsFunc(names, func(name string) bool { return !is(name) })
}
