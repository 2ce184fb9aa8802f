package fullstack

import (
	"crypto/rand"
	"reflect"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"cistern/agent/api"
	"cistern/gossip"
	"cistern/segstore/ingest/ingesttest"
	"cistern/segstore/vfs/vfstest"
)

// Delays on the reference site. cross/bench/README.md and docs/reference/failures.md have those that were measured on real hosts.
const (
	handover      = 300 * time.Millisecond  // the site is told of the failure
	detection     = 1500 * time.Millisecond // gossip has to notice a gateway that has gone silent
	followerLag   = 3 * time.Second         // a replica that gossip sees as alive has to leave the ISR
	diskDetection = 5 * time.Second         // the same, after its disk has been noticed and its leaderships have moved
	linkProbes    = 12 * time.Second        // gossip works, and the site port does not
	restart       = 5 * time.Second         // of a whole site
	rejoin        = 5 * time.Second         // a gateway that is back serves its devices again
	hiccup        = 300 * time.Millisecond  // a pause that is no cause for a failover

	newDrainer  = time.Second      // it looks up its position, and may linger again
	uplinkRetry = 6 * time.Second  // the drain's longest backoff
	deniedRetry = 10 * time.Second // the same after Kafka has refused it
	drainerMove = 20 * time.Second // another gateway drains for a leader without an uplink
)

var drills = []drill{
	{name: "no failure", inject: doNothing, lasts: 15 * time.Second, isHarmless: true,
		gossips: []string{"Address", "Zone", "Version", "SiteID", "BootstrapExpect", "Incarnation", "Uplink", "DiskFree", "SegmentBytes", "StoreBytes", "Keys", "RareHeartbeats"}},
	{name: "no traffic", inject: (*site).checkIdleTraffic, isIdle: true, isHarmless: true, onlyReference: true,
		gossips: []string{"Idle"}},
	{name: "short pauses", inject: (*site).pauseBriefly, isHarmless: true, onlyReference: true,
		delaysAcks: hiccup, delaysDrain: hiccup},

	// Gateways.
	{name: "kill", inject: faultNamed("kill"),
		stops: victimsDevices, delaysAcks: handover, delaysDrain: newDrainer, warning: api.GatewayDown},
	{name: "clean stop", inject: faultNamed("clean stop"),
		stops: victimsDevices, delaysAcks: handover, delaysDrain: newDrainer, gossips: []string{"Leaving"}},
	{name: "power cut", inject: faultNamed("power cut"),
		stops: victimsDevices, delaysAcks: detection, delaysDrain: detection + newDrainer, warning: api.GatewayDown},
	{name: "power cut while idle", inject: faultNamed("power cut"), isIdle: true,
		stops: victimsDevices, delaysAcks: detection, delaysDrain: newDrainer},
	{name: "hang", inject: faultNamed(paused),
		stops: victimsDevices, delaysAcks: detection, delaysDrain: detection + newDrainer},
	{name: "blackout", inject: faultNamed("blackout"), lasts: time.Second,
		stops: allDevices, delaysAcks: restart, delaysDrain: restart},
	{name: "no majority", inject: (*site).cutPowerOfTwo, onlyReference: true,
		stops: allDevices, delaysAcks: restart, delaysDrain: restart, warning: api.SiteNoQuorum, gossips: []string{"NoMajority"}},

	// Links.
	{name: "pulled cable", inject: faultNamed(pulledCable),
		stops: victimsDevices, delaysAcks: detection, delaysDrain: detection + newDrainer, warning: api.GatewayDown},
	{name: "pulled cable for long", inject: faultNamed(pulledCable), lasts: 40 * time.Second, onlyReference: true,
		stops: victimsDevices, delaysAcks: detection, delaysDrain: detection + newDrainer},
	{name: "blocked site port", inject: (*site).blockSitePort, onlyReference: true,
		stops: victimsDevices, delaysAcks: linkProbes, delaysDrain: linkProbes, warning: api.LinkFaulty, gossips: []string{"Unreachable"}},
	{name: "small MTU", inject: (*site).dropLargePackets, onlyReference: true,
		stops: victimsDevices, delaysAcks: linkProbes, delaysDrain: linkProbes, warning: api.LinkFaulty, gossips: []string{"DropsLargePackets"}},

	// Disks.
	{name: "failed disk", inject: (*site).failWrites, onlyReference: true,
		stops: victimsDevices, delaysAcks: followerLag, delaysDrain: followerLag, gossips: []string{"DiskFailed"}},
	{name: "hung disk", inject: faultNamed(stalledDisk), lasts: reportedWithin, onlyReference: true,
		stops: victimsDevices, delaysAcks: diskDetection, delaysDrain: diskDetection, warning: api.DiskFailing,
		gossips: []string{"FlushStalls", "FlushSeconds", "RaftFailing"}},
	{name: "slow disk", inject: (*site).slowDown, lasts: 20 * time.Second, isPermanent: true, onlyReference: true,
		stops: victimsDevices, delaysAcks: diskDetection, delaysDrain: diskDetection, warning: api.DiskFailing},
	{name: "full disk", inject: (*site).fillDisk, hasSmallDisk: true, onlyReference: true,
		stops: allDrains, delaysAcks: followerLag, delaysDrain: uplinkRetry, gossips: []string{"DiskLow", "FullLanes"}},

	// The upstream.
	{name: "uplink of a gateway", inject: faultNamed("uplink of a gateway"), onlyReference: true,
		delaysDrain: drainerMove},
	{name: "uplink of the site", inject: faultNamed("uplink of the site"), lasts: 15 * time.Second,
		stops: allDrains, delaysDrain: uplinkRetry},
	{name: "revoked permission", inject: (*site).revokePermission, onlyReference: true,
		stops: allDrains, delaysDrain: deniedRetry, warning: api.DrainStopped, gossips: []string{"DrainStopped"}},
}

