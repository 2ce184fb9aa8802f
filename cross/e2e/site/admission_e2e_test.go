//go:build e2e

package site

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/agent/api"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/await"
	"cistern/gossip/base/retry"
)

// guardedSite is a three-node site with the operators anna and ben.
type guardedSite struct {
	*Site
	*testing.T
	ben string // his entry in the list of operators
}

func startGuardedSite(t *testing.T) *guardedSite {
	t.Parallel()
	if err := checkRequirements(); err != nil {
		t.Skip(err)
	}
	s := &guardedSite{Site: &Site{internalTOML: longTimeouts + longProbes, listensOnAll: true}, T: t}
	s.toml = Stream(3, 2) + "\n[kafka]\nlisten = ':" + kafkaPort + "'\nanonymous = true\n"
	closeAtEnd(t, s.Site)
	must(t, s.prepare(programs))
	newOperator := func(name string) string {
		key, err := operator.Generate(name)
		must(t, err)
		must(t, key.Save(filepath.Join(s.dir, name)))
		return fmt.Sprintf("%q,", key.Public())
	}
	s.ben = newOperator("ben")
	options := fmt.Sprintf("operators = [%s%s]\nvirtual_ip = %q\n", newOperator("anna"), s.ben, vip4)
	for range 3 {
		_, err := s.Add(3, options)
		must(t, err)
	}
	startAll(t, s.Site, s.Gateways...)
	must(t, s.AwaitInSync(await.Context(t)))
	return s
}

// try runs a command on g with the key of the named operator.
func (s *guardedSite) try(name string, g *Gateway, command string) error {
	_, err := g.Run(append(strings.Fields(command), "--operator-key", filepath.Join(s.dir, name))...)
	return err
}

// setACL has ben commit an ACL that denies the topic press/set.
func (s *guardedSite) setACL(g *Gateway) {
	s.Helper()
	acl := filepath.Join(s.dir, "acl")
	must(s, os.WriteFile(acl, []byte("topic readwrite sensor/#"), 0o600))
	must(s, s.try("ben", g, "config set --yes --force mqtt.acl_file="+acl))

	// A gateway that is stopped during its rollout rolls back, so wait for all of them.
	var revision int64
	awaitState(s.T, g, "the end of the rollout", func(d *api.Document) bool {
		revision = d.SiteConfig.Revision
		return !d.SiteConfig.RollingOut
	})
	for _, other := range s.Others(g) {
		if other.Running() {
			awaitState(s.T, other, "the committed ACL", func(d *api.Document) bool {
				return d.SiteConfig != nil && d.SiteConfig.Revision == revision && !d.SiteConfig.RollingOut
			})
		}
	}
}

// revokeBen stops g, and removes ben from its local config.
func (s *guardedSite) revokeBen(g *Gateway) {
	must(s, g.Terminate())
	text, err := os.ReadFile(g.ConfigFile())
	must(s, err)
	must(s, os.WriteFile(g.ConfigFile(), bytes.Replace(text, []byte(s.ben), nil, 1), 0o644))
}

// subscribe tries to subscribe to press/set at g. That needs no majority, unlike a PUBACK.
func (s *guardedSite) subscribe(g *Gateway) (admitted, granted bool) {
	c, err := s.DeviceHost.dial(s.Context(), net.JoinHostPort(g.IP, mqttPort))
	if err != nil {
		return false, false
	}
	defer c.Close()
	const connect, subscribe = "\x10\x0c\x00\x04MQTT\x04\x02\x00\x00\x00\x00", "\x82\x0e\x00\x01\x00\x09press/set\x00"
	_ = c.SetDeadline(time.Now().Add(await.Limit))
	_, _ = io.WriteString(c, connect+subscribe)
	var response [9]byte // CONNACK and SUBACK
	if _, err := io.ReadFull(c, response[:]); err != nil {
		return false, false
	}
	return true, response[8] == 0
}

// attack keeps trying a subscription that the ACL denies, until the test ends.
func (s *guardedSite) attack(g *Gateway) {
	var attacker sync.WaitGroup
	s.Cleanup(attacker.Wait)
	attacker.Go(func() {
		for retry.Sleep(s.Context(), 5*time.Millisecond) == nil {
			if _, granted := s.subscribe(g); granted {
				s.Errorf("%s serves a client without the ACL", g.Gateway.Name)
				return
			}
		}
	})
}

func (s *guardedSite) awaitACL(g *Gateway) {
	s.Helper()
	poll(s, func() bool {
		admitted, granted := s.subscribe(g)
		return admitted && !granted
	}, "%s to admit clients under the ACL", g.Gateway.Name)
}

// awaitRefusal waits until g gives this reason for admitting nobody, and checks each protocol.
func (s *guardedSite) awaitRefusal(g *Gateway, reason string) {
	s.Helper()
	awaitState(s.T, g, "a refusal that says: "+reason, func(d *api.Document) bool {
		return len(d.MQTT.Listeners) == 0 && slices.ContainsFunc(d.Health, func(w api.ActiveWarning) bool {
			return w.Code == api.ListenerDown && strings.Contains(w.Detail, reason)
		})
	})
	for _, port := range []string{mqttPort, kafkaPort} {
		if c, err := s.DeviceHost.dial(s.Context(), net.JoinHostPort(g.IP, port)); err == nil {
			c.Close()
			s.Errorf("port %s is open", port)
		}
	}
	browser := http.Client{Transport: &http.Transport{DialContext: dialerOf(g.Host), DisableKeepAlives: true}}
	response, err := browser.Get("http://" + g.WebAddress + api.BasePath + "/topics/messages?topic=press/set")
	must(s, err)
	defer response.Body.Close()
	if response.StatusCode != http.StatusServiceUnavailable {
		s.Errorf("messages in the web UI: got %s, want 503", response.Status)
	}
}

