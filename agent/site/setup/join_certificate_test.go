package setup

import (
	"crypto/tls"
	"errors"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/config"
	"cistern/agent/site/invite"
	"cistern/bridge/auth/certs"
	"cistern/gossip/base/await"
	"cistern/gossip/transport/sitekey"
)

const tlsConfig = `
gateway.site = "plant"
site.key_file = "site.key"
status = { http = ":7612", cert_file = "tls.pem", key_file = "./tls.key" }
[[mqtt.listener]]
address = ":8883"
cert_file = "tls.pem"
key_file = "tls.key"
`

func newCA(t *testing.T, name string) *tls.Certificate {
	cert, key, err := certs.Request{CommonName: name, IsCA: true}.Create()
	await.NoError(t, err)
	ca, err := tls.X509KeyPair(cert, key)
	await.NoError(t, err)
	return &ca
}

func cardRequest(gateway string, ca *tls.Certificate) *certs.Request {
	r := certs.GatewayRequest(gateway, "plant-vip.local")
	r.Issuer = ca
	return &r
}

// dirWith returns a config directory with a certificate, unless r is nil.
func dirWith(t *testing.T, r *certs.Request) string {
	dir := t.TempDir()
	if r != nil {
		await.NoError(t, r.Issue(filepath.Join(dir, "tls.pem"), filepath.Join(dir, "tls.key")))
	}
	return dir
}

// offerOf returns what a gateway with this certificate sends, and its key.
func offerOf(t *testing.T, r *certs.Request) (o *invite.Offer, key []byte) {
	dir := dirWith(t, r)
	file := filepath.Join(dir, config.MainFile)
	await.NoError(t, errors.Join(os.WriteFile(file, []byte(tlsConfig), 0o600), os.WriteFile(filepath.Join(dir, "site.key"), sitekey.Key{1}.Line(), 0o600)))
	c, err := config.Load(file, "")
	await.NoError(t, err)
	o = new(invite.Offer)
	o.Config, o.Files, err = c.Shared()
	await.NoError(t, err)
	key, err = os.ReadFile(filepath.Join(dir, "tls.key"))
	await.NoError(t, err)
	return o, key
}

func TestInvitationLacksKeyOfOneGateway(t *testing.T) {
	ca := newCA(t, "site")
	for name, test := range map[string]struct {
		host *certs.Request
		want []string
	}{
		"an SD card":       {cardRequest("pi-1", ca), []string{"site.key", "tls.pem"}},
		"a stand-in":       {cardRequest("pi-1", nil), []string{"site.key", "tls.pem"}},
		"for all gateways": {&certs.Request{CommonName: "plant", Hosts: []string{"pi-1.local"}, Issuer: ca}, []string{"./tls.key", "site.key", "tls.key", "tls.pem"}},
	} {
		o, _ := offerOf(t, test.host)
		if diff := cmp.Diff(test.want, slices.Sorted(maps.Keys(o.Files))); diff != "" {
			t.Errorf("%s: files (-want +got):\n%s", name, diff)
		}
	}
}

func TestJoinHasItsOwnCertificate(t *testing.T) {
	ca := newCA(t, "site")
	for name, test := range map[string]struct {
		own                       *certs.Request
		hostSendsKey              bool
		wantStandIn, wantsWarning bool
	}{
		"a new gateway":          {wantStandIn: true, wantsWarning: true},
		"from version 0.10.0":    {hostSendsKey: true, wantStandIn: true, wantsWarning: true},
		"a card":                 {own: cardRequest("pi-2", ca)},
		"a card, from 0.10.0":    {own: cardRequest("pi-2", ca), hostSendsKey: true},
		"a second time":          {own: cardRequest("pi-2", nil), wantsWarning: true},
		"a card of another site": {own: cardRequest("pi-2", newCA(t, "other")), wantsWarning: true},
	} {
		t.Run(name, func(t *testing.T) {
			offer, hostKey := offerOf(t, cardRequest("pi-1", ca))
			if test.hostSendsKey {
				offer.Files["tls.key"] = hostKey
			}
			j := &Join{Gateway: &Gateway{File: filepath.Join(dirWith(t, test.own), config.MainFile)}, Offer: offer}
			files, err := j.makeFiles()
			await.NoError(t, err)
			untrusted, err := j.ownCertificates("pi-2", files)
			await.NoError(t, err)
			if got := strings.Join(untrusted, " "); (got == "tls.pem") != test.wantsWarning {
				t.Errorf("got a warning about %q, want one: %t", got, test.wantsWarning)
			}
			if !test.wantStandIn {
				if files["tls.pem"] != nil || files["tls.key"] != nil {
					t.Error("the gateway's certificate is replaced")
				}
				return
			}
			pair, err := tls.X509KeyPair(files["tls.pem"], files["tls.key"])
			await.NoError(t, err)
			if !certs.IsStandIn(pair.Leaf) || pair.Leaf.VerifyHostname("pi-2.local") != nil {
				t.Errorf("got a certificate for %q from %s, want a stand-in for pi-2", pair.Leaf.DNSNames, pair.Leaf.Issuer)
			}
		})
	}
}
