//go:build e2e

package cli

import (
	"encoding/json"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	mqtt "github.com/eclipse/paho.mqtt.golang"
	"github.com/google/go-cmp/cmp"

	"cistern/agent/admin/audit"
	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/site/setup"
	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/certs/certstest"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
)

// newMember returns the directory of a gateway with a name of its own.
func newMember(t *testing.T, name string) *realGateway {
	g := newGateway(t)
	g.write("gateway.toml", fmt.Sprintf("[gateway]\nname = %q\n", name))
	return g
}

func (g *realGateway) content(name string) string {
	text, err := os.ReadFile(filepath.Join(g.dir, name))
	await.NoError(g, err)
	return string(text)
}

// addPorts adds ports of its own to the overlay. A gateway without a site can't have them.
func (g *realGateway) addPorts() {
	g.write("gateway.toml", g.content("gateway.toml")+fmt.Sprintf("[site]\ngossip = '127.0.0.1:%d'\nlisten = %q\n", porttest.Number(g), porttest.Reserve(g)))
}

// invitation returns the arguments with which another gateway joins the site.
func (g *realGateway) invitation() string {
	g.Helper()
	return regexp.MustCompile(`cistern (site join \S+)`).FindStringSubmatch(g.run("site invite").stdout)[1] + " --config cistern.toml"
}

func (g *realGateway) checkSiteKeyIsPrivate() {
	g.Helper()
	info, err := os.Stat(filepath.Join(g.dir, "site.key"))
	await.NoError(g, err)
	if got := info.Mode().Perm(); got != 0o600 {
		g.Errorf("site.key has the mode %04o, want 0600", got)
	}
}

func (g *realGateway) retain(topic, payload string) {
	g.Helper()
	client := g.device()
	g.mustRespond(client.Publish(topic, 1, true, payload))
	client.Disconnect(0)
}

// awaitRetained waits until a new subscriber gets these retained messages.
func (g *realGateway) awaitRetained(want map[string]string) {
	g.Helper()
	client := g.device()
	defer client.Disconnect(0)
	var mu sync.Mutex
	got := map[string]string{}
	await.True(g, func() bool {
		_ = awaitResponse(client.Subscribe("#", 0, func(_ mqtt.Client, m mqtt.Message) {
			mu.Lock()
			defer mu.Unlock()
			got[m.Topic()] = string(m.Payload())
		}))
		mu.Lock()
		defer mu.Unlock()
		return maps.Equal(got, want)
	}, "the retained messages %v", want)
}

func (g *realGateway) awaitInSync(gateways int) {
	g.Helper()
	g.awaitStatus(func(d *api.Document) bool {
		if d.Site == nil || !d.Site.Quorum.HasQuorum {
			return false // the ISR may be from before a restart
		}
		has, lacks := setup.CountInSync(d)
		return has > 0 && lacks == 0 && strings.HasPrefix(quorumLine(d.Site), fmt.Sprintf("%d of %[1]d ", gateways))
	}, "the gateway to be in sync")
}

// A gateway that joins a site of SD cards serves devices, but never has the key of a card.
func TestJoinWithoutKeyOfCard(t *testing.T) {
	t.Parallel()
	a, b := newMember(t, "a"), newMember(t, "b")
	await.NoError(t, certs.Request{CommonName: "CA", IsCA: true}.Issue(filepath.Join(a.dir, "ca.pem"), filepath.Join(a.dir, "ca.key")))
	request := certs.GatewayRequest("a")
	request.Issuer = new(certstest.Load(t, filepath.Join(a.dir, "ca.pem"), filepath.Join(a.dir, "ca.key")))
	await.NoError(t, request.Issue(filepath.Join(a.dir, "tls.pem"), filepath.Join(a.dir, "tls.key")))
	a.write("cistern.toml", listener+"[[mqtt.listener]]\naddress = '127.0.0.2:0'\ncert_file = 'tls.pem'\nkey_file = 'tls.key'\n")
	a.addPorts()
	a.run("operator")
	a.run("site init --install --config cistern.toml --site plant-7")
	a.start()

	b.addPorts()
	b.run(a.invitation()).wantStdout("the TLS key of a was not copied").wantStdout(`for b\.local and plant-7-vip\.local from the site's CA`)
	if b.content("tls.key") == a.content("tls.key") {
		t.Error("b has the key of a")
	}
	b.start()
	b.awaitInSync(2)
	b.retain("served", "b")
	a.awaitRetained(map[string]string{"served": "b"})
}

