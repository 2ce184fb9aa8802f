//go:build e2e

package site

import (
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/bridge/auth/operator"
	"cistern/gossip/base/await"
)

// robbedSite is a two-node site with an operator, whose standby was stolen. Since then the operator has changed
// users and the ACL. The thief has promoted the standby, and is not on the site's network yet.
type robbedSite struct {
	*guardedSite
	primary, thief *Gateway
	id             string          // of the site
	logins         map[string]bool // whether each "user:password" must be valid
}

func startRobbedSite(t *testing.T) *robbedSite {
	t.Parallel()
	key, err := operator.Generate("ben")
	must(t, err)
	site := startSiteWith(t, 2, &Site{toml: Stream(0, 0), siteTOML: fmt.Sprintf("operators = [%q]\n", key.Public())})
	must(t, key.Save(filepath.Join(site.dir, "ben")))
	s := &robbedSite{guardedSite: &guardedSite{Site: site, T: t}, primary: site.Gateways[0], thief: site.Gateways[1], logins: map[string]bool{}}

	d, err := s.primary.Status(t.Context())
	must(t, err)
	s.id = d.Site.ID

	s.logins[s.addUser("changed")] = false
	s.logins[s.addUser("removed")] = false
	s.logins[s.addUser("unchanged")] = true
	acl := filepath.Join(s.dir, "acl")
	must(t, os.WriteFile(acl, []byte("topic readwrite #"), 0o600))
	must(t, s.try("ben", s.primary, "config set --yes --force mqtt.acl_file="+acl))
	awaitUsers(t, site, "changed removed unchanged")
	must(t, s.AwaitInSync(await.Context(t)))

	s.thief.Kill()
	must(t, s.Net.Cut(s.primary.Host, s.thief.Host))
	s.logins[s.addUser("changed")] = true
	s.logins[s.addUser("added")] = true
	must(t, s.try("ben", s.primary, "user remove removed"))
	s.setACL(s.primary)
	s.awaitACL(s.primary)
	s.attack(s.primary)

	_, err = s.thief.Run("site", "remove", s.primary.Gateway.Name, "--yes")
	must(t, err)
	return s
}

// addUser returns "user:password".
func (s *robbedSite) addUser(name string) string {
	out, err := s.primary.Run("user", "add", name, "--generate", "--operator-key", filepath.Join(s.dir, "ben"))
	must(s, err)
	password := regexp.MustCompile(`(?m)^\S+$`).FindString(out) // the other lines are from stderr
	return name + ":" + password
}

// connectThief starts the stolen gateway on the site's network.
func (s *robbedSite) connectThief() {
	must(s, s.Net.EndCuts())
	must(s, s.thief.Start(s.Context()))
}

// logIn reports whether g accepts a "user:password". It repeats the attempt until g responds.
func (s *robbedSite) logIn(g *Gateway, login string) bool {
	user, password, _ := strings.Cut(login, ":")
	body := fmt.Sprintf("\x00\x04MQTT\x04\xc2\x00\x00\x00\x00\x00%c%s\x00%c%s", len(user), user, len(password), password)
	var connack [4]byte
	poll(s, func() bool {
		c, err := s.DeviceHost.dial(s.Context(), net.JoinHostPort(g.IP, mqttPort))
		if err != nil {
			return false
		}
		defer c.Close()
		_ = c.SetDeadline(time.Now().Add(await.Limit))
		_, _ = fmt.Fprintf(c, "\x10%c%s", len(body), body)
		_, err = io.ReadFull(c, connack[:])
		const serverUnavailable = 3
		return err == nil && connack[3] != serverUnavailable
	}, "%s to respond to a CONNECT", g.Gateway.Name)
	return connack[3] == 0
}

// checkAccess checks that g has the operator's latest users and ACL.
func (s *robbedSite) checkAccess(g *Gateway, when string) {
	s.Helper()
	s.awaitACL(g)
	got := map[string]bool{}
	for login := range s.logins {
		got[login] = s.logIn(g, login)
	}
	if diff := cmp.Diff(s.logins, got); diff != "" {
		s.Errorf("valid passwords at %s %s (-want +got):\n%s", g.Gateway.Name, when, diff)
	}
}

// restartPrimary cuts the primary's power.
func (s *robbedSite) restartPrimary() {
	s.primary.Kill()
	must(s, s.primary.Start(s.Context()))
}

// checkPrimaryStays waits until the primary sees the thief's site, and checks that it goes on leading its own.
func (s *robbedSite) checkPrimaryStays(when string) {
	s.Helper()
	awaitState(s.T, s.primary, "the thief's site", func(d *api.Document) bool {
		return d.Site.ID != s.id || (d.Site.Conflict != "" && d.Site.Quorum.HasQuorum && len(d.MQTT.Listeners) > 0)
	})
	must(s, s.try("ben", s.primary, "user add another --generate"))
	s.checkAccess(s.primary, when)
	d, err := s.primary.Status(s.Context())
	must(s, err)
	if d.Site.ID != s.id {
		s.Fatalf("%s, the primary is in the site %q, want %q", when, d.Site.ID, s.id)
	}
}

// A primary does not follow a standby that was removed: neither while it is alone, nor beside its new standby.
func TestStolenStandbyWasRemoved(t *testing.T) {
	s := startRobbedSite(t)
	must(t, s.try("ben", s.primary, "site remove --yes "+s.thief.Gateway.Name))
	s.connectThief()
	s.checkPrimaryStays("without a standby")
	s.restartPrimary()
	s.checkPrimaryStays("after a restart")

	must(t, s.thief.Terminate())
	standby, err := s.Add(2, s.siteTOML)
	must(t, err)
	must(t, standby.Start(t.Context()))
	s.attack(standby)
	s.checkAccess(standby, "after it has joined")
	s.connectThief()
	s.checkPrimaryStays("beside a new standby")

	// Now the primary can't tell the thief from its standby.
	standby.Kill()
	s.awaitFollower()
	s.checkAccess(s.primary, "after it has stepped down")
}

func (s *robbedSite) awaitFollower() {
	s.Helper()
	awaitState(s.T, s.primary, "the thief as the primary", func(d *api.Document) bool {
		return d.Site.Primary() == s.thief.Gateway.Name && len(d.MQTT.Listeners) > 0
	})
}

// A primary follows a standby that was not removed, but keeps what the operator has signed.
func TestStolenStandbyWasNotRemoved(t *testing.T) {
	s := startRobbedSite(t)
	s.connectThief()
	s.awaitFollower()
	s.checkAccess(s.primary, "after it has stepped down")
	s.thief.Kill()
	s.restartPrimary()
	s.checkAccess(s.primary, "after a restart without the thief")
	awaitState(t, s.primary, "the thief to be down", func(d *api.Document) bool { return d.Site.CheckPromotion(s.thief.Gateway.Name) == nil })
	_, err := s.primary.Run("site", "remove", s.thief.Gateway.Name, "--yes")
	must(t, err)
	s.checkAccess(s.primary, "after it was promoted again")
}
