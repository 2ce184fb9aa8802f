//go:build e2e && verify

package site

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/segstore"
)

// availableWithin is the bound in docs/guarantees.md: from the last start or failure until every partition is writable.
const availableWithin = 30 * time.Second

// checkAvailableInTime fails the test if it took longer than availableWithin until messages were acknowledged.
func checkAvailableInTime(t *testing.T, took time.Duration) {
	t.Helper()
	if took > availableWithin {
		t.Errorf("available after %s, want %s or less", rounded(took), availableWithin)
	}
}

// After each scenario, a minority of the gateways stays down. The others acknowledge and drain without an
// operator's help. When the missing gateways return, all replicas converge. (5 min)
func TestMinorityStaysDead(t *testing.T) {
	t.Parallel()
	cleanly := func(t *testing.T, s *Site) { shutDown(t, s, s.Gateways...) }
	atOnce := func(_ *testing.T, s *Site) { killAll(s.Gateways...) }
	running := func(*testing.T, *Site) {}
	oneByOne := func(t *testing.T, s *Site) {
		shutDown(t, s, s.Gateways[0])
		awaitAcked(t, s, 100)
		s.Gateways[1].Kill()
		s.Gateways[2].Kill()
	}
	rolling := func(t *testing.T, s *Site) { // without waiting for the ISR
		for _, g := range s.Gateways {
			must(t, g.Terminate())
			must(t, g.Start(t.Context()))
		}
	}
	for _, c := range []struct {
		history            string
		stop               func(*testing.T, *Site)
		gateways, replicas int
		dead               []int // indexes, in shutdown order
	}{
		{"shutdown", cleanly, 1, 0, nil},
		{"shutdown", cleanly, 2, 0, nil},
		{"running", running, 3, 0, []int{0}},
		{"shutdown", cleanly, 3, 0, []int{0}},
		{"shutdown", cleanly, 3, 0, []int{1}},
		{"shutdown", cleanly, 3, 0, []int{2}},
		{"kill -9 of all", atOnce, 3, 0, []int{0}},
		{"one stopped, two killed", oneByOne, 3, 0, []int{2}},
		{"rolling restart", rolling, 3, 0, []int{1}},
		{"running", running, 5, 0, []int{0, 1}},
		{"running", running, 5, 3, []int{2, 4}},
		{"kill -9 of all", atOnce, 5, 0, []int{3, 4}},
		{"shutdown", cleanly, 5, 3, []int{0, 4}},
		{"shutdown", cleanly, 5, 0, []int{3, 4}},
	} {
		t.Run(fmt.Sprintf("%d gateways, replicas %d, %s, dead %v", c.gateways, c.replicas, c.history, c.dead), func(t *testing.T) {
			t.Parallel()
			s := startSite(t, c.gateways, Stream(c.replicas, 0))
			f := buildBacklog(t, s)
			c.stop(t, s)
			var dead, stopped []*Gateway
			for _, i := range c.dead {
				dead = append(dead, s.Gateways[i])
			}
			killAll(dead...)
			for _, g := range s.Others(dead...) {
				if !g.Running() {
					stopped = append(stopped, g)
				}
			}
			startAll(t, s, stopped...)
			checkAvailableInTime(t, awaitAvailable(t, s, f, s.Others(dead...)))
			finishAndCheck(t, s)
		})
	}
}

// Packed files are missing when a site starts: either on the gateway that stopped last, or on each gateway
// for a different partition. The replicas repair each other, and no election needs an operator. The test
// is not parallel, because its devices publish as fast as they can. (60 s)
func TestMissingPackedFilesStopNoPartition(t *testing.T) {
	for name, c := range map[string]struct {
		gateways int
		killed   bool
	}{"two, last to stop": {2, false}, "three, last to stop": {3, false}, "three, all killed": {3, true}} {
		t.Run(name, func(t *testing.T) {
			s := startSiteWith(t, c.gateways, &Site{toml: strings.Replace(Stream(0, 0), "512MiB", "16MiB", 1), internalTOML: "segment_bytes = '2MiB'"})
			s.Uplink.Cut()
			f := s.StartFleet(t.Context(), 2*partitions, 0, devicesMove, s.Gateways...)
			for _, g := range s.Gateways {
				awaitState(t, g, "repacked segments", func(d *api.Document) bool { return d.Storage.RepackedSegments >= 4 })
			}
			must(t, f.Stop())
			awaitReplicated(t, s)
			damaged := s.Gateways
			if c.killed {
				killAll(s.Gateways...)
			} else {
				shutDown(t, s, s.Gateways...)
				damaged = s.Gateways[c.gateways-1:]
			}
			for i, g := range damaged {
				removePackedFiles(t, g, int32(i))
			}
			startAll(t, s, s.Gateways...)
			awaitAvailable(t, s, s.StartFleet(t.Context(), 2*partitions, slowInterval, devicesMove, s.Gateways...), s.Gateways)
			for _, g := range damaged {
				awaitState(t, g, "repaired records", func(d *api.Document) bool { return d.Site.Repaired > 0 && len(d.Site.Repairing) == 0 })
			}
			finishAndCheck(t, s)
		})
	}
}

// removePackedFiles removes the packed files of a partition from a stopped gateway.
func removePackedFiles(t *testing.T, g *Gateway, partition int32) {
	t.Helper()
	store, err := segstore.Inspect(g.Data)
	must(t, err)
	for _, p := range store.Packs() {
		if p.Partition == partitionName(partition) {
			must(t, os.Remove(filepath.Join(g.Data, "segments", p.File)))
		}
	}
}

// With min_insync 1, no replica is eligible. The unclean election picks the one that stopped later, and says
// why. (20 s)
func TestUncleanElectionTakesMostCompleteReplica(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, Stream(3, 1))
	behind, ahead, lost := s.Gateways[0], s.Gateways[1], s.Gateways[2]
	s.Uplink.Cut()
	shutDown(t, s, behind)
	f := s.StartFleet(t.Context(), 6*partitions, interval, devicesStay, lost)
	awaitAcked(t, s, 500)
	must(t, f.Stop())
	must(t, ahead.Terminate())
	lost.Kill()
	startAll(t, s, behind, ahead)
	awaitState(t, behind, "no leaders", func(d *api.Document) bool {
		return hasWarning(d, api.PartitionLeaderless) && len(d.Site.Names(func(m *api.Member) bool { return m.Fenced })) == 1
	})
	out, err := behind.Run("partitions", "elect", "--unclean", "--yes")
	must(t, err)
	t.Logf("%s", out)
	if !strings.Contains(out, ahead.Gateway.Name+" has the most complete log") {
		t.Errorf("the output does not say that %s has the most complete log", ahead.Gateway.Name)
	}
	awaitAvailable(t, s, s.StartFleet(t.Context(), partitions, interval, devicesStay, behind), s.Others(lost))
}
