//go:build e2e && verify

package site

import (
	"fmt"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/cross/internal/guarantees"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
)

// bridgeName is the name and the client ID of a bridgedSite's bridge.
const bridgeName = "cloud"

// bridgedSite is a three-node site with a bridge to a Mosquitto, which it reaches at the uplink's host.
type bridgedSite struct {
	*Site
	broker *rigtest.Mosquitto
	kafka  rigtest.Destination
}

// startBridgedSite starts a site with the options in s and a bridge with one rule, and waits until that is connected.
func startBridgedSite(t *testing.T, s *Site, filter, direction string) *bridgedSite {
	t.Helper()
	broker := rigtest.StartMosquitto(t, bridgeName)
	remote := net.JoinHostPort(address(uplinkNumber), mqttPort)
	s.separateUplink = true
	s.toml += fmt.Sprintf("\n[[bridge]]\nname = %q\nclient_id = %[1]q\nurl = 'mqtt://%s'\ntopics = [{ filter = %q, direction = %q }]\n",
		bridgeName, remote, filter, direction)
	s.beforeStart = func() {
		l, err := s.UplinkHost.listen(remote)
		must(t, err)
		link := rig.NewUplinkOn(l)
		t.Cleanup(link.Close)
		link.Restore(broker.Address)
	}
	startSiteWith(t, 3, s)
	b := &bridgedSite{s, broker, rigtest.Kafka(t, s.Upstream.Address())}
	b.awaitRunner(t)
	return b
}

// awaitRunner waits until a gateway other than these has connected the bridge, and returns it.
func (s *bridgedSite) awaitRunner(t *testing.T, except ...*Gateway) *Gateway {
	t.Helper()
	var candidates []*rig.Gateway
	for _, g := range s.Others(except...) {
		candidates = append(candidates, g.Gateway)
	}
	return s.byName(rigtest.AwaitBridge(t, bridgeName, candidates...).Name)
}

// rejectOnly has the broker's port respond to these gateways with a TCP reset, and to the others as usual.
func (s *bridgedSite) rejectOnly(t *testing.T, gateways ...*Gateway) {
	t.Helper()
	rules := []string{"flush ruleset", "add table ip broker", "add chain ip broker input { type filter hook input priority 0; }"}
	for _, g := range gateways {
		rules = append(rules, fmt.Sprintf("add rule ip broker input ip saddr %s tcp dport %s reject with tcp reset", g.IP, mqttPort))
	}
	must(t, run(strings.Join(rules, "\n"), "ip", "netns", "exec", s.UplinkHost.name, "nft", "-f", "-"))
}

// When the gateway that reads from a broker is killed, another one continues with the same client ID. No message is
// lost, and they stay in order. A message may be there twice: QoS 1 allows that if the gateway was killed before its
// PUBACK arrived. (15 s)
func TestBridgeRepeatsOnlyMessagesInFlight(t *testing.T) {
	t.Parallel()
	const kills, messagesBetween = 3, 750
	s := startBridgedSite(t, &Site{toml: Stream(3, 2)}, "plant/#", "in")
	publisher := s.broker.StartPublisher(t, s.Ledger, 2*time.Millisecond)
	var publishedAtKill []int64
	for range kills {
		awaitAcked(t, s.Site, messagesBetween)
		runner := s.awaitRunner(t)
		runner.Kill()
		killed := time.Now()
		publishedAtKill = append(publishedAtKill, s.Ledger.Tally().Published)
		next := s.awaitRunner(t)
		t.Logf("%s took over after %s", next.Gateway.Name, rounded(time.Since(killed)))
		must(t, runner.Start(t.Context()))
	}
	must(t, publisher.Stop())
	r := s.kafka.Check(t, s.Ledger, func(rig.Fault) bool { return true })
	if numbers := notInFlight(r.Faults, publishedAtKill); len(numbers) > 0 {
		t.Errorf("the messages %v arrived twice, which %s does not cover; the kills were after %v messages", numbers, guarantees.SourceResends, publishedAtKill)
	}
}

// notInFlight returns the numbers of the duplicated messages that cannot have been in flight during a kill.
// The messages in flight during one kill were published before it and are at most rigtest.MosquittoInFlight apart.
func notInFlight(faults []rig.Fault, publishedAtKill []int64) (numbers []int64) {
	for _, f := range faults {
		if f.Kind == rig.Duplicated {
			line := int64(f.Topic[len(f.Topic)-1] - '0')
			numbers = append(numbers, (f.Seq-1)*rigtest.PublisherTopics+line)
		}
	}
	slices.Sort(numbers)
	for _, published := range publishedAtKill {
		if len(numbers) > 0 {
			end := min(published, numbers[0]+rigtest.MosquittoInFlight)
			numbers = slices.DeleteFunc(numbers, func(n int64) bool { return n < end })
		}
	}
	return numbers
}

