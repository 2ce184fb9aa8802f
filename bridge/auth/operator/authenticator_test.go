package operator

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"errors"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/transport/sitekey"
)

// connect returns the gateway's side of a TLS connection whose client presents a certificate with the given
// name and key.
func connect(t *testing.T, name string, own ed25519.PrivateKey) tls.ConnectionState {
	t.Helper()
	site, err := sitekey.Generate()
	await.NoError(t, err)
	gateway, err := site.TLS("gateway-1")
	await.NoError(t, err)
	client, err := site.TLSWithKey(name, own)
	await.NoError(t, err)
	left, right := net.Pipe()
	defer left.Close()
	defer right.Close()
	c, s := tls.Client(left, client), tls.Server(right, gateway)
	done := make(chan error, 1)
	go func() { done <- c.Handshake() }()
	await.NoError(t, errors.Join(s.Handshake(), <-done))
	return s.ConnectionState()
}

func TestAuthenticator(t *testing.T) {
	anna, ben := newKey(t, "anna"), newKey(t, "ben")
	_, other, err := ed25519.GenerateKey(rand.Reader)
	await.NoError(t, err)
	configured := &Authenticator{Keys: PublicKeys{anna.Public()}, File: filepath.Join(t.TempDir(), "operator")}
	first := &Authenticator{File: filepath.Join(t.TempDir(), "operator")}
	for _, test := range []struct {
		what   string
		auth   *Authenticator
		client string
		key    ed25519.PrivateKey
		want   string // part of the error; "" for none
	}{
		{"configured key", configured, operatorName, anna.private, ""},
		{"key that is not configured", configured, operatorName, ben.private, "not one of this gateway's (anna " + anna.Public().ID() + ")"},
		{"gateway", configured, "gateway-2", other, ErrNoKey.Error()},
		{"command without a key", configured, guestName, other, ErrNoKey.Error()},
		{"gateway, before the first operator", first, "gateway-2", other, ErrNoKey.Error()},
		{"first operator", first, operatorName, ben.private, ""},
		{"first operator again", first, operatorName, ben.private, ""},
		{"second operator", first, operatorName, anna.private, "not one of this gateway's (" + ben.Public().ID() + ")"},
	} {
		by, err := test.auth.Admit(connect(t, test.client, test.key))
		if (test.want == "" && err != nil) || (test.want != "" && (err == nil || !strings.Contains(err.Error(), test.want))) {
			t.Errorf("%s: got %q, %v, want an error with %q", test.what, by.Label(), err, test.want)
		}
	}
}
