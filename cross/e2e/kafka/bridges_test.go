//go:build e2e && verify

package kafka

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"cistern/cross/internal/apachekafka"
	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
)

// twoBridges is a mosquitto.conf. Every message matches both bridges in both directions, so each one could loop.
const twoBridges = `listener %d 127.0.0.1
allow_anonymous true

connection cloud
address %s
topic plant/# both 1

connection office
address %s
topic plant/# both 1
`

// startRemote starts a Mosquitto behind a link that can be cut.
func startRemote(t *testing.T, name string) (*rigtest.Mosquitto, *rig.Uplink) {
	t.Helper()
	m := rigtest.StartMosquitto(t, name)
	link, err := rig.NewUplink()
	must(t, err)
	t.Cleanup(link.Close)
	link.Restore(m.Address)
	return m, link
}

// startImportedSite starts three gateways that have imported twoBridges, and drain to b. It also returns the addresses of
// the imported listeners.
func startImportedSite(t *testing.T, b *apachekafka.Broker, cloud, office *rig.Uplink) (s *rig.Site, listeners []string) {
	t.Helper()
	s, err := rig.NewLocalSite(programs, 3, t.TempDir())
	must(t, err)
	t.Cleanup(s.Close)
	for range 3 {
		port, err := rig.FreePort()
		must(t, err)
		listeners = append(listeners, fmt.Sprint("127.0.0.1:", port))
		file := filepath.Join(t.TempDir(), "mosquitto.conf")
		must(t, os.WriteFile(file, fmt.Appendf(nil, twoBridges, port, cloud.Address(), office.Address()), 0o644))
		importer := exec.CommandContext(t.Context(), programs.Cistern, "import-mosquitto", file)
		importer.Stderr = t.Output()
		imported, err := importer.Output()
		must(t, err)
		g, err := s.AddMember(programs, 3, fmt.Sprintf("%s\n[uplink.kafka]\nbrokers = [%q]\ncreate_topics = true\n", imported, b.Addr()))
		must(t, err)
		rigtest.MustSetUp(t, g.Start(t.Context()))
		t.Cleanup(func() {
			if t.Failed() {
				t.Logf("output of %s:\n%s", g.Name, g.Process().Output())
			}
		})
	}
	rigtest.MustSetUp(t, s.AwaitInSync(t.Context()))
	return s, listeners
}

// An imported Mosquitto with two bridges also drains to Kafka. Devices publish on site and at both remote brokers,
// through an outage of each destination and a killed gateway. Every message reaches all three destinations, and only
// those that have crossed a bridge may do so twice.
func TestImportedBridgesAndKafka(t *testing.T) {
	t.Parallel()
	b := startBroker(t, nil)
	kafka := rigtest.Kafka(t, b.Addr())
	cloud, cloudLink := startRemote(t, "cloud")
	office, officeLink := startRemote(t, "office")
	s, listeners := startImportedSite(t, b, cloudLink, officeLink)
	rigtest.AwaitBridge(t, cloud.Name, s.Gateways...)
	rigtest.AwaitBridge(t, office.Name, s.Gateways...)

	const interval = 50 * time.Millisecond
	l := rig.NewLedger()
	devices := rig.StartFleet(t.Context(), "", l, 3, interval, func(d *rig.Device) {
		listeners = slices.Concat(listeners[1:], listeners[:1])
		d.Brokers = listeners
	})
	fleets := []*rig.Fleet{devices, cloud.StartPublisher(t, l, interval), office.StartPublisher(t, l, interval)}
	all := []rigtest.Destination{kafka, cloud.Destination, office.Destination}
	awaitFlow := func(at []rigtest.Destination, except ...func(topic string) bool) {
		t.Helper()
		must(t, l.AwaitAcked(await.Context(t), 300))
		for _, d := range at {
			d.AwaitFlow(t, l, except...)
		}
	}
	awaitAll := func(event string) (duplicates int64) {
		t.Helper()
		awaitFlow(all)
		for _, d := range all {
			n := d.Compare(t, l).Duplicated
			t.Logf("after %s, %s has %d duplicates", event, d.Name, n)
			duplicates += n
		}
		return duplicates
	}
	if n := awaitAll("the start"); n > 0 {
		t.Errorf("got %d duplicates without any fault, want no loop", n)
	}

	cloudLink.Cut()
	awaitFlow([]rigtest.Destination{kafka, office.Destination}, cloud.IsOrigin)
	cloudLink.Restore(cloud.Address)
	officeLink.Cut()
	awaitFlow([]rigtest.Destination{kafka, cloud.Destination}, office.IsOrigin)
	officeLink.Restore(office.Address)
	b.Kill()
	awaitFlow([]rigtest.Destination{cloud.Destination, office.Destination})
	must(t, b.Start(t.Context()))
	awaitAll("the outages")

	runner := rigtest.AwaitBridge(t, cloud.Name, s.Gateways...)
	runner.Kill()
	killed := time.Now()
	next := rigtest.AwaitBridge(t, cloud.Name, s.Gateways...)
	t.Logf("%s took over after %s", next.Name, time.Since(killed).Round(time.Millisecond))
	awaitAll("the kill")
	must(t, runner.Start(t.Context()))
	must(t, s.AwaitInSync(t.Context()))
	awaitFlow(all)

	for _, f := range fleets {
		must(t, f.Stop())
	}
	for _, g := range s.Gateways {
		must(t, g.AwaitGreen(await.Context(t)))
	}
	kafka.Check(t, l, func(f rig.Fault) bool { return cloud.IsOrigin(f.Topic) || office.IsOrigin(f.Topic) })
	cloud.Check(t, l, func(f rig.Fault) bool { return !cloud.IsOrigin(f.Topic) })
	office.Check(t, l, func(f rig.Fault) bool { return !office.IsOrigin(f.Topic) })
}