// Another gateway takes a bridge over when its gateway loses the broker or the site. Nothing is missing, and the two
// don't keep disconnecting each other at the broker. (2.5 min)
func TestBridgeTakeover(t *testing.T) {
	t.Parallel()
	for _, direction := range []string{"both", "in"} { // a bridge that only reads has another client
		t.Run(direction, func(t *testing.T) {
			t.Parallel()
			testBridgeTakeover(t, direction)
		})
	}
}

func testBridgeTakeover(t *testing.T, direction string) {
	s := startBridgedSite(t, &Site{toml: Stream(3, 2), internalTOML: longTimeouts + longProbes}, "plant/#", direction)
	publisher := s.broker.StartPublisher(t, s.Ledger, slowInterval)
	devices := 3
	if direction == "in" {
		devices = 0
	}
	fleet := s.StartFleet(t.Context(), devices, trickle, devicesStay, s.Gateways...)
	awaitFlow := func(except ...func(topic string) bool) {
		t.Helper()
		awaitAcked(t, s.Site, 100)
		s.kafka.AwaitFlow(t, s.Ledger, except...)
		s.broker.AwaitFlow(t, s.Ledger, except...)
	}
	awaitFlow()
	// takeOver returns the number of connections that the broker gets until the old gateway has stopped the bridge.
	takeOver := func(fault string, begin func(*Gateway)) int {
		runner, before := s.awaitRunner(t), s.broker.Connections(bridgeName)
		begin(runner)
		began := time.Now()
		next := s.awaitRunner(t, runner)
		t.Logf("%s: %s took over after %s", fault, next.Gateway.Name, rounded(time.Since(began)))
		awaitState(t, runner, "the bridge to have stopped", func(d *api.Document) bool { return !d.Bridges[0].IsHere() })
		itsDevice := fmt.Sprintf("plant/device-1-%d/", slices.Index(s.Gateways, runner))
		awaitFlow(func(topic string) bool { return strings.HasPrefix(topic, itsDevice) })
		settled := s.broker.Connections(bridgeName)
		s.rejectOnly(t)
		endFaults(t, s.Site)
		awaitFlow()
		if n := s.broker.Connections(bridgeName) - settled; n > 0 {
			t.Errorf("%s: got %d connections after the repair, want none", fault, n)
		}
		return settled - before
	}
	n := takeOver("the link rejects", func(g *Gateway) { s.rejectOnly(t, g) })
	n += takeOver("the link drops packets", func(g *Gateway) { must(t, s.Net.Cut(g.Host, s.UplinkHost)) })
	if n != 2 {
		t.Errorf("got %d connections for two takeovers, want 2", n)
	}
	// This gateway may reconnect until it notices that it is alone.
	n = takeOver("cut off from the site", func(g *Gateway) { must(t, s.Net.CutOff(g.Host, Hosts(s.Others(g)...)...)) })
	t.Logf("cut off from the site: %d connections", n)
	must(t, publisher.Stop())
	must(t, fleet.Stop())
	s.kafka.Check(t, s.Ledger, func(f rig.Fault) bool { return s.broker.IsOrigin(f.Topic) })
	// A gateway that ignored the saved positions would repeat the first message.
	s.broker.Check(t, s.Ledger, func(f rig.Fault) bool { return !s.broker.IsOrigin(f.Topic) && f.Seq > 1 })
	awaitGreen(t, s.Site)
}

// While no gateway reaches the broker, the bridge stays where it is, the site warns, and nothing is written to disk.
// The broker gets the waiting messages when it returns. (90 s)
func TestBridgeWaitsForItsBroker(t *testing.T) {
	t.Parallel()
	s := startBridgedSite(t, &Site{toml: Stream(3, 2), internalTOML: longTimeouts + longProbes, report: "0s"}, "plant/#", "both")
	runner := s.awaitRunner(t)
	s.rejectOnly(t, s.Gateways...)
	for i, u := range measureIdle(t, s.Site) {
		if u.written != 0 {
			t.Errorf("%s wrote %d bytes in %s, want 0", s.Gateways[i].Gateway.Name, u.written, idleSpan)
		}
	}
	for _, g := range s.Gateways {
		awaitState(t, g, "the bridge down at "+runner.Gateway.Name, func(d *api.Document) bool {
			return d.Bridges[0].Gateway == runner.Gateway.Name && !d.Bridges[0].Connected
		})
		if hasRun := strings.Contains(g.Process().Output(), "runs a bridge now"); hasRun != (g == runner) {
			t.Errorf("%s has run the bridge: %t, want it to stay at %s", g.Gateway.Name, hasRun, runner.Gateway.Name)
		}
		awaitStatusText(t, g, "a warning", func(text string) bool { return strings.Contains(text, string(api.BridgeDown)) })
	}
	s.rejectOnly(t)
	s.broker.Check(t, s.Ledger, func(rig.Fault) bool { return false })
	finishAndCheck(t, s.Site)
}

// startBulkFleet starts a few devices that send 4 MB a second. On a busy host, the many devices of startFillingFleet
// would spend their time reconnecting.
func (s *bridgedSite) startBulkFleet(t *testing.T) *Fleet {
	s.noiseBytes = 64_000
	return s.StartFleet(t.Context(), 12, trickle, devicesStay, s.Gateways...)
}

