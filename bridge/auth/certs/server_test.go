package certs_test

import (
	"crypto/tls"
	"crypto/x509"
	"net/url"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/certs/certstest"
)

// The next connection uses the certificate from the new files. If they are invalid, the previous certificate
// stays in use.
func TestReloaderUsesNewFiles(t *testing.T) {
	a := certstest.New(t, "authority")
	synctest.Test(t, func(t *testing.T) {
		var files certs.Server
		files.CertFile, files.KeyFile = a.Issue("gateway")
		k := files.Open()
		check := func(name string, want *x509.Certificate, wantErr string) {
			t.Helper()
			time.Sleep(time.Second) // the files are checked once a second
			c, err := k.Config().GetConfigForClient(nil)
			if err != nil || c.Certificates[0].Leaf.SerialNumber.Cmp(want.SerialNumber) != 0 {
				t.Errorf("%s: wrong certificate, %v", name, err)
			}
			if _, err := k.Certificate(); (err == nil) != (wantErr == "") || (err != nil && !strings.Contains(err.Error(), wantErr)) {
				t.Errorf("%s: error %v, want %q", name, err, wantErr)
			}
		}
		first := certstest.Load(t, files.CertFile, files.KeyFile).Leaf
		check("initially", first, "")
		a.Issue("gateway")
		second := certstest.Load(t, files.CertFile, files.KeyFile).Leaf
		check("renewed", second, "")
		for _, broken := range []string{"", "-----BEGIN CERTIFICATE-----\nMIIB"} {
			if err := os.WriteFile(files.CertFile, []byte(broken), 0o600); err != nil {
				t.Fatal(err)
			}
			check("half written", second, "stays in use")
		}
		if err := os.Remove(files.CertFile); err != nil {
			t.Fatal(err)
		}
		check("removed", second, "no such file")
		a.Issue("gateway")
		check("valid again", certstest.Load(t, files.CertFile, files.KeyFile).Leaf, "")
	})
	k := certs.Server{CertFile: "no", KeyFile: "no"}.Open()
	if _, err := k.Config().GetConfigForClient(nil); err == nil {
		t.Error("a listener without files has a certificate")
	}
}

func TestCertificateUser(t *testing.T) {
	cert := &x509.Certificate{DNSNames: []string{"press-7.plant"}, URIs: []*url.URL{{Scheme: "urn", Opaque: "press-7"}}}
	cert.Subject.CommonName = "press-7"
	state := &tls.ConnectionState{PeerCertificates: []*x509.Certificate{cert}}
	for field, want := range map[string]string{certs.CommonName: "press-7", certs.DNSName: "press-7.plant", certs.URI: "urn:press-7", certs.NoUser: "", certs.Email: "has no user name"} {
		s := certs.Server{CertificateUser: field}
		got, err := s.User(state)
		if got != want && (err == nil || !strings.Contains(err.Error(), want)) {
			t.Errorf("%s: %q, %v", field, got, err)
		}
		if got, err := s.User(&tls.ConnectionState{}); got != "" || err != nil {
			t.Errorf("%s without a certificate: %q, %v", field, got, err)
		}
	}
}
