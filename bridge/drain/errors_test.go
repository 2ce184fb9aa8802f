package drain

import (
	"crypto/x509"
	"fmt"
	"strings"
	"testing"
)

// TestCertificateWithoutName checks that the hint for a certificate without a subjectAltName, as many
// tutorials produce, includes the command to create a valid one.
func TestCertificateWithoutName(t *testing.T) {
	for host, want := range map[string]string{
		"broker.plant.local": "-addext subjectAltName=DNS:broker.plant.local ",
		"10.0.0.7":           "-addext subjectAltName=IP:10.0.0.7 ",
		"fd00::7":            "-addext subjectAltName=IP:fd00::7 ",
	} {
		err := fmt.Errorf("connecting: %w", x509.HostnameError{Certificate: &x509.Certificate{}, Host: host})
		if got := reasonText(err); !strings.Contains(got, want) {
			t.Errorf("%s: got %q, want the option %q", host, got, want)
		}
	}
}
