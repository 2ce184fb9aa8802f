package mosquitto

import (
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/bridge/auth/certs/certstest"
	"cistern/gossip/base/await"
)

// tlsFiles returns names and texts for writeFiles: a root CA, an intermediate one, and a certificate from the latter.
func tlsFiles(t *testing.T) []string {
	read := func(path string) string {
		text, err := os.ReadFile(path)
		await.NoError(t, err)
		return string(text)
	}
	root := certstest.New(t, "root")
	middle := root.Intermediate("middle")
	cert, key := middle.Issue("gateway")
	_, otherKey := middle.Issue("other")
	return slices.Concat(securityFiles, []string{
		"root", read(root.File), "middle", read(middle.File), "both", read(root.File) + read(middle.File),
		"cert", read(cert), "fullchain", read(cert) + read(middle.File), "key", read(key), "otherkey", read(otherKey),
		"expired", read(root.Revoke()), "crl", read(root.RevokeUntil(time.Now().Add(time.Hour))), "other-ca", read(middle.Revoke()),
		"hashed/0123abcd.0", read(root.File), "unhashed/root.pem", read(root.File), "chain/0123abcd.0", read(middle.File),
		"two/0123abcd.0", read(root.File), "two/0123abce.0", read(middle.File),
	})
}

const (
	withTLS          = "listener 1; certfile fullchain; keyfile key; "
	withCertificates = withTLS + "require_certificate true # our devices; "
	withIdentity     = withCertificates + "use_identity_as_username true; "
)

func TestImportClientCertificates(t *testing.T) {
	files := tlsFiles(t)
	for _, test := range []listenerTest{
		{withIdentity + "cafile root; acl_file acl", ":1 acl=acl tls certificate=common_name", ""},
		{withCertificates + "cafile both; use_subject_as_username true", ":1 tls certificate=subject", ""},
		{withCertificates + "cafile root; password_file pw", ":1 users=pw tls certificate=none", ""},
		{anonymous + withCertificates + "cafile root", ":1 anonymous any-name tls certificate=none", ""},
		{withCertificates + "cafile root", ":1 closed", "listener"},
		{anonymous + withTLS + "cafile root; crlfile nowhere", ":1 anonymous any-name tls", ""},
		{anonymous + withTLS + "cafile root; use_identity_as_username true", ":1 closed", "use_identity_as_username"},
		{anonymous + withIdentity, ":1 closed", "require_certificate"},
		{anonymous + withIdentity + "cafile nowhere", ":1 closed", "cafile"},
		{anonymous + withIdentity + "cafile key", ":1 closed", "cafile"},
		{withIdentity + "cafile middle", ":1 closed", "cafile"},
		{withIdentity + "capath hashed", ":1 tls certificate=common_name", ""},
		{withIdentity + "capath hashed; cafile both", ":1 tls certificate=common_name", ""},
		{withIdentity + "capath unhashed", ":1 closed", "require_certificate"},
		{withIdentity + "capath two", ":1 tls certificate=common_name", "capath"},
		{withIdentity + "cafile root; crlfile crl", ":1 tls certificate=common_name crl", ""},
		{withIdentity + "cafile root; crlfile nowhere", ":1 closed", "crlfile"},
		{withIdentity + "cafile root; crlfile expired", ":1 closed", "crlfile"},
		{withIdentity + "cafile root; crlfile other-ca", ":1 closed", "crlfile"},
		{anonymous + "listener 1; certfile nowhere; keyfile key", ":1 closed", "certfile"},
		{anonymous + "listener 1; certfile cert; keyfile otherkey", ":1 closed", "keyfile"},
		{anonymous + "listener 1; cafile root; require_certificate true", ":1 closed", "cafile"},
		{anonymous + withTLS + "tls_keyform engine; tls_engine pkcs11", ":1 closed", "tls_keyform"},
	} {
		test.run(t, files...)
	}
}

func TestImportServesTheChain(t *testing.T) {
	files := tlsFiles(t)
	for _, lines := range []string{"certfile fullchain", "certfile fullchain\ncafile both", "certfile cert\ncafile middle", "certfile cert\ncapath chain",
		"certfile cert\ncapath two", "certfile cert\ncafile both\nrequire_certificate true"} {
		c, r := importFiles(t, append([]string{"m.conf", "allow_anonymous true\nlistener 1\nkeyfile key\n" + lines}, files...)...)
		checkDifferences(t, r)
		served, err := c.MQTT.Listeners[0].Open().Config().GetConfigForClient(nil)
		await.NoError(t, err)
		if n := len(served.Certificates[0].Certificate); n != 2 {
			t.Errorf("%s: the listener sends %d certificates, want its own and the intermediate one", lines, n)
		}
	}
}

func TestImportCiphers(t *testing.T) {
	files := tlsFiles(t)
	for _, test := range []struct{ lines, versions, suites, differences string }{
		{"", "", "default legacy", ""},
		{"tls_version tlsv1.2", "", "default legacy", ""},
		{"tls_version tlsv1.1", "", "default legacy", "tls_version"},
		{"tls_version tlsv1.3\nciphers RC4", "1.3", "", ""},
		{"ciphers HIGH:!kRSA:!SHA256", "", "default", ""},
		{"ciphers ECDHE-ECDSA-AES256-GCM-SHA384:DHE-RSA-AES256-SHA", "", "TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384", ""},
		{"ciphers AES128-SHA", "1.3", "", "ciphers"}, // the certificate is ECDSA
		{"ciphers DEFAULT:@SECLEVEL=4", "1.3", "", "ciphers"},
		{"ciphers_tls1.3 TLS_AES_256_GCM_SHA384", "1.2", "default legacy", "ciphers_tls1.3"},
		{"ciphers_tls1.3 TLS_AES_256_GCM_SHA384:TLS_CHACHA20_POLY1305_SHA256:TLS_AES_128_GCM_SHA256", "", "default legacy", ""},
	} {
		c, r := importFiles(t, append([]string{"m.conf", "allow_anonymous true\nlistener 1\ncertfile cert\nkeyfile key\n" + test.lines}, files...)...)
		checkDifferences(t, r, strings.Fields(test.differences)...)
		l := c.MQTT.Listeners[0]
		if versions, suites := strings.Join(l.Versions, " "), strings.Join(l.CipherSuites, " "); versions != test.versions || suites != test.suites {
			t.Errorf("%s: got the versions %q and the suites %q, want %q and %q", test.lines, versions, suites, test.versions, test.suites)
		}
	}
	listenerTest{anonymous + withTLS + "tls_version tlsv1.3; ciphers_tls1.3 TLS_AES_256_GCM_SHA384", ":1 closed", "ciphers_tls1.3; ciphers_tls1.3"}.run(t, files...)
}