// Two standalone gateways become a site and keep their retained messages. They find each other without mDNS
// or the join option, even after a restart. An empty gateway replaces a third one. In the end one remains.
func TestInitAndJoin(t *testing.T) {
	t.Parallel()
	a, b := newMember(t, "a"), newMember(t, "b")
	a.write("cistern.toml", "# a comment\n[mqtt]\nacl_file = 'rules/acl'\n"+listener)
	a.write("rules/acl", "topic readwrite #\n")
	a.start()
	b.write("cistern.toml", listener)
	b.start()
	a.retain("both", "a")
	a.retain("only/a", "a")
	b.retain("both", "b")
	b.retain("only/b", "b")

	a.addPorts()
	a.kill()
	a.run("operator")
	a.run("site init --install --config cistern.toml --site plant-7").wantStdout("^Users and retained messages go to the site")
	a.checkSiteKeyIsPrivate()
	a.start()
	a.try("site init --install --config cistern.toml").wantExit(exitFailed).wantStderr(`has a \[site\] already`)
	a.awaitRetained(map[string]string{"both": "a", "only/a": "a"})

	join := a.invitation()
	b.addPorts()
	b.stop()
	b.run(join).wantStdout("acl, cistern.toml, site.key")
	b.checkSiteKeyIsPrivate()
	b.start()
	b.awaitInSync(2)
	b.awaitRetained(map[string]string{"both": "a", "only/a": "a", "only/b": "b"})
	want := strings.Replace(a.content("cistern.toml"), "'rules/acl'", `"acl"`, 1)
	if diff := cmp.Diff(want, b.content("cistern.toml")); diff != "" {
		t.Errorf("the config of b (-want +got):\n%s", diff)
	}
	b.run(join).wantStdout("has the same files as a")
	a.write("rules/acl", "topic read #\n")
	b.run(join).wantStdout(": acl.$")

	for range 2 {
		c := newMember(t, "c")
		c.addPorts()
		c.try(join + " --name b").wantExit(exitFailed).wantStderr("the site has a gateway b, and it is running")
		c.run(join)
		c.start()
		c.awaitInSync(3)
		c.stop()
		a.awaitStatus(func(d *api.Document) bool { return d.Site.Member("c").State != api.MemberAlive }, "c to be offline")
	}

	a.run("site remove c --yes")
	primary, standby := a, b
	var primaryName string
	a.awaitStatus(func(d *api.Document) bool {
		primaryName = d.Site.Primary()
		return primaryName != ""
	}, "a primary")
	if primaryName == "b" {
		primary, standby = b, a
	}
	b.stop()
	a.restart()
	b.try(join).wantExit(exitFailed).wantStderr("the invitation has expired, or its gateway was restarted")
	b.start()
	b.awaitInSync(2)

	// The promoted standby keeps the site's records.
	primary.stop()
	standby.stop()
	standby.run("site remove " + primaryName + " --yes").wantStdout("is the primary now").wantStdout("site key works until it is rotated")
	standby.start()
	standby.awaitRetained(map[string]string{"both": "a", "only/a": "a", "only/b": "b"})
}

// A user from a password file is removed on all gateways, and a restart with a copy of that file does not
// bring it back.
func TestRemoveUserOfCopiedFile(t *testing.T) {
	t.Parallel()
	a, b := newMember(t, "a"), newMember(t, "b")
	a.addPorts()
	b.addPorts()
	a.write("cistern.toml", "[mqtt]\npassword_file = 'users'\nlistener = []\n")
	a.run("user add press --file users --generate")
	a.run("operator")
	a.run("site init --install --config cistern.toml")
	a.start()
	b.run(a.invitation())
	b.start()
	b.awaitInSync(2)
	a.run("user remove press").wantStdout("press is removed")
	b.restart()
	b.awaitInSync(2)
	b.run("user").wantNoStdout("press")
	a.try("user remove press").wantExit(exitUsage).wantStderr("no such user")
}

