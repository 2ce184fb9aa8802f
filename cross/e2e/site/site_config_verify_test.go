//go:build e2e && verify

package site

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent/api"
	"cistern/agent/config/configdata"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/await"
)

// configSite is a site of three gateways, with devices that publish to any of them.
type configSite struct {
	*Site
	*testing.T
}

func (s *configSite) client(g *Gateway) *api.Client {
	return api.NewClient(filepath.Join(g.dir, "s"))
}

// siteConfig returns the site config as a gateway sees it.
func (s *configSite) siteConfig(g *Gateway) *configdata.Site {
	site, err := api.GetSiteConfig.Send(s.Context(), s.client(g))
	if err != nil {
		return &configdata.Site{}
	}
	return site
}

// awaitRevision waits until the gateways have a committed revision in effect and no rollout in progress.
func (s *configSite) awaitRevision(revision int64, gateways ...*Gateway) {
	s.Helper()
	for _, g := range gateways {
		awaitSiteConfig(s.T, g, revision)
	}
}

// awaitReport waits until a gateway has reported a phase of a revision.
func (s *configSite) awaitReport(g *Gateway, revision int64, phase configdata.Phase) {
	s.Helper()
	poll(s, func() bool {
		r := s.siteConfig(s.Gateways[0]).Reports[g.Gateway.Name]
		return r.Revision == revision && r.Phase == phase
	}, "%s to be %s with revision %d", g.Gateway.Name, phase, revision)
}

// TestSiteConfigRollout changes the site config while devices publish. A good config reaches all gateways, including
// one that was down. A bad one is rolled back, even after a power cut or when the operator has disconnected.
// No message is lost. (2 min)
func TestSiteConfigRollout(t *testing.T) {
	t.Parallel()
	s := &configSite{startSite(t, 3, ""), t}
	a, b, c := s.Gateways[0], s.Gateways[1], s.Gateways[2]
	f := s.StartFleet(t.Context(), 6, trickle, devicesMove, a, b, c)
	awaitAcked(t, s.Site, 100)

	out, err := a.Run("config", "set", "uplink.bytes_per_second=1MiB", "stream.mqtt.min_insync=2")
	const notice = "gateway-1, gateway-2, gateway-3 restart one at a time, to apply\n    stream[mqtt].min_insync."
	if err != nil || !strings.Contains(out, notice) || !strings.Contains(out, "revision 1 is in effect on 3 gateways") {
		t.Fatalf("set: %v\n%s", err, out)
	}
	if _, err = c.Run("config", "set", "stream.mqtt.lane=alarm"); err == nil || !strings.Contains(err.Error(), "can't move to") {
		t.Errorf("another lane: got %v, want an error", err)
	}
	s.awaitRevision(1, a, b, c)
	must(t, a.AwaitStatus(await.Context(t), func(d *api.Document) bool {
		return len(Partitions(d)) > 0 && Partitions(d)[0].MinInsync == 2 && len(d.Site.ConfigDiffs) == 0
	}))
	awaitAcked(t, s.Site, 100)

	// Only the first gateway tries to start with a listener that can't be opened.
	lockout := filepath.Join(t.TempDir(), "lockout.toml")
	must(t, os.WriteFile(lockout, []byte("[[mqtt.listener]]\naddress = '192.0.2.1:1883'\nanonymous = true"), 0o600))
	if out, err = b.Run("config", "apply", lockout); err == nil || !strings.Contains(err.Error(), "gateway-1 does not use revision 2") {
		t.Errorf("lockout: got %v, want the gateway that rejects the site config\n%s", err, out)
	}
	s.awaitRevision(1, a, b, c)
	awaitAcked(t, s.Site, 100)

	// The devices can't find their gateways at other addresses.
	must(t, os.WriteFile(lockout, []byte("[[mqtt.listener]]\naddress = '127.0.0.1:0'\nanonymous = true"), 0o600))
	if out, err = b.Run("config", "apply", lockout, "--timeout", "25s"); err == nil {
		t.Errorf("all devices are locked out, and the site config was committed:\n%s", out)
	}
	s.awaitRevision(1, a, b, c)
	s.awaitReport(a, 3, configdata.Rejected)
	if reason := s.siteConfig(a).Reports[a.Gateway.Name].Reason; !strings.Contains(reason, "no device has connected to port") {
		t.Errorf("the site config was rolled back, and the reason is %q", reason)
	}
	awaitAcked(t, s.Site, 100)

	// The operator disconnects, and a gateway loses power during its rollout.
	now := s.siteConfig(a)
	proposed := configdata.Document{Site: now.ID, Revision: now.NextRevision(), Timeout: 40 * time.Second, Text: "mqtt.queue_qos0 = true"}
	must(t, api.ProposeSiteConfig.Send(t.Context(), s.client(a), api.Proposal{Document: proposed}))
	s.awaitReport(a, 4, configdata.Running)
	s.awaitReport(b, 4, configdata.Running)
	b.Kill()
	must(t, b.Start(await.Context(t)))
	s.awaitRevision(1, b)
	s.awaitReport(b, 4, configdata.Rejected)
	s.awaitReport(a, 4, configdata.Rejected)
	s.awaitRevision(1, a, b, c)

	// A gateway that is down gets the site config when it returns.
	must(t, c.Terminate())
	if out, err = b.Run("config", "set", "log.level=warn"); err != nil || !strings.Contains(out, "revision 5 is in effect on 2 gateways") {
		t.Errorf("set without gateway-3: %v\n%s", err, out)
	}
	must(t, c.Start(await.Context(t)))
	s.awaitRevision(5, a, b, c)

	awaitAcked(t, s.Site, 100)
	must(t, f.Stop())
	must(t, s.AwaitInSync(await.Context(t)))
	checkUpstream(t, s.Site, f)
}

