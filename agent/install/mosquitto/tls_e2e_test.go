//go:build e2e

package mosquitto

import (
	"crypto/tls"
	"os/exec"
	"slices"
	"strings"
	"testing"

	"cistern/gossip/base/await"
)

func TestCipherListsMeanTheSameInOpenSSL(t *testing.T) {
	if _, err := exec.LookPath("openssl"); err != nil {
		t.Skip("openssl is not installed")
	}
	lists := []string{
		"DEFAULT", "DEFAULT:!aNULL:!eNULL:!LOW:!EXPORT:!SSLv2:@STRENGTH", "HIGH:!aNULL:!MD5:!RSA", "MEDIUM", "COMPLEMENTOFDEFAULT", "EECDH+AESGCM:EDH+AESGCM",
		"AES256+EECDH,AES128-SHA ECDHE+aRSA+CHACHA20", "ECDHE+RSA", "ALL:-AES128:AES128-SHA", "ALL:!AES128:AES128-SHA", "+AES:kRSA", "AES:+SHA", "ALL:!SHA384:!AEAD",
		"AES128-SHA:DEFAULT", "ecdhe:AES128-SHA", "DEFAULT:-ALL:ECDSA", "ALL:!CAMELLIA:!ARIA:!AESCCM:!DH:!PSK",
	}
	keywords := []string{"ALL", "HIGH"}
	for _, s := range openSSLSuites {
		keywords = append(append(keywords, strings.Fields(s.keywords)...), s.name)
	}
	slices.Sort(keywords)
	for _, list := range append(lists, slices.Compact(keywords)...) {
		output, _ := exec.Command("openssl", "ciphers", "-stdname", list).Output() // it fails if the list selects nothing
		ids, err := selectSuites(list)
		await.NoError(t, err)
		for _, s := range openSSLSuites {
			name := tls.CipherSuiteName(s.id)
			if got, want := slices.Contains(ids, s.id), slices.Contains(strings.Fields(string(output)), name); got != want {
				t.Errorf("%s: %s is selected: %v, in OpenSSL: %v", list, name, got, want)
			}
		}
	}
}
