//go:build e2e && verify

package site

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/agent/api"
	"cistern/bridge/downlink"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// upgradeSite is a site whose gateways run the binary of previousCommit or the current one.
type upgradeSite struct {
	*Site
	oldBinary string
	exchanges int64 // calls of exchangeState and exchangeMessages so far
	revision  int64 // of the site config

	camera *publisher   // each of its messages becomes a dead letter
	denied []*publisher // one for each call of sendDenied, since only the messages of one gateway keep their order
}

// A site of the previous version is upgraded one gateway at a time while devices publish, with one rollback. In between,
// each version leads Raft and all partitions, and reads what the other has written. Both versions reject messages
// and set dead letters aside, which a retry sends after the upgrade. (2 min)
func TestRollingUpgrade(t *testing.T) {
	oldBinary, err := rig.BuildCommit(t.Context(), previousCommit) // before t.Parallel: the compiler would starve other sites
	must(t, err)
	t.Parallel()
	acl := newACL(t, "plant/+", "plant/+/value0", "plant/+/value1", topicsOf(camera))
	toml := acl.toml() + route("plant/+/value", deniedStream, "") + Stream(3, 2) + rigtest.DownlinkTOML
	s := &upgradeSite{Site: &Site{toml: toml}, oldBinary: oldBinary}
	s.beforeStart = func() { s.programs.Cistern = oldBinary }
	startSiteWith(t, 3, s.Site)
	subscriber := s.Subscribe(t.Context(), "historian", 1, s.Gateways...)
	f := s.StartFleet(t.Context(), 6, interval, devicesMove, s.Gateways...)
	a, b, c := s.Gateways[0], s.Gateways[1], s.Gateways[2]
	newBinary := programs.Cistern
	limitMessageBytes(t, s.Site, "10000")
	s.camera = s.newPublisher(t, camera, 20_000)
	s.sendDenied(t, a)
	s.sendPicture(t, a)

	s.restart(t, a, newBinary) // an old gateway now leads Raft
	s.runMixed(t, f, a, c)
	s.restart(t, a, oldBinary)
	s.restart(t, a, newBinary)

	s.restart(t, b, newBinary)
	s.restart(t, c, oldBinary) // a new gateway now leads Raft
	s.runMixed(t, f, b, c)

	s.restart(t, c, newBinary)
	f.awaitEachAcked(t)
	s.retryKept(t, acl)
	checkReceived(t, s.Site, f, subscriber)
	awaitVerified(t, s.Site)
	finishAndCheck(t, s.Site)
}

// restart restarts a gateway with the given binary, once another gateway leads Raft. It waits until all gateways see
// that it runs that version.
func (s *upgradeSite) restart(t *testing.T, g *Gateway, binary string) {
	t.Helper()
	name := g.Gateway.Name
	must(t, g.Terminate())
	awaitView(t, s.Site, func(v *rig.View) bool { return v.Quorum != "" && v.Quorum != name })
	g.Binary = binary
	must(t, g.Start(t.Context()))
	must(t, s.AwaitInSync(t.Context()))
	wantsOld := binary == s.oldBinary
	for _, observer := range s.Gateways {
		awaitState(t, observer, fmt.Sprintf("%s with the version of %s", name, binary), func(d *api.Document) bool {
			version := d.Site.Member(name).Version
			isOld := strings.Contains(version, previousCommit[:12])
			return version != "" && isOld == wantsOld
		})
	}
}

// runMixed lets two gateways of different versions lead in turn.
func (s *upgradeSite) runMixed(t *testing.T, f *Fleet, newer, older *Gateway) {
	for _, leader := range []*Gateway{newer, older} {
		for _, g := range s.Others(leader) {
			evacuate(t, s.Site, g)
		}
		s.awaitDrainsAll(t, leader)
		f.awaitEachAcked(t)
		s.exchangeState(t, newer, older)
		s.exchangeState(t, older, newer)
		s.exchangeMessages(t, newer, older)
		s.exchangeMessages(t, older, newer)
		s.sendDenied(t, newer)
		s.sendDenied(t, older)
		s.sendPicture(t, leader)
		for _, g := range s.Others(leader) {
			evacuate(t, s.Site, g, "--undo")
		}
	}
	s.exchangeConfig(t, newer, older) // last, because a rollout restarts the gateways
	s.exchangeConfig(t, older, newer)
}

// awaitDrainsAll waits until a gateway leads all partitions, including those of tables, and has drained new records.
func (s *upgradeSite) awaitDrainsAll(t *testing.T, g *Gateway) {
	t.Helper()
	name := g.Gateway.Name
	before := awaitView(t, s.Site, func(v *rig.View) bool {
		for id, p := range v.Partitions {
			isDrainedElsewhere := (id.Stream == stream || id.Stream == rejectedStream) && p.Drainer != name
			if p.Leader != name || isDrainedElsewhere {
				return false
			}
		}
		return true
	})
	awaitState(t, g, "newly drained records", func(d *api.Document) bool {
		return slices.ContainsFunc(Partitions(d), func(p api.Partition) bool {
			return p.Cursor > before.Partitions[metadata.PartitionID{Stream: stream, Partition: p.Partition}].EndOffset
		})
	})
}

