//go:build e2e && verify

package site

import (
	"os"
	"slices"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/gossip/base/await"
)

// A fourth gateway joins a three-node site under load. It gets its share of the replicas, and all of them
// catch up. (45 s)
func TestFourthGatewayGetsReplicas(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, Stream(3, 2))
	ctx := t.Context()
	f := s.StartFleet(ctx, 9, 5*interval, devicesStay, s.Gateways...)
	awaitAcked(t, s, 300)
	fourth, err := s.Add(3, "")
	must(t, err)
	joined := time.Now()
	must(t, fourth.Start(ctx))
	atFourth := s.StartFleet(ctx, 3, 5*interval, devicesStay, fourth)
	awaitAcked(t, s, 100)
	replicas := func(d *api.Document) (n int) {
		for _, p := range Partitions(d) {
			if slices.Contains(p.ISR, fourth.Gateway.Name) {
				n++
			}
		}
		return n
	}
	share := normalOrLong(2, partitions*3/4)
	maxReplicas := 0
	poll(t, func() bool {
		d, err := s.AnyStatus(ctx)
		must(t, err)
		if n := replicas(d); n > maxReplicas {
			maxReplicas = n
			t.Logf("the fourth gateway has replicas of %d of %d partitions after %s", n, partitions, rounded(time.Since(joined)))
		}
		return maxReplicas >= share
	}, "%d replicas at the fourth gateway", share)
	finishAndCheck(t, s, f, atFourth)
}

// A gateway comes back with its old name and an empty disk. It replicates all records again. (10 s)
func TestEmptyDiskIsRefilled(t *testing.T) {
	t.Parallel()
	s := startSite(t, 3, Stream(3, 2))
	ctx := t.Context()
	f := s.StartFleet(ctx, 9, interval, devicesMove, s.Gateways...)
	awaitAcked(t, s, 2000)
	g := s.Gateways[0]
	g.Kill()
	must(t, os.RemoveAll(g.Data))
	awaitAcked(t, s, 200)
	began := time.Now()
	must(t, g.Start(ctx))
	must(t, s.AwaitInSync(t.Context()))
	t.Logf("in sync after %s", rounded(time.Since(began)))
	finishAndCheck(t, s, f)
}

// If a gateway is down for longer than replace_after, other gateways get its replicas. It
// may come back after that. (90 s)
func TestReplicasMoveAfterReplaceAfter(t *testing.T) {
	t.Parallel()
	const after = time.Minute // the lowest value allowed
	s := startSite(t, 4, Stream(3, 2))
	ctx := t.Context()
	d, err := s.AnyStatus(ctx)
	must(t, err)
	down := s.byName(Partitions(d)[0].Replicas[0])
	f := s.StartFleet(ctx, 3, 10*interval, devicesMove, s.Others(down)...)
	awaitAcked(t, s, 50)
	down.Kill()
	killed := time.Now()
	awaitPartitions(t, s, func(p *api.Partition) bool {
		return !slices.Contains(p.Replicas, down.Gateway.Name) && len(p.ISR) == 3
	})
	if took := time.Since(killed); took < after {
		t.Errorf("replicas moved after %s, want %s or more", rounded(took), after)
	}
	finishAndCheck(t, s, f)
}

// The first gateway has no addresses in site.join. After a fast restart the others have to
// contact it. (8 s)
func TestGatewayWithoutJoinAddressesRestarts(t *testing.T) {
	t.Parallel()
	s := startSiteWith(t, 3, &Site{toml: Stream(3, 2), joinEarlier: true})
	first := s.Gateways[0]
	for range normalOrLong(3, 30) {
		began := time.Now()
		first.Kill()
		must(t, first.Start(t.Context()))
		must(t, first.AwaitStatus(await.Context(t), func(d *api.Document) bool {
			return d.Site != nil && d.Site.Self() != nil && !d.Site.Self().Fenced && d.Site.Self().Incarnation > 0 && len(d.Site.Members) == 3 && d.Site.Quorum.Leader != ""
		}))
		must(t, s.AwaitInSync(t.Context()))
		t.Logf("in sync after %s", rounded(time.Since(began)))
	}
}
