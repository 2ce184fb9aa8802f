package client

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/url"
	"strings"
	"time"

	"cistern/bridge/auth/certs"
	"cistern/gossip/base/retry"
)

// Config configures a connection to a broker.
type Config struct {
	Address  string // host:port
	ClientID string
	// Fallbacks are alternative URLs for the broker, with the same scheme as the primary. Open tries them in
	// order if Address fails.
	Fallbacks []string
	User      string // empty for none
	Password  string
	TLS       *tls.Config // nil for plain TCP
	// ALPN is the protocol name to offer in the TLS handshake (RFC 7301). If it is empty, a default is
	// offered on port 443 and none on other ports.
	ALPN string

	Timeout time.Duration // applies to the TCP and TLS handshakes together, and separately to the wait for CONNACK
	Dial    Dialer

	serverNameFromURL bool // TLS.ServerName was derived from the URL by SetURL
}

// SetURL sets Address from a URL of the form mqtt://host[:1883], or mqtts://host[:8883] with TLS. If TLS has
// no ServerName, the broker's certificate is verified against the URL's host. It returns a [*url.Error] if
// the URL cannot be parsed.
func (c *Config) SetURL(text string) error {
	u, err := url.Parse(text)
	if err != nil {
		return err
	}
	port := "1883"
	if c.TLS != nil {
		port = "8883"
		c.TLS, c.serverNameFromURL = c.TLS.Clone(), c.TLS.ServerName == ""
		c.TLS.ServerName = cmp.Or(c.TLS.ServerName, u.Hostname())
	}
	c.Address = net.JoinHostPort(u.Hostname(), cmp.Or(u.Port(), port))
	return nil
}

// Open opens a TCP connection, and performs the TLS handshake if TLS is set. If every address fails, it
// returns the network or TLS error of the primary address.
func (c *Config) Open(ctx context.Context) (net.Conn, error) {
	nc, err := c.open(ctx)
	if err == nil {
		return nc, nil
	}
	for _, text := range c.Fallbacks {
		other := *c
		if c.serverNameFromURL {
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
	certs.AcceptCommonName(config)
	nc, err := c.openTLS(ctx, config)
	if isGuess := c.ALPN == "" && len(protocols) > 0; isGuess && rejectsALPN(err) { // an HTTPS proxy may reject protocols that it does not know
		config.NextProtos = nil
		nc, err = c.openTLS(ctx, config)
	}
	return nc, err
}

// ALPN protocol names.
const (
	alpnMQTT = "mqtt"           // registered with IANA; AWS IoT Core accepts it for custom authentication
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
	return []string{alpnAWS, alpnMQTT} // this may be AWS IoT Core behind a custom domain
}

// rejectsALPN reports whether err is a no_application_protocol alert from the server. It compares strings
// because package tls exports no type for received alerts.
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

// PortHint returns a hint to append to err if err shows that the broker closed the connection instead of
// responding to CONNECT. Otherwise it returns "".
func (c *Config) PortHint(err error) string {
	switch {
	case !retry.HungUp(err):
		return ""
	case c.TLS == nil:
		return ": if this port requires TLS, url must start with mqtts://"
	}
	return ": TLS works, but then the broker closes the connection: check the client certificate, the client id and the broker's policy"
}
