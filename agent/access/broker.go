package access

import (
	"cmp"
	"crypto/x509"
	"net"
	"os"
	"slices"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/mqtt"
)

// BrokerOf returns where the devices of a gateway with this config connect. Of several listeners it takes the first.
func BrokerOf(c *config.Config) (e api.Broker) {
	var cert *x509.Certificate
	for _, l := range slices.Backward(c.MQTT.Listeners) {
		if !takesRemotePasswords(&l) || l.WebSocket {
			continue
		}
		_, port, _ := net.SplitHostPort(l.Address) // the config is valid
		if l.CertFile == "" {
			e.PlainPort = port
			continue
		}
		e.TLSPort = port
		cert, _ = l.Server.Open().Certificate() // the status reports the error
	}
	if e == (api.Broker{}) {
		return e
	}
	if vip := c.Site.VIP(); vip.IsValid() {
		e.VIP = vip.Addr().String()
	}
	hostname, _ := os.Hostname()
	e.Host = cmp.Or(e.VIP, hostname)
	if c.IsSite() && c.Site.MDNS {
		e.Host = c.VIPName()
	}
	e.Host = acceptedName(cert, e.Host)
	return e
}

func takesRemotePasswords(l *mqtt.Listener) bool {
	return l.Passwords != mqtt.RejectPasswords && !l.Loopback() && !l.NeedsCertificate()
}

// acceptedName returns host, or else a name for which devices accept the certificate, which may be nil.
func acceptedName(cert *x509.Certificate, host string) string {
	switch {
	case cert == nil || cert.VerifyHostname(host) == nil:
		return host
	case len(cert.DNSNames) > 0:
		return cert.DNSNames[0]
	case len(cert.IPAddresses) > 0:
		return cert.IPAddresses[0].String()
	}
	return host // such as the placeholder in the directory of a site with SD cards
}