// Each field that a gateway gossips has a test that fails without it.
func TestDrillsCoverGossip(t *testing.T) {
	// No failure sets these: see TestGossipedState in agent/site.
	covered := []string{"HasDeadLetters", "SendingOrphans", "NeedsSiteConfig"}
	for _, d := range drills {
		covered = append(covered, d.gossips...)
	}
	for field := range reflect.TypeFor[gossip.Meta]().Fields() {
		if !slices.Contains(covered, field.Name) {
			t.Errorf("no drill expects %s to be gossiped", field.Name)
		}
	}
}

func faultNamed(name string) func(*site, *gateway, time.Duration) func() {
	return faults[slices.IndexFunc(faults, func(f fault) bool { return f.name == name })].inject
}

func doNothing(*site, *gateway, time.Duration) func() { return func() {} }

func setUntilEnd[T any](variable *T, value T) (end func()) {
	before := *variable
	*variable = value
	return func() { *variable = before }
}

// checkIdleTraffic checks that the gateways of an idle site exchange few packets: 16 a second, without those of TCP itself.
func (s *site) checkIdleTraffic(*gateway, time.Duration) func() {
	const seconds, maxPerSecond = 20, 22
	before := s.network.packets
	time.Sleep(seconds * time.Second)
	perSecond := (s.network.packets - before) / seconds
	if perSecond > maxPerSecond {
		s.t.Errorf("an idle site sends %d packets a second, want %d at most", perSecond, maxPerSecond)
	}
	return func() {}
}

// pauseBriefly stops a process again and again, but too briefly for a failover.
func (s *site) pauseBriefly(g *gateway, _ time.Duration) func() {
	for range 8 {
		s.pause(g, hiccup)()
		time.Sleep(time.Second + s.upTo(time.Second))
	}
	return func() {}
}

func (s *site) cutPowerOfTwo(g *gateway, _ time.Duration) func() {
	g.crash(true)
	s.otherThan(g).crash(true)
	return s.repair
}

func (s *site) otherThan(g *gateway) *gateway {
	return s.gateways[(slices.Index(s.gateways, g)+1)%len(s.gateways)]
}

func (s *site) blockSitePort(g *gateway, _ time.Duration) func() {
	return setUntilEnd(&g.blocksSitePort, true)
}

// dropLargePackets is harsher than a small MTU, since these sockets can't lower their segment size. It also ends the gateway's
// connections, whose segments are small, but would not be on a busier site.
func (s *site) dropLargePackets(g *gateway, _ time.Duration) func() {
	for _, c := range g.process.sockets() {
		if c.peer != nil && c.usesSitePort() {
			c.forget(syscall.ETIMEDOUT)
		}
	}
	return setUntilEnd(&g.dropsLargePackets, true)
}

func (s *site) failWrites(g *gateway, _ time.Duration) func() {
	return g.breakDisk(vfstest.Rule{Op: vfstest.OpWrite})
}

func (s *site) slowDown(g *gateway, _ time.Duration) func() {
	g.flushTime = 3 * time.Second
	return func() {}
}

// fillDisk fills the small disk of a gateway with a backlog.
func (s *site) fillDisk(g *gateway, _ time.Duration) func() {
	end := s.cutUplinks(s.gateways...)
	s.await("a full disk", func() bool {
		s.otherThan(g).serve(func(p *process) {
			id := s.anyPartition()
			r, _ := s.ledger.add("filler", id)
			r.Key = make([]byte, 16<<10)
			rand.Read(r.Key)
			_ = ingesttest.Append(p.ctx, p.ingest, id, *r) // the disk that fills up may reject it
		})
		return g.running().store.IsFull()
	})
	return end
}

func (s *site) revokePermission(*gateway, time.Duration) func() {
	return setUntilEnd(&s.upstream.refusal, kerr.TopicAuthorizationFailed)
}
