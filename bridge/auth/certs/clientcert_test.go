package certs

import (
	"crypto/rsa"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"math/big"
	"testing"

	"cistern/bridge/auth/certs/certstest"
)

func TestCertificatesThatOpenSSLRejects(t *testing.T) {
	ca := certstest.New(t, "ca")
	certType := func(bits byte) func(*x509.Certificate) {
		return func(c *x509.Certificate) {
			c.ExtraExtensions = []pkix.Extension{{Id: oidNetscapeCertType, Value: []byte{3, 2, 6, bits}}}
		}
	}
	for name, test := range map[string]struct {
		change   func(*x509.Certificate)
		accepted bool
	}{
		"no key usage":      {func(c *x509.Certificate) { c.KeyUsage = 0 }, true},
		"key encipherment":  {func(c *x509.Certificate) { c.KeyUsage = x509.KeyUsageKeyEncipherment }, false},
		"nsCertType client": {certType(0x80), true},
		"nsCertType server": {certType(0x40), false},
	} {
		certFile, keyFile := ca.Issue("press", test.change)
		err := trustStore{roots: ca.Pool}.verify([]*x509.Certificate{certstest.Load(t, certFile, keyFile).Leaf})
		if (err == nil) != test.accepted {
			t.Errorf("%s: got %v, want it accepted: %t", name, err, test.accepted)
		}
	}
	if checkClientCert(&x509.Certificate{PublicKey: &rsa.PublicKey{N: new(big.Int).Lsh(big.NewInt(1), 1023)}}) == nil {
		t.Error("a 1024-bit RSA key was accepted")
	}
}

func TestUserIsTheFirstCommonName(t *testing.T) {
	certFile, keyFile := certstest.New(t, "ca").Issue("press", func(c *x509.Certificate) {
		c.Subject = pkix.Name{ExtraNames: []pkix.AttributeTypeAndValue{{Type: oidCommonName, Value: "bob"}, {Type: oidCommonName, Value: "alice"}}}
	})
	state := tls.ConnectionState{PeerCertificates: []*x509.Certificate{certstest.Load(t, certFile, keyFile).Leaf}}
	if user, err := (&Server{CertificateUser: CommonName}).User(&state); user != "bob" {
		t.Errorf("got the user %q, %v, want bob", user, err)
	}
}