// startWithOnlyBridge starts a site without an upstream, and publishes more than its disks hold. streamTOML has options
// of the stream.
func startWithOnlyBridge(t *testing.T, streamTOML string) *bridgedSite {
	t.Helper()
	s := startBridgedSite(t, &Site{
		noUpstream: true, internalTOML: longTimeouts + longProbes + "segment_bytes = '2MiB'",
		toml: "[storage]\nmax_bytes = '32MiB'\n[[stream]]\nname = 'mqtt'\npartitions = 3\ncodec = 'none'\n" + streamTOML,
	}, "alarm/#", "out")
	f := s.startBulkFleet(t)
	awaitAcked(t, s.Site, 750) // 48 MB
	must(t, f.Stop())
	for _, g := range s.Gateways {
		awaitState(t, g, "deleted records and no backlog", func(d *api.Document) bool {
			return Partitions(d)[0].StartOffset > 0 && d.BacklogTotal().Records == 0
		})
	}
	awaitGreen(t, s.Site)
	return s
}

// checkAddedUpstream checks that Kafka gets each message exactly once, and that no gateway warns. The messages of
// startWithOnlyBridge may be missing.
func (s *bridgedSite) checkAddedUpstream(t *testing.T) {
	t.Helper()
	must(t, s.AwaitInSync(t.Context()))
	awaitDrained(t, s.Site)
	r := s.kafka.Compare(t, s.Ledger)
	t.Logf("%d of %d messages are upstream", r.Arrived, r.Acked)
	for _, f := range r.Faults {
		if f.Kind != rig.Lost || !strings.HasPrefix(f.Topic, "plant/device-1-") {
			t.Fatalf("got %+v, want each new message upstream exactly once and in order", f)
		}
	}
	for _, g := range s.Gateways {
		awaitState(t, g, "no dropped or lost records", func(d *api.Document) bool {
			return !slices.ContainsFunc(Partitions(d), func(p api.Partition) bool { return p.Dropped+p.Lost > 0 })
		})
	}
	awaitGreen(t, s.Site)
}

// A site with only a bridge deletes its oldest records when its disks are full. That is no loss once it gets an upstream.
func TestBridgedSiteGetsKafkaBySiteConfig(t *testing.T) {
	t.Parallel()
	s := startWithOnlyBridge(t, "")
	s.noiseBytes = 0
	f := s.StartFleet(t.Context(), 3, trickle, devicesStay, s.Gateways...)
	_, err := s.Gateways[0].Run("config", "set", "uplink.kafka.brokers=["+s.Uplink.Address()+"]", "uplink.kafka.create_topics=true")
	must(t, err)
	f.awaitEachAcked(t)
	must(t, f.Stop())
	s.checkAddedUpstream(t)
}

// As soon as one gateway has an upstream, all keep the undrained records, even on a full disk. Those that had
// expired before are no loss.
func TestBridgedSiteGetsKafkaByRollingRestart(t *testing.T) {
	t.Parallel()
	s := startWithOnlyBridge(t, "retention = '20s'\n") // well above the interval at which a bridge saves its positions
	awaitPartitions(t, s.Site, func(p *api.Partition) bool { return p.StartOffset == p.HighWatermark })
	addUpstream := func(g *Gateway) {
		t.Helper()
		text, err := os.ReadFile(g.ConfigFile())
		must(t, err)
		text = fmt.Appendf(text, "\n[uplink.kafka]\nbrokers = [%q]\ncreate_topics = true\n", s.Uplink.Address())
		must(t, os.WriteFile(g.ConfigFile(), text, 0o644))
		must(t, g.Terminate())
		must(t, g.Start(t.Context()))
		must(t, s.AwaitInSync(t.Context()))
	}
	s.Uplink.Cut()
	addUpstream(s.Gateways[0])
	before, err := s.View(t.Context())
	must(t, err)
	f := s.startBulkFleet(t)
	awaitState(t, s.Gateways[0], "a full disk", func(d *api.Document) bool { return d.Storage.BacklogFraction() > 0.9 })
	awaitNoAcks(t, s.Site)
	for _, g := range s.Gateways {
		d, err := g.Status(t.Context())
		must(t, err)
		for st, p := range d.Partitions() {
			if was := before.Partitions[st.ID(p)]; st.Name == stream && p.StartOffset > was.HighWatermark {
				t.Errorf("%s has deleted %s up to offset %d, want at most %d", g.Gateway.Name, st.ID(p), p.StartOffset, was.HighWatermark)
			}
		}
	}
	s.Uplink.Restore(s.Upstream.Address())
	must(t, f.Stop())
	s.noiseBytes = 0
	f = s.StartFleet(t.Context(), 3, trickle, devicesStay, s.Gateways...)
	addUpstream(s.Gateways[1])
	addUpstream(s.Gateways[2])
	f.awaitEachAcked(t)
	must(t, f.Stop())
	s.checkAddedUpstream(t)
}