// A gateway with an empty disk waits for the tables, even after a restart. Once it has them, it works alone.
func TestNewGatewayWaitsForSiteConfig(t *testing.T) {
	s := startGuardedSite(t)
	a, b, c := s.Gateways[0], s.Gateways[1], s.Gateways[2]
	s.setACL(a)
	must(t, c.Terminate())
	must(t, os.RemoveAll(c.Data))
	s.attack(c)

	// The quorum's leader can send it the metadata, but it can't fetch.
	inHost(t, c.Host, "nft 'add table ip test; add chain ip test out { type filter hook output priority 0; }; add rule ip test out tcp dport "+sitePort+" drop'")
	for range 2 {
		must(t, c.Start(t.Context()))
		s.awaitRefusal(c, "has yet to receive")
		must(t, c.Terminate())
	}
	inHost(t, c.Host, "nft delete table ip test")
	must(t, c.Start(t.Context()))
	s.awaitACL(c)

	killAll(a, b, c)
	must(t, c.Start(t.Context()))
	s.awaitACL(c)
}

// The table still has a revision from before the ACL, whose signature stays valid.
func TestRevokedOperatorsConfigStaysInEffect(t *testing.T) {
	s := startGuardedSite(t)
	a, c := s.Gateways[0], s.Gateways[2]
	must(t, s.try("anna", a, "config set --force log.level=info"))
	s.setACL(a)
	for _, g := range s.Gateways {
		s.attack(g)
		s.revokeBen(g)
		must(t, g.Start(t.Context()))
		s.awaitACL(g)
	}
	must(t, c.Terminate())
	must(t, os.RemoveAll(c.Data))
	must(t, c.Start(t.Context()))
	s.awaitRefusal(c, "cistern user sign")
	if err := s.try("anna", c, "config set --force log.level=warn"); err == nil || !strings.Contains(err.Error(), "can't verify") {
		t.Errorf("a change that would drop the ACL: got %v, want a rejection", err)
	}
	must(t, s.try("anna", a, "user sign --yes"))
	s.awaitACL(c)
}

// A running gateway learns of a committed site config that it can't use.
func TestGatewayStopsAdmitting(t *testing.T) {
	s := startGuardedSite(t)
	a, b, c := s.Gateways[0], s.Gateways[1], s.Gateways[2]
	must(t, a.Terminate())
	for _, g := range []*Gateway{b, c} {
		must(t, g.Terminate())
		g.CommandPrefix = append(g.CommandPrefix, "env", "LEVEL=info")
	}
	startAll(t, s.Site, b, c)
	awaitVIPOwner(t, vip4.Addr(), b, c)
	s.setACL(b)
	must(t, s.try("ben", b, "config set --force log.level=${LEVEL}"))

	must(t, s.Net.CutOff(a.Host, b.Host, c.Host))
	must(t, a.Start(t.Context()))
	poll(t, func() bool {
		_, granted := s.subscribe(a)
		return granted
	}, "the isolated gateway to use what it last knew")
	must(t, s.Net.EndCuts())
	s.awaitRefusal(a, "LEVEL")
	s.attack(a)

	// The site now depends on its replicas and its vote, and sends no clients there.
	must(t, c.Terminate())
	poll(t, func() bool { return s.try("ben", b, "user add press --generate") == nil }, "a write with two replicas")
	awaitVIPOwner(t, vip4.Addr(), b)
	client, err := kgo.NewClient(kgo.SeedBrokers(net.JoinHostPort(b.IP, kafkaPort)), kgo.Dialer(dialerOf(s.DeviceHost)))
	must(t, err)
	defer client.Close()
	poll(t, func() bool {
		r, err := kmsg.NewPtrMetadataRequest().RequestWith(t.Context(), client.SeedBrokers()[0])
		return err == nil && len(r.Brokers) == 1
	}, "Kafka clients to see one broker")

	// The other gateway loses the variable too. Both are still there for the fix.
	must(t, b.Terminate())
	b.CommandPrefix = b.commandPrefix()
	must(t, b.Start(t.Context()))
	s.awaitRefusal(b, "LEVEL")
	poll(t, func() bool { return s.try("ben", b, "user add valve --generate") == nil }, "a write with two replicas")
	if a.has(vip4.Addr()) || b.has(vip4.Addr()) {
		t.Error("a gateway that admits no clients has the virtual IP")
	}
	must(t, s.try("ben", b, "config unset --force log.level"))
	s.awaitACL(a)
	s.awaitACL(b)
}

func dialerOf(h *Host) func(ctx context.Context, network, address string) (net.Conn, error) {
	return func(ctx context.Context, _, address string) (net.Conn, error) { return h.dial(ctx, address) }
}
