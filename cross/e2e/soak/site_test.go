//go:build e2e && verify

package soak

import (
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/bridge/auth/certs/certstest"
	"cistern/cross/internal/apachekafka"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

const gateways = 3

// gatewayTOML takes the address for devices, the certificate, its key and the CA.
const gatewayTOML = `
[uplink.kafka.tls]
ca_file = %[4]q

[[mqtt.listener]]
address = %[1]q
cert_file = %[2]q
key_file = %[3]q
ca_file = %[4]q

[[stream]]
name = "mqtt"
retention = "2m"

[downlink]
topic = "cistern.commands.{site}"
allow = ["commands/#"]
`

// site is the gateways, the link and Kafka.
type site struct {
	*rig.Site
	t         *testing.T
	ca        *certstest.CA
	kafka     *apachekafka.Broker // its own address is for the test, and bypasses the link
	kafkaTLS  string              // the broker's listener for the gateways
	listeners []string            // each gateway's listener for the devices
}

func startSite(t *testing.T) *site {
	uplink, err := rig.NewUplink()
	must(t, err)
	uplink.SetLink(rig.LTE)
	dir, err := os.MkdirTemp("", "soak-") // t.TempDir is too long for a Unix socket
	must(t, err)
	s := &site{t: t, ca: certstest.New(t, "plant"), kafkaTLS: freeAddress(t)}
	s.Site, err = rig.NewSiteOn(programs, gateways, uplink, dir)
	must(t, err)
	t.Cleanup(s.close)

	s.startKafka()
	uplink.Restore(s.kafkaTLS)
	certFile, keyFile := s.ca.Issue("gateway")
	for range gateways {
		listener := freeAddress(t)
		s.listeners = append(s.listeners, listener)
		g, err := s.AddMember(programs, gateways, fmt.Sprintf(gatewayTOML, listener, certFile, keyFile, s.ca.File))
		must(t, err)
		s.start(g)
	}
	must(t, s.AwaitInSync(t.Context()))
	return s
}

func freeAddress(t *testing.T) string {
	address, err := rig.FreeAddress()
	must(t, err)
	return address
}

func (s *site) startKafka() {
	libs, err := apachekafka.FetchLibs(s.t.Context(), "../../../build/kafka", s.t.Logf)
	must(s.t, err)
	s.kafka, err = apachekafka.NewBroker(s.t.Context(), libs, apachekafka.Options{Dir: s.t.TempDir()})
	must(s.t, err)
	s.t.Cleanup(s.kafka.Kill)
	properties, err := apachekafka.Keystore(s.ca.Issue("kafka"))
	must(s.t, err)
	maps.Copy(properties, apachekafka.LongSessions)
	properties["listeners"] = fmt.Sprintf("%s,SSL://%s", s.kafka.Listeners(), s.kafkaTLS)
	properties["advertised.listeners"] = fmt.Sprintf("PLAINTEXT://%s,SSL://%s", s.kafka.Addr(), s.Uplink.Address())
	properties["listener.security.protocol.map"] = "PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,SSL:SSL"
	properties["log.retention.ms"] = "-1" // the records are compared at the end, however long the test is
	must(s.t, s.kafka.SetProperties(properties))
	must(s.t, s.kafka.Start(s.t.Context()))
}

func (s *site) start(g *rig.Gateway) {
	must(s.t, g.Start(s.t.Context()))
}

func (s *site) close() {
	for _, g := range s.Gateways {
		if s.t.Failed() && g.Process() != nil {
			s.t.Logf("the last output of %s:\n%s", g.Name, lastLines(g.Process().Output(), 30))
		}
	}
	s.Close()
}

func lastLines(text string, n int) string {
	lines := slices.Collect(strings.Lines(text))
	return strings.Join(lines[max(0, len(lines)-n):], "")
}

// awaitRecovery waits until all replicas are in sync, and the backlog is no more than a second's readings.
func (s *site) awaitRecovery() {
	must(s.t, s.AwaitInSync(s.t.Context()))
	s.awaitView("the backlog to shrink", func(v *rig.View) bool { return v.Backlog() <= readingsPerSecond })
}

func (s *site) awaitView(event string, wanted func(*rig.View) bool) {
	s.t.Helper()
	_, err := s.AwaitView(await.Context(s.t), 200*time.Millisecond, func(v *rig.View) bool {
		for _, g := range s.Gateways {
			if !g.Running() {
				s.t.Fatalf("%s has exited", g.Name)
			}
		}
		return v.Running == gateways && wanted(v)
	}, nil)
	if err != nil {
		s.t.Fatalf("waiting for %s: %v", event, err)
	}
}

func (s *site) status(g *rig.Gateway) *api.Document {
	d, err := g.Status(await.Context(s.t))
	must(s.t, err)
	return d
}

// checkNoWarnings waits for the warnings of the last failure to end. Those that report a loss or a duplicate would stay.
func (s *site) checkNoWarnings(except ...api.Code) {
	for _, g := range s.Gateways {
		var warnings []api.ActiveWarning
		if !await.Until(func() bool {
			warnings = slices.DeleteFunc(s.status(g).Health, func(w api.ActiveWarning) bool {
				return w.Severity == api.Info || slices.Contains(except, w.Code)
			})
			return len(warnings) == 0
		}) {
			s.t.Errorf("%s still has the warnings %+v", g.Name, warnings)
		}
	}
}
