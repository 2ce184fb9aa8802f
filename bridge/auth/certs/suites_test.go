package certs_test

import (
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/asn1"
	"os"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/certs/certstest"
	"cistern/gossip/base/await"
)

func TestVersionsAndCipherSuites(t *testing.T) {
	const modern, old = tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256, tls.TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256
	a := certstest.New(t, "authority")
	cert, key := a.Issue("gateway")
	clients := map[string]*tls.Config{
		"1.1":    {MinVersion: tls.VersionTLS10, MaxVersion: tls.VersionTLS11},
		"1.3":    {MinVersion: tls.VersionTLS13},
		"modern": {MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{modern}},
		"old":    {MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{old}},
		"rc4":    {MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{tls.TLS_ECDHE_ECDSA_WITH_RC4_128_SHA}},
	}
	for _, test := range []struct{ versions, suites, want string }{
		{"", "", "1.3 modern"},
		{"", "default legacy", "1.3 modern old"},
		{"", tls.CipherSuiteName(old), "1.3 old"},
		{"1.3", "default legacy", "1.3"},
		{"1.2", "", "modern"},
	} {
		synctest.Test(t, func(t *testing.T) {
			k := certs.Server{CertFile: cert, KeyFile: key, Versions: strings.Fields(test.versions), CipherSuites: strings.Fields(test.suites)}.Open()
			var got []string
			for name, client := range clients {
				client = client.Clone()
				client.InsecureSkipVerify = true // the synctest bubble has a fake clock
				if _, _, err := handshake(k, k.Config(), client); err == nil {
					got = append(got, name)
				}
			}
			if slices.Sort(got); strings.Join(got, " ") != test.want {
				t.Errorf("%+v: these clients connected: %q", test, got)
			}
		})
	}
	for _, name := range []string{"AES128-SHA", "TLS_RSA_WITH_RC4_128_SHA", "TLS_RSA_WITH_3DES_EDE_CBC_SHA", "TLS_AES_128_GCM_SHA256"} {
		if _, err := certs.Suites([]string{name}); err == nil {
			t.Errorf("%s is accepted", name)
		}
	}
}

// A client that trusts only the root can connect, even after the certificate is renewed by a different
// intermediate CA.
func TestChainFile(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		root, dir := certstest.New(t, "root"), t.TempDir()
		files := certs.Server{CertFile: dir + "/cert.pem", KeyFile: dir + "/privkey.pem", ChainFile: dir + "/chain.pem"}
		var k *certs.Reloader
		for _, name := range []string{"first", "renewed"} {
			upper := root.Intermediate(name + " upper")
			lower := upper.Intermediate(name + " lower")
			cert, key := lower.Issue("gateway")
			join(t, files.CertFile, cert)
			join(t, files.KeyFile, key)
			join(t, files.ChainFile, root.File, upper.File, root.Intermediate("unrelated").File, lower.File)
			if k == nil {
				k = files.Open()
			}
			time.Sleep(time.Second)
			var sent []string
			client := &tls.Config{RootCAs: root.Pool, ServerName: "localhost", VerifyConnection: func(s tls.ConnectionState) error {
				for _, c := range s.PeerCertificates {
					sent = append(sent, c.Subject.CommonName)
				}
				return nil
			}}
			_, _, err := handshake(k, k.Config(), client)
			if want := []string{"gateway", name + " lower", name + " upper"}; err != nil || !slices.Equal(sent, want) {
				t.Errorf("got %v and the chain %q, want %q", err, sent, want)
			}
		}
	})
}

// join concatenates files into the file named to, and returns the combined contents.
func join(t *testing.T, to string, files ...string) (text []byte) {
	for _, file := range files {
		part, err := os.ReadFile(file)
		await.NoError(t, err)
		text = append(text, part...)
	}
	await.NoError(t, os.WriteFile(to, text, 0o600))
	return text
}

func TestSubjectMatchesOpenSSL(t *testing.T) {
	if _, err := exec.LookPath("openssl"); err != nil {
		t.Skip("openssl is not installed")
	}
	email := pkix.AttributeTypeAndValue{Type: asn1.ObjectIdentifier{1, 2, 840, 113549, 1, 9, 1}, Value: "a@b.example"}
	a := certstest.New(t, "authority")
	for _, subject := range []pkix.Name{
		{CommonName: "press-7", Organization: []string{"Acme"}, Country: []string{"DE"}, Province: []string{"S"}, Locality: []string{"L"}},
		{CommonName: "press,O=Acme", OrganizationalUnit: []string{"b", "a"}, SerialNumber: "7", StreetAddress: []string{"s"}, PostalCode: []string{"1"}},
		{CommonName: `#a+"b" <c>;\ `, Organization: []string{" Müller"}, ExtraNames: []pkix.AttributeTypeAndValue{email}},
	} {
		file, key := a.Issue("client", func(c *x509.Certificate) { c.Subject = subject })
		want, err := exec.Command("openssl", "x509", "-in", file, "-noout", "-subject", "-nameopt", "RFC2253").Output()
		await.NoError(t, err)
		state := &tls.ConnectionState{PeerCertificates: []*x509.Certificate{certstest.Load(t, file, key).Leaf}}
		if got, err := (&certs.Server{CertificateUser: certs.Subject}).User(state); "subject="+got+"\n" != string(want) {
			t.Errorf("got %q (%v), want %q", got, err, want)
		}
	}
}