// The printed config works as it is. A gateway leaves its site for another only after site remove.
func TestInitPrintsConfiguration(t *testing.T) {
	t.Parallel()
	a, other := newMember(t, "a"), newMember(t, "other")
	for _, g := range []*realGateway{a, other} {
		printed := g.run("site init --site plant-7 --gateways 1").stdout
		c, err := config.Parse("", []byte(printed))
		if err != nil {
			t.Fatalf("%v in\n%s", err, printed)
		}
		if c.Gateway.Site != "plant-7" {
			t.Fatalf("c.Gateway.Site = %q, want \"plant-7\"", c.Gateway.Site)
		}
		if c.Site.BootstrapExpect != 1 {
			t.Fatalf("c.Site.BootstrapExpect = %v, want 1", c.Site.BootstrapExpect)
		}
		if !c.Site.MDNS {
			t.Fatalf("mDNS is off in\n%s", printed)
		}
		if len(c.Site.Operators) != 1 {
			t.Fatalf("len(c.Site.Operators) = %v, want 1", len(c.Site.Operators))
		}
		g.addPorts()
		g.write("cistern.toml", printed+"[mqtt]\nlistener = []\n")
		g.start()
	}
	join := a.invitation()
	other.try(join).wantExit(exitFailed).wantStderr("belongs to another site")
	other.stop()
	other.try(join).wantExit(exitFailed).wantStderr("cistern site remove")
	other.run("site remove --yes").wantStdout("site key works until it is rotated")
	other.run(join)
	other.start()
	other.awaitInSync(2) // although bootstrap_expect = 1 would let it form a site of its own
}

// The site config and the users of a standalone gateway stay when it becomes a site, and reach the other gateways.
func TestSiteInheritsConfigAndUsers(t *testing.T) {
	t.Parallel()
	a, b := newMember(t, "a"), newMember(t, "b")
	a.write("cistern.toml", listener)
	a.run("operator")
	a.start()
	a.run("config set log.level=warn --force")
	a.run("user add press-7 --generate")
	a.stop()

	a.addPorts()
	a.run("site init --install --config cistern.toml --site plant-7")
	a.start()
	a.run("status").wantStdout("CONFIG_INVALID")
	a.try("site invite").wantExit(exitFailed).wantStderr("new gateways would admit no clients")
	a.awaitStatus(func(d *api.Document) bool { return slices.Equal(d.Site.UsersUnsigned, []string{"press-7"}) }, "the user to be stored")
	a.run("user sign --yes")
	a.write("acl", "topic #")
	a.run("config set mqtt.acl_file=acl --yes").wantNoStdout("^-level")

	b.addPorts()
	b.run(a.invitation())
	b.start()
	b.awaitStatus(func(d *api.Document) bool { return setup.HasSiteConfig(d, 1) }, "the site config at the new gateway")
	b.run("config show").wantStdout(`^level = "warn" +# site config$`)
	b.run("user").wantStdout("^press-7$")
}

// copyKeyFrom configures g to join the site of another gateway without an invitation.
func (g *realGateway) copyKeyFrom(other *realGateway) {
	gossip := regexp.MustCompile(`gossip = (.*)`).FindStringSubmatch(other.content("gateway.toml"))[1]
	g.addPorts()
	g.write("site.key", other.content("site.key"))
	g.write("cistern.toml", listener+"[site]\nkey_file = 'site.key'\njoin = ["+gossip+"]\n")
}

// newMemberWithACL returns a stopped standalone gateway whose site config has an ACL.
func newMemberWithACL(t *testing.T, name string) *realGateway {
	g := newMember(t, name)
	g.write("cistern.toml", listener)
	g.write("acl", "topic sensor/#")
	g.run("operator")
	g.start()
	g.run("config set mqtt.acl_file=acl --yes --force")
	g.awaitStatus(func(d *api.Document) bool { return setup.HasSiteConfig(d, 1) }, "the end of the rollout")
	g.stop()
	return g
}

// admits waits until g has decided whether it admits clients.
func (g *realGateway) admits() (admits bool) {
	g.awaitStatus(func(d *api.Document) bool {
		admits = len(d.MQTT.Listeners) > 0
		return admits || slices.ContainsFunc(d.Health, func(w api.ActiveWarning) bool {
			return w.Code == api.ListenerDown && strings.Contains(w.Detail, "from before the site")
		})
	}, "the gateway to admit or refuse clients")
	return admits
}

