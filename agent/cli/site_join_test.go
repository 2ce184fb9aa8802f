package cli

import (
	"crypto/x509"
	"net"
	"strings"
	"testing"

	"cistern/agent/config"
	"cistern/bridge/auth/certs/certstest"
	mqttserver "cistern/bridge/mqtt"
)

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