// exchangeState stores a session, a retained message and a user at one gateway, and expects them and a command at another.
func (s *upgradeSite) exchangeState(t *testing.T, from, to *Gateway) {
	s.exchanges++
	name := fmt.Sprint("exchange-", s.exchanges)
	topic := "plant/" + name

	s.subscribeAndLeave(t, from, topic)
	sensor := s.connect(t, from, "sensor")
	s.publishReading(t, sensor, topic)
	sensor.Disconnect(0)
	s.expectRetained(t, to, topic, map[string]string{topic: reading(1)})
	s.expectQueued(t, to, topic, 1)

	must(t, run(fixturePassword, from.Binary, "user", "add", name, "--config", from.ConfigFile()))
	s.login(t, to, name, fixturePassword)

	press := rigtest.ConnectPress(t, to.Address, s.DeviceHost.dial)
	commander := rigtest.NewCommander(t, s.Upstream.Address())
	commander.Send(rigtest.Command(name))
	press.Expect(name)
	commander.Expect(name, downlink.Delivered)
	press.Disconnect()
}

// exchangeMessages publishes at one gateway, and expects each message once and in order there and at another. Only one of the
// versions delivers live across gateways.
func (s *upgradeSite) exchangeMessages(t *testing.T, from, to *Gateway) {
	const messages = 21 // the last one has QoS 2, so it comes from the log, after any duplicate
	s.exchanges++
	topic := fmt.Sprint("plant/exchange-", s.exchanges)
	received := map[*Gateway]chan string{}
	for _, g := range []*Gateway{from, to} {
		payloads := make(chan string, 2*messages)
		received[g] = payloads
		lamp := s.connect(t, g, "lamp-"+g.Gateway.Name)
		defer lamp.Disconnect(0)
		awaitToken(t, lamp.Subscribe(topic, 1, func(_ mqtt.Client, m mqtt.Message) { payloads <- string(m.Payload()) }))
	}
	button := s.connect(t, from, "button")
	defer button.Disconnect(0)
	for n := range messages {
		seq := s.Ledger.Next(topic)
		s.Ledger.Published(topic, seq, []byte(reading(seq)))
		awaitToken(t, button.Publish(topic, byte(n%3), false, reading(seq)))
	}
	for g, payloads := range received {
		for n := range int64(messages) {
			if got := await.Value(t, payloads, "message %d at %s", n, g.Gateway.Name); got != reading(1+n) {
				t.Fatalf("the subscriber at %s received %s, want %s", g.Gateway.Name, got, reading(1+n))
			}
		}
	}
}

// exchangeConfig changes the site config at one gateway, and expects the change at another.
func (s *upgradeSite) exchangeConfig(t *testing.T, from, to *Gateway) {
	s.revision++
	option := fmt.Sprintf("status.report=%dms", 1000+s.revision) // a new value that is short enough for awaitVerified
	mustRun(t, from, "config", "set", option, "--force")
	awaitSiteConfig(t, to, s.revision)
	must(t, s.AwaitInSync(t.Context()))
}

// deniedStream is for the messages of sendDenied.
const deniedStream = "late"

// sendDenied publishes messages that the ACL denies.
func (s *upgradeSite) sendDenied(t *testing.T, g *Gateway) {
	p := s.newPublisher(t, fmt.Sprint("denied-", len(s.denied)), 0)
	p.publish(g, 5)
	s.denied = append(s.denied, p)
}

// sendPicture publishes a record that is too large for the upstream, and waits until its drainer has set it aside.
func (s *upgradeSite) sendPicture(t *testing.T, g *Gateway) {
	s.camera.publish(g, 1)
	awaitView(t, s.Site, func(v *rig.View) bool {
		return v.Partitions[metadata.PartitionID{Stream: rejectedStream}].Cursor == s.camera.acked()
	})
}

// retryKept expects that the upgraded site has all rejected messages and dead letters, and that a retry sends each once.
func (s *upgradeSite) retryKept(t *testing.T, acl *aclFile) {
	want := waiting{letters: s.camera.acked()}
	for _, p := range s.denied {
		want.messages += p.acked()
	}
	awaitWaiting(t, s.Site, want)
	acl.allow(t, s.Site, "#")
	limitMessageBytes(t, s.Site, "100000")
	retryAll(t, s.Gateways[0])
	awaitWaiting(t, s.Site, waiting{})
	awaitUpstreamCount(t, s.Site, deniedStream, want.messages)
	for _, p := range s.denied {
		p.expectUpstream(deniedStream)
	}
	// The gateways have added their dead letters in the order in which they were upgraded.
	if r := s.camera.compare(upstreamRecords(t, s.Site, rejectedStream)); r.Lost > 0 || r.Arrived != want.letters {
		t.Errorf("the dead letters in Kafka: got %+v, want each once", r)
	}
}
