package cli

import (
	"crypto/x509"
	"fmt"
	"maps"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/site/setup"
	"cistern/bridge/auth/certs/certstest"
	mqttserver "cistern/bridge/mqtt"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
)

// newMember returns the directory of a gateway with a name and ports of its own.
func newMember(t *testing.T, name string) *script {
	s := newScript(t)
	s.unpack(fmt.Sprintf("-- gateway.toml --\n[gateway]\nname = %q\n", name))
	s.unpack(fmt.Sprintf("-- ports --\n[site]\ngossip = '127.0.0.1:%d'\nlisten = %q\n", porttest.Number(t), porttest.Reserve(t)))
	return s
}

func (s *script) content(name string) string {
	text, err := os.ReadFile(filepath.Join(s.dir, name))
	await.NoError(s, err)
	return string(text)
}

// addPorts adds the ports to the overlay. A gateway without a site can't have them.
func (s *script) addPorts() {
	s.unpack("-- gateway.toml --\n" + s.content("gateway.toml") + s.content("ports"))
}

func (s *script) invitation() string {
	s.run("", "cistern site invite")
	return regexp.MustCompile(`cistern site join \S+`).FindString(s.stdout)
}

func (s *script) retain(topic, payload string) {
	client, err := s.device()
	if err != nil || awaitResponse(client.Publish(topic, 1, true, payload)) != nil {
		s.Fatal("publish", err)
	}
	client.Disconnect(0)
}