// The ACL of a gateway that founds a site protects its topics on the other gateways too.
func TestNewGatewayWaitsForInheritedConfig(t *testing.T) {
	for _, founders := range []string{"1", "2"} {
		t.Run(founders+" founders", func(t *testing.T) {
			t.Parallel()
			a, b := newMemberWithACL(t, "a"), newMember(t, "b")
			a.addPorts()
			a.write("cistern.toml", a.run("site init --gateways "+founders).stdout+listener)
			awaitReady := a.launch()
			b.copyKeyFrom(a)
			b.write("cistern.toml", b.content("cistern.toml")+"bootstrap_expect = 2\n")
			b.start()
			awaitReady()
			if b.admits() {
				t.Fatal("the new gateway admits clients without the ACL")
			}
			b.write("operator.key", a.content("operator.key"))

			a.stop()
			b.restart()
			if b.admits() {
				t.Fatal("after restarting alone, the new gateway admits clients without the ACL")
			}
			b.try("config set log.level=warn --force").wantExit(exitFailed).wantStderr("from before the site")
			a.start()
			a.awaitInSync(2)
			a.run("config set log.level=warn --force")
			await.True(t, b.admits, "the new gateway to admit clients")
			b.run("config show").wantStdout(`^acl_file = .*# site config$`)
		})
	}
}

// If the only copy of the site config is lost, the site stays closed until an operator replaces it.
func TestInheritedConfigIsLost(t *testing.T) {
	t.Parallel()
	a, b, c := newMemberWithACL(t, "a"), newMember(t, "b"), newMember(t, "c")
	a.addPorts()
	a.write("cistern.toml", a.run("site init").stdout+listener)
	b.copyKeyFrom(a)
	c.copyKeyFrom(a)
	for _, awaitReady := range []func(){a.launch(), b.launch(), c.launch()} {
		awaitReady()
	}
	a.awaitInSync(3)
	a.stop()
	b.restart()
	c.restart()

	replacement := newMember(t, "a")
	replacement.copyKeyFrom(b)
	replacement.start()
	if replacement.admits() || b.admits() {
		t.Fatal("a gateway admits clients without the ACL")
	}
	b.awaitInSync(3)
	b.write("operator.key", a.content("operator.key"))
	b.write("empty.toml", "")
	b.run("config apply empty.toml --yes --force")
	for _, g := range []*realGateway{replacement, b, c} {
		await.True(t, g.admits, "the gateways to admit clients")
	}
}

// A gateway that brings a site config of its own does not close the site that it joins.
func TestInheritedConfigOfLaterGateway(t *testing.T) {
	t.Parallel()
	a, b := newMember(t, "a"), newMemberWithACL(t, "b")
	a.addPorts()
	a.write("cistern.toml", a.run("site init --gateways 1").stdout+listener)
	a.start()
	await.True(t, a.admits, "the first gateway to admit clients")
	b.copyKeyFrom(a)
	b.start()
	a.awaitInSync(2)
	a.restart()
	if !a.admits() || !b.admits() {
		t.Error("a gateway refuses clients")
	}
}

// A gateway needs only the site key to join, so the audit log can't rely on invitations. A replaced disk is a
// join too, and a restart is not.
func TestJoinsAreAudited(t *testing.T) {
	t.Parallel()
	a := newMember(t, "a")
	a.addPorts()
	a.write("cistern.toml", a.run("site init --gateways 1").stdout+"[mqtt]\nlistener = []\n")
	a.start()
	joins := func(name string) int {
		ids := map[string]bool{} // a record may be in the stream twice
		for line := range strings.Lines(a.try("audit --json").stdout) {
			var r audit.Record
			await.NoError(t, json.Unmarshal([]byte(line), &r))
			if r.Action == "site.join" && r.Who == "gateway "+name {
				ids[r.ID] = true
			}
		}
		return len(ids)
	}
	await.True(t, func() bool { return joins("a") == 1 }, "the record of the first gateway")
	a.restart()

	term := func() uint64 {
		hasLeader := func(d *api.Document) bool { return d.Site != nil && d.Site.Quorum.Leader != "" }
		return a.awaitStatus(hasLeader, "a Raft leader").Site.Quorum.Term
	}
	join := func(name string) *realGateway {
		before, termBefore := joins(name), term()
		g := newMember(t, name)
		g.copyKeyFrom(a)
		g.start()
		await.True(t, func() bool {
			added := joins(name) - before
			// A busy host can cause an election, and then no gateway may be the leader when it applies the join.
			return added >= 2 || (added == 1 && term() != termBefore)
		}, "the records of %s and of the leader", name)
		return g
	}
	join("b")
	join("c").stop()
	a.awaitStatus(func(d *api.Document) bool { return d.Site.Member("c").State != api.MemberAlive }, "c to be offline")
	join("c")
	if got := joins("a"); got != 1 {
		t.Errorf("got %d records for the first gateway, want 1", got)
	}
}
