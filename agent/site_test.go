package agent

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"testing"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
	"cistern/gossip/quorum"
	"cistern/gossip/transport/sitekey"
)

// newSiteKey returns the path of a new key file.
func newSiteKey(t testing.TB) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "site.key")
	key, err := sitekey.Generate()
	if err := errors.Join(err, key.Save(file)); err != nil {
		t.Fatal(err)
	}
	return file
}

// twoNodeConfigs returns the configs of two gateways that form a site. Their addresses stay the same across
// restarts, because raft has a race when one changes. Timeouts are long so that a busy host does not trigger
// an election.
func twoNodeConfigs(t testing.TB) (configs [2]config.Config) {
	t.Helper()
	keyFile := newSiteKey(t)
	ports := []int{porttest.Number(t), porttest.Number(t)}
	for i := range configs {
		configs[i] = newAgent(t, fmt.Sprintf(`
[gateway]
name = 'g%d'
[site]
key_file = %q
gossip = '127.0.0.1:%d'
listen = %q
join = ['127.0.0.1:%d']
bootstrap_expect = 2
[internal]
max_replica_lag = '1m'
raft_heartbeat = '30s'
probe_interval = '1m'
probe_timeout = '1m'
rebalance_after = '1ms'
[[stream]]
name = 'mqtt'
partitions = 4
`, i, keyFile, ports[i], porttest.Reserve(t), ports[1-i])).config
	}
	return configs
}

// runTwo runs a two-node site until the end of the test. change is called with each gateway's config.
func runTwo(t *testing.T, change func(i int, c *config.Config)) (gateways [2]*Agent) {
	t.Helper()
	for i, c := range twoNodeConfigs(t) {
		change(i, &c)
		gateways[i] = New(c, "test", testLog(t))
		run(t, gateways[i])
	}
	electFirst(t, gateways[0])
	t.Cleanup(func() { gateways[0].removeG1(t) })
	return gateways
}

// electFirst immediately makes g0 the raft leader of a new site, instead of waiting for the heartbeat
// timeout.
func electFirst(t testing.TB, g0 *Agent) *Agent {
	t.Helper()
	await.True(t, func() bool { return len(g0.warnings.Active()) > 0 }, "g0 to be open")
	s := g0.site
	await.True(t, func() bool {
		s.Quorum.(*quorum.Quorum).Suspect("unknown")
		_, leads := s.Quorum.Leader()
		return leads
	}, "g0 to lead")
	return g0
}

// removeG1 removes g1 from its site. Otherwise it could wait for its primary when it stops.
func (a *Agent) removeG1(t testing.TB) { a.evacuateAndRemove(t, "g1") }

// evacuateAndRemove removes a gateway from a two-node site.
func (a *Agent) evacuateAndRemove(t testing.TB, name string) {
	t.Helper()
	s, ctx := a.site, context.WithoutCancel(t.Context()) // it may run after the test
	await.True(t, func() bool {                          // a request that returned an error may still have been applied
		err := errors.Join(s.Replicated.Evacuate(ctx, api.MemberRequest{Name: name, On: true}), s.Replicated.RemoveMember(ctx, api.MemberRequest{Name: name}))
		_, isMember := s.Quorum.Image().Member(name)
		return err == nil || !isMember
	}, "%s to lead nothing", name)
	await.True(t, func() bool { return len(s.Quorum.(*quorum.Quorum).Servers()) == 1 }, "%s to be removed", name)
}

// restartedGateway is g1 in a two-node site, which the test stops and starts. g0 is the raft leader.
type restartedGateway struct {
	*Agent
	t      testing.TB
	g0     *Agent
	cancel context.CancelCauseFunc // starts a shutdown
	stop   func()                  // stops g1 and waits for it to exit
}

func startSite(t testing.TB, change ...func(*config.Config)) *restartedGateway {
	t.Helper()
	configs := twoNodeConfigs(t)
	for i := range configs {
		for _, f := range change {
			f(&configs[i])
		}
	}
	g0 := New(configs[0], "test", testLog(t))
	run(t, g0)
	g := &restartedGateway{t: t}
	g.runWith(configs[1])
	g.g0 = electFirst(t, g0)
	g.awaitRegistration(0, 2)
	return g
}

func (g *restartedGateway) runWith(c config.Config) {
	g.Agent = New(c, "test", testLog(g.t))
	ctx, cancel := context.WithCancelCause(context.Background())
	ended := make(chan error, 1)
	go func() { ended <- g.run(ctx) }()
	g.cancel = cancel
	g.stop = sync.OnceFunc(func() {
		cancel(nil)
		if err := <-ended; err != nil {
			g.t.Errorf("Run: %v", err)
		}
	})
	g.t.Cleanup(g.stop)
}

// start starts g1 again, and waits until it leads the given number of partitions.
func (g *restartedGateway) start(leads int) {
	g.t.Helper()
	before, _, _ := g.metadata()
	g.runWith(g.config)
	g.awaitRegistration(before.Incarnation, leads)
}

// awaitRegistration waits until g1 is registered with an incarnation after before, has all replicas in sync,
// and leads the given number of partitions.
func (g *restartedGateway) awaitRegistration(before uint64, leads int) {
	g.t.Helper()
	await.True(g.t, func() bool {
		m, led, inSync := g.metadata()
		return m.Incarnation > before && led == leads && inSync == 4
	}, "g1 to lead %d partitions with an incarnation after %d", leads, before)
	g.awaitMQTT(g.t)
}

// metadata returns g1's entry in the site's metadata, and how many partitions it leads and is in sync for.
func (g *restartedGateway) metadata() (m metadata.Member, leads, inSync int) {
	image := g.g0.site.Quorum.Image()
	m, ok := image.Member("g1")
	if stream := image.Streams["mqtt"]; ok && stream != nil {
		for i := range stream.Partitions {
			p := &stream.Partitions[i]
			if p.Leader == m.ID {
				leads++
			}
			if p.InISR(m.ID) {
				inSync++
			}
		}
	}
	return m, leads, inSync
}