// awaitRetained waits until a new subscriber gets these retained messages.
func (s *script) awaitRetained(want map[string]string) {
	s.Helper()
	client, err := s.device()
	await.NoError(s, err)
	defer client.Disconnect(0)
	var mu sync.Mutex
	got := map[string]string{}
	await.True(s, func() bool {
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

func (s *script) awaitInSync(gateways int) {
	s.Helper()
	await.True(s, func() bool {
		d, err := s.status()
		if err != nil {
			return false
		}
		has, lacks := setup.CountInSync(d)
		return has > 0 && lacks == 0 && strings.HasPrefix(quorumLine(d.Site), fmt.Sprintf("%d of %[1]d ", gateways))
	}, "the gateway to be in sync")
}

// Two standalone gateways become a site and keep their retained messages. They find each other without mDNS
// or the join option, even after a restart. An empty gateway replaces a third one. In the end one remains.
func TestInitAndJoin(t *testing.T) {
	t.Parallel()
	const listener = "[[mqtt.listener]]\naddress = '127.0.0.1:0'\n"
	a, b := newMember(t, "a"), newMember(t, "b")
	a.run("a", "start\n-- cistern.toml --\n# a comment\n[mqtt]\nacl_file = 'rules/acl'\n"+listener+"-- rules/acl --\ntopic readwrite #\n")
	b.run("b", "start\n-- cistern.toml --\n"+listener)
	a.retain("both", "a")
	a.retain("only/a", "a")
	b.retain("both", "b")
	b.retain("only/b", "b")
	a.addPorts()
	a.run("a", `kill
		cistern site init --install --config cistern.toml --site plant-7
		stdout '^Users and retained messages go to the site'
		mode site.key 0600
		start
		! cistern site init --install --config cistern.toml
		stderr 'has a \[site\] already'`)
	a.awaitRetained(map[string]string{"both": "a", "only/a": "a"})

	join := a.invitation() + " --config cistern.toml"
	b.addPorts()
	b.run("b", "stop\n"+join+"\nstdout 'acl, cistern.toml, site.key, upgrade.pub'\nmode site.key 0600\nstart")
	b.awaitInSync(2)
	b.awaitRetained(map[string]string{"both": "a", "only/a": "a", "only/b": "b"})
	if got, want := b.content("cistern.toml"), strings.Replace(a.content("cistern.toml"), "'rules/acl'", `"acl"`, 1); got != want {
		t.Errorf("got\n%s\nwant\n%s", got, want)
	}
	b.run("b", join+"\nstdout 'has the same files as a'")
	a.unpack("-- rules/acl --\ntopic read #\n")
	b.run("b", join+"\nstdout ': acl.$'")
	own := b.content("upgrade.pub")
	a.unpack("-- upgrade.pub --\nof a thief\n")
	d := newMember(t, "d")
	d.addPorts()
	unpinned := regexp.MustCompile(`-\w{24}`).ReplaceAllString(join, "")
	d.run("d", "! "+join+"\nstderr 'is not the one that the code was made for'\n"+unpinned+"\nstdout '^Warning: the code was made without upgrade.pub'")
	if _, err := os.Stat(filepath.Join(d.dir, "upgrade.pub")); err == nil {
		t.Error("a new gateway has taken the inviting gateway's upgrade.pub")
	}
	if b.run("b", join+"\nstdout '^a has a different upgrade.pub'"); b.content("upgrade.pub") != own {
		t.Error("the inviting gateway has replaced upgrade.pub")
	}
	a.unpack("-- upgrade.pub --\n" + own)

	for range 2 {
		c := newMember(t, "c")
		c.addPorts()
		c.run("c", "! "+join+" --name b\nstderr 'the site has a gateway b, and it is running'\n"+join+"\nstart")
		c.awaitInSync(3)
		c.run("c", "stop")
		await.True(t, func() bool {
			d, err := a.status()
			return err == nil && d.Site.Member("c").State != api.MemberAlive
		}, "c to be offline")
	}

	a.run("a", "cistern site remove c --yes")
	b.run("b", "stop")
	a.run("a", "stop\nstart")
	b.run("b", "! "+join+"\nstderr 'the invitation has expired, or its gateway was restarted'\nstart")
	b.awaitInSync(2)

	// Without b there is no majority. The recovered site keeps its records.
	b.run("b", "stop")
	a.run("a", "stop\ncistern site remove b --yes\nstdout 'the only voter a'\nstart")
	await.True(t, func() bool { return a.cistern(succeeds, []string{"site", "remove", "b", "--yes"}) == nil }, "b to be removed")
	a.awaitRetained(map[string]string{"both": "a", "only/a": "a", "only/b": "b"})
}

// A user from a password file is removed on all gateways, and a restart with a copy of that file does not
// bring it back.
func TestRemoveUserOfCopiedFile(t *testing.T) {
	t.Parallel()
	a, b := newMember(t, "a"), newMember(t, "b")
	a.addPorts()
	b.addPorts()
	a.run("a", `cistern user add press --file users --generate
		cistern site init --install --config cistern.toml
		start
-- cistern.toml --
[mqtt]
password_file = "users"
listener = []
`)
	b.run("b", a.invitation()+" --config cistern.toml\nstart")
	b.awaitInSync(2)
	a.run("a", "cistern user remove press\nstdout 'press is removed'")
	b.run("b", "stop\nstart")
	b.awaitInSync(2)
	b.run("b", "cistern user\n! stdout 'press'")
	a.run("a", "! cistern user remove press\nstderr 'no such user'")
}

// The printed config works as it is. A gateway leaves its site for another only after site remove.
func TestInitPrintsConfiguration(t *testing.T) {
	t.Parallel()
	a, other := newMember(t, "a"), newMember(t, "other")
	a.run("a", "! cistern site init --gateways 0\nstderr '--gateways: '\n! cistern site init --operator x\nstderr '--operator: '")
	for _, s := range []*script{a, other} {
		s.run("", "cistern site init --site plant-7 --gateways 1")
		c, err := config.Parse("", []byte(s.stdout))
		if err != nil || c.Gateway.Site != "plant-7" || c.Site.BootstrapExpect != 1 || !c.Site.MDNS || len(c.Site.Operators) != 1 {
			t.Fatalf("got %+v, %v from\n%s", c.Site, err, s.stdout)
		}
		s.addPorts()
		s.run("", "start\n-- cistern.toml --\n"+s.stdout+"[mqtt]\nlistener = []\n")
	}
	join := a.invitation() + " --config cistern.toml"
	other.run("other", "! "+join+"\nstderr 'belongs to another site'\nstop\n! "+join+"\nstderr 'cistern site remove'\ncistern site remove --yes\n"+join+"\nstart")
	other.awaitInSync(2) // although bootstrap_expect = 1 would let it form a site of its own
}

// The site config and the users of a standalone gateway stay when it becomes a site, and reach the other gateways.
func TestSiteInheritsConfigAndUsers(t *testing.T) {
	t.Parallel()
	a, b := newMember(t, "a"), newMember(t, "b")
	a.run("a", "cistern operator\nstart\ncistern config set log.level=warn\ncistern user add press-7 --generate\nstop\n-- cistern.toml --\n[[mqtt.listener]]\naddress = '127.0.0.1:0'\n")
	a.addPorts()
	a.run("a", `cistern site init --install --config cistern.toml --site plant-7
start
cistern status
stdout SITE_CONFIG_INHERITED`)
	await.True(t, func() bool {
		d, err := a.status()
		return err == nil && slices.Equal(d.Site.UsersUnsigned, []string{"press-7"})
	}, "the user to be stored")
	a.run("a", `cistern user sign --yes
cistern config set mqtt.acl_file=acl --yes
! stdout '^-level'
-- acl --
topic #`)
	b.addPorts()
	b.run("b", a.invitation()+" --config cistern.toml\nstart")
	await.True(t, func() bool { d, err := b.status(); return err == nil && setup.HasSiteConfig(d, 1) }, "the site config at the new gateway")
	b.run("b", `cistern config show
stdout '^level = "warn" +# site config$'
cistern user
stdout '^press-7$'`)
}

func TestJoinWarnsOfACertificateForOtherGateways(t *testing.T) {
	ca := certstest.New(t, "plant")
	for host, wantsWarning := range map[string]bool{"pi-1": true, "10.0.0.11": true, "pi-2.plant.lan": false, "*.plant.lan": false, "10.0.0.12": false} {
		var c config.Config
		c.MQTT.Listeners = make([]mqttserver.Listener, 2) // one without TLS
		c.MQTT.Listeners[1].CertFile, c.MQTT.Listeners[1].KeyFile = ca.Issue("gw", func(c *x509.Certificate) {
			c.DNSNames, c.IPAddresses = []string{host}, nil
			if ip := net.ParseIP(host); ip != nil {
				c.DNSNames, c.IPAddresses = nil, []net.IP{ip}
			}
		})
		var out strings.Builder
		printUnnamed(&out, &c, "pi-2", "10.0.0.12")
		if got := out.Len() > 0; got != wantsWarning {
			t.Errorf("a certificate for %s: got %q, want a warning: %t", host, &out, wantsWarning)
		}
	}
}
