package preflight

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"cistern/gossip/base/human"
)

// DialFunc opens a TCP connection.
type DialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// Trace observes the connections to one server. Set the exported fields, connect using the functions that
// Dial and TLS return, and then call Passed or Failure.
type Trace struct {
	Section  string // config section, such as "uplink.kafka"
	ViaProxy bool   // a proxy resolves the name and connects

	mu      sync.Mutex
	usesTLS bool
	last    attempt
}

// attempt records how far a connection attempt got.
type attempt struct {
	address string // empty if nothing was dialed
	dialErr error
	remote  net.Addr             // nil if there is no TCP connection
	tls     *tls.ConnectionState // nil until the server's certificate is verified
}

// Dial wraps dial so that its attempts are traced. If dial is nil, a net.Dialer is used.
func (t *Trace) Dial(dial DialFunc) DialFunc {
	if dial == nil {
		dial = new(net.Dialer).DialContext
	}
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		t.set(attempt{address: address, dialErr: context.DeadlineExceeded}) // the caller may give up before dial returns
		nc, err := dial(ctx, network, address)
		if err != nil {
			t.set(attempt{address: address, dialErr: err})
			return nil, err
		}
		t.set(attempt{address: address, remote: nc.RemoteAddr()})
		return nc, nil
	}
}

func (t *Trace) set(a attempt) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.last = a
}

// TLS wraps config so that its handshakes are traced. If config is nil or returns nil, TLS is off and config
// is returned unchanged.
func (t *Trace) TLS(config func() *tls.Config) func() *tls.Config {
	if config == nil || config() == nil {
		return config
	}
	t.usesTLS = true
	return func() *tls.Config {
		c := config().Clone()
		verify := c.VerifyConnection
		c.VerifyConnection = func(state tls.ConnectionState) error {
			if verify != nil {
				if err := verify(state); err != nil {
					return err
				}
			}
			t.mu.Lock()
			defer t.mu.Unlock()
			t.last.tls = &state
			return nil
		}
		return c
	}
}

// HasTLS reports whether the last connection verified the server's certificate.
func (t *Trace) HasTLS() bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.last.tls != nil
}

// The subjects of the connection setup steps.
const (
	DNS            = "DNS"
	Connection     = "connection"
	TLS            = "TLS"
	Authentication = "authentication"
)

// Passed returns the steps before authentication that the last connection passed. failure is the result of
// Failure, or nil.
func (t *Trace) Passed(failure *Finding) (passed []Finding) {
	t.mu.Lock()
	defer t.mu.Unlock()
	a := &t.last
	if a.remote == nil {
		return nil
	}
	host, _, _ := net.SplitHostPort(a.address)
	ip, _, _ := net.SplitHostPort(a.remote.String())
	name := host + " is " + ip
	route := a.address
	if _, err := netip.ParseAddr(host); err == nil {
		name = "not needed for " + host
	} else if t.ViaProxy {
		name = "the proxy resolves " + host
	}
	if t.ViaProxy {
		route += ", through the proxy"
	}
	passed = []Finding{{Subject: DNS, Text: name}, {Subject: Connection, Text: route}}
	switch {
	case failure != nil && failure.Subject == Connection:
		return passed[:1]
	case failure != nil && failure.Subject == TLS:
		return passed
	case a.tls != nil:
		return append(passed, Finding{Subject: TLS, Text: fmt.Sprintf("%s; the certificate is valid until %s",
			tls.VersionName(a.tls.Version), a.tls.PeerCertificates[0].NotAfter.Format(time.DateOnly))})
	case failure == nil:
		return append(passed, Finding{Subject: TLS, Text: "off, so records are not encrypted"})
	}
	return passed
}

// Failure returns a finding for the step at which the last connection failed with err. The caller supplies
// what only the protocol can tell: step is TLS, Authentication or Connection, and fix is the sink's hint, if
// it has one.
func (t *Trace) Failure(err error, step, fix string) *Finding {
	t.mu.Lock()
	defer t.mu.Unlock()
	a := &t.last
	text := human.OneLine(err.Error())
	failed := func(step string, fixes ...string) *Finding {
		return &Finding{Result: Failed, Subject: step, Text: text, Fix: cmp.Or(fixes...)}
	}
	credentials := fmt.Sprintf("check the credentials in [%s]", t.Section)
	isTimeout := errors.Is(err, context.DeadlineExceeded) || errors.Is(err, os.ErrDeadlineExceeded)
	switch {
	case a.address == "": // a token is requested before dialing
		return failed(Authentication, fix, credentials)
	case errors.As(a.dialErr, new(*net.DNSError)):
		return failed(DNS, fmt.Sprintf("check the name in [%s], the name servers in /etc/resolv.conf, and that the link is up", t.Section))
	case a.dialErr != nil && t.ViaProxy:
		return failed(Connection, fmt.Sprintf("check [uplink.proxy], and the address in [%s]", t.Section))
	case a.dialErr != nil:
		return failed(Connection, fmt.Sprintf("check the address in [%s], that the link is up and the broker runs, and that firewalls allow TCP to %s", t.Section, a.address))
	case CertificateHint(err) != "":
		return failed(TLS, CertificateHint(err))
	case isTimeout:
		text = fmt.Sprintf("%s accepts a connection, but does not respond in time", a.address)
		return failed(Connection, fmt.Sprintf("check the port and the use of TLS in [%s], any proxy or firewall on the way, and whether the link drops large packets", t.Section))
	case t.usesTLS && a.tls == nil:
		return failed(TLS, fmt.Sprintf("check that this is the broker's port for TLS, and the options in [%s.tls]", t.Section))
	case step == Authentication:
		return failed(step, fix, credentials)
	}
	return failed(step, fix, fmt.Sprintf("check the address in [%s], and read the broker's log", t.Section))
}

// RoundTrip returns the finding for the measured latency of a small request.
func RoundTrip(d time.Duration) Finding {
	return Finding{Subject: "round trip", Text: Milliseconds(d)}
}

// Milliseconds formats a round-trip time.
func Milliseconds(d time.Duration) string {
	if d < time.Millisecond {
		return "under 1 ms"
	}
	return fmt.Sprintf("%d ms", d.Milliseconds())
}