// TestSiteConfigViaUpstream checks that a three-node site finishes each rollout on its own. A change that
// cuts the uplink is rolled back. A change that works is committed, and so is one that has waited for its
// rollout. Changes to users reach all gateways. No message is lost. (1 min)
func TestSiteConfigViaUpstream(t *testing.T) {
	t.Parallel()
	key, err := operator.Generate("anna")
	must(t, err)
	keyFile := filepath.Join(t.TempDir(), "operator.key")
	must(t, key.Save(keyFile))
	s := &configSite{startSiteWith(t, 3, &Site{siteTOML: fmt.Sprintf("operators = [%q]", key.Public()),
		toml: Stream(3, 1) + "[downlink]\ntopic = 'cistern.commands.{site}'\n"}), t}
	a := s.Gateways[0]
	f := s.StartFleet(t.Context(), 6, trickle, devicesStay, s.Gateways...)
	awaitAcked(t, s.Site, 100)
	poll(t, func() bool {
		return slices.ContainsFunc(s.Gateways, func(g *Gateway) bool {
			d, err := g.Status(t.Context())
			return err == nil && d.Downlink.Reading
		})
	}, "the site to create its topic")
	send := func(args ...string) (revision int64) {
		t.Helper()
		line := slices.Concat(a.CommandPrefix, []string{programs.Cistern}, args, []string{"--via-kafka", "--wait", "0",
			"--config", filepath.Join(a.dir, "cistern.toml"), "--operator-key", keyFile}) // in a gateway's network, to reach the upstream
		out, err := exec.CommandContext(t.Context(), line[0], line[1:]...).CombinedOutput()
		_, number, _ := strings.Cut(string(out), "revision ") // a notice of the restarts may come first
		if _, scanErr := fmt.Sscanf(number, "%d", &revision); err != nil || scanErr != nil {
			t.Fatalf("%v: %v\n%s", args, err, out)
		}
		return revision
	}
	set := func(args ...string) int64 { return send(append([]string{"config", "set"}, args...)...) }
	awaitOutcome := func(revision int64, state string) (o configdata.Outcome) {
		t.Helper()
		poll(t, func() bool {
			o.State, o.Reason = s.siteConfig(a).StateOf(revision)
			return o.State != "" && o.State != configdata.RollingOut
		}, "the end of the rollout")
		if o.State != state {
			t.Fatalf("got %+v, want %s", o, state)
		}
		return o
	}
	first := set("uplink.bytes_per_second=1MiB")
	awaitOutcome(first, configdata.Committed)
	s.awaitRevision(first, s.Gateways...)

	o := awaitOutcome(set("uplink.kafka.brokers=[127.0.0.1:1]", "--timeout", "30s"), configdata.RolledBack)
	if !strings.Contains(o.Reason, "the upstream is reached by 0 gateways") {
		t.Errorf("the reason is %q", o.Reason)
	}
	s.awaitRevision(first, s.Gateways...)

	set("uplink.bytes_per_second=2MiB")
	last := set("stream.mqtt.min_insync=2") // it waits for that rollout
	awaitOutcome(last, configdata.Committed)
	s.awaitRevision(last, s.Gateways...)
	if text := s.siteConfig(a).Committed.Text; !strings.Contains(text, "2MiB") || strings.Contains(text, "brokers") {
		t.Errorf("the site config is\n%s", text)
	}

	awaitUser := func(exists bool) {
		for _, g := range s.Gateways {
			poll(t, func() bool {
				out, err := g.Run("user")
				return err == nil && strings.Contains(out, "press-7") == exists
			}, "the change to the users at %s", g.Name)
		}
	}
	send("user", "add", "press-7", "--generate")
	awaitUser(true)
	send("user", "remove", "press-7")
	awaitUser(false)
	must(t, f.Stop())
	must(t, s.AwaitInSync(await.Context(t)))
	checkUpstream(t, s.Site, f)
}
