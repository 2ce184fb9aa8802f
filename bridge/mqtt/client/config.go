package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"net/url"
	"strings"
	"time"

	"cistern/bridge/auth/certs"
	"cistern/gossip/base/retry"
)

// Config has the settings of a connection to a broker.
type Config struct {
	Address  string // host:port
	ClientID string
	// Fallbacks are the URLs of other addresses of the broker, with the scheme of the first. Open tries them in order if Address fails.
	Fallbacks []string
	User      string // empty for none
	Password  string
	TLS       *tls.Config // nil for plain TCP
	// ALPN is the protocol name in the TLS handshake (RFC 7301). If it is empty, only port 443 gets one: see protocols.
	ALPN string

	Timeout time.Duration // for TCP and TLS together, and again for CONNACK
	Dial    Dialer

	isNamedByURL bool // SetURL has set TLS.ServerName
}

// SetURL sets Address from a URL: mqtt://host[:1883], or with TLS mqtts://host[:8883]. If TLS has no
// ServerName, the broker's certificate must be for this host.
func (c *Config) SetURL(text string) error {
	u, err := url.Parse(text)
	if err != nil {
		return err
	}
	port := "1883"
	if c.TLS != nil {
		port = "8883"
		c.TLS, c.isNamedByURL = c.TLS.Clone(), c.TLS.ServerName == ""
		c.TLS.ServerName = cmp.Or(c.TLS.ServerName, u.Hostname())
	}
	c.Address = net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), port))
	return nil
}

// Open opens the TCP connection, and the TLS connection if TLS is set. If all addresses fail, it returns the error of the first.
func (c *Config) Open(ctx context.Context) (net.Conn, error) {
	nc, err := c.open(ctx)
	if err == nil {
		return nc, nil
	}
	for _, text := range c.Fallbacks {
		other := *c
		if c.isNamedByURL {
			other.TLS = c.TLS.Clone()
			other.TLS.ServerName = ""
		}
		if other.SetURL(text) != nil {
			continue
		}
		if nc, err := other.open(ctx); err == nil {
			return nc, nil
		}
	}
	return nil, err
}

func (c *Config) open(ctx context.Context) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, c.Timeout)
	defer cancel()
	if c.TLS == nil {
		return c.Dial.Dial(ctx, "tcp", c.Address)
	}
	protocols := c.protocols()
	config := c.TLS.Clone()
	config.NextProtos = protocols
	nc, err := c.openTLS(ctx, config)
	if isGuess := c.ALPN == "" && len(protocols) > 0; isGuess && rejectsALPN(err) { // a proxy for HTTPS may know only its own protocols
		config.NextProtos = nil
		nc, err = c.openTLS(ctx, config)
	}
	if wrong, ok := errors.AsType[x509.HostnameError](err); ok && config.RootCAs != nil && hasOnlyCommonName(wrong.Certificate, config.ServerName) {
		certs.CheckNameWith(config, func(leaf *x509.Certificate) bool { return hasOnlyCommonName(leaf, config.ServerName) })
		return c.openTLS(ctx, config)
	}
	return nc, err
}

// hasOnlyCommonName reports whether a certificate has the host as its common name, and no alternative names. Go rejects these, but
// Mosquitto accepts them, and most guides for a private CA produce them. Public CAs do not, so Open accepts them only from ca_file.
func hasOnlyCommonName(leaf *x509.Certificate, host string) bool {
	return len(leaf.DNSNames)+len(leaf.IPAddresses) == 0 && strings.EqualFold(leaf.Subject.CommonName, host)
}

// ALPN protocol names.
const (
	alpnMQTT = "mqtt"           // registered with IANA; AWS IoT Core takes it for custom authentication
	alpnAWS  = "x-amzn-mqtt-ca" // AWS IoT Core with a client certificate
)

// protocols returns the ALPN names to offer. A server on port 443 needs one to tell MQTT from HTTPS.
func (c *Config) protocols() []string {
	isAWS := strings.HasSuffix(c.TLS.ServerName, ".amazonaws.com") || strings.HasSuffix(c.TLS.ServerName, ".amazonaws.com.cn")
	switch {
	case c.ALPN != "":
		return []string{c.ALPN}
	case !strings.HasSuffix(c.Address, ":443"):
		return nil
	case len(c.TLS.Certificates) == 0:
		return []string{alpnMQTT}
	case isAWS:
		return []string{alpnAWS}
	}
	return []string{alpnAWS, alpnMQTT} // AWS IoT Core may have a custom domain
}

// rejectsALPN reports whether err is a server's alert no_application_protocol. Package tls exports no type for received alerts.
func rejectsALPN(err error) bool {
	const noApplicationProtocol = tls.AlertError(120)
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Err.Error() == noApplicationProtocol.Error()
}

func (c *Config) openTLS(ctx context.Context, config *tls.Config) (net.Conn, error) {
	nc, err := c.Dial.Dial(ctx, "tcp", c.Address)
	if err != nil {
		return nil, err
	}
	t := tls.Client(nc, config.Clone())
	if err := t.HandshakeContext(ctx); err != nil {
		nc.Close()
		return nil, err
	}
	return t, nil
}

// PortHint returns advice if the broker has closed a connection from Open with err, instead of responding to CONNECT. Otherwise
// it returns "".
func (c *Config) PortHint(err error) string {
	switch {
	case !retry.HungUp(err):
		return ""
	case c.TLS == nil:
		return ": if this port requires TLS, url has to begin with mqtts://"
	}
	return ": TLS works, but then the broker closes the connection: check the client certificate, the client id and the broker's policy"
}
