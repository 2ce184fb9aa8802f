package mqtt

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/problem"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
)

// startTLS starts a server with a certificate issued by a.
func startTLS(t *testing.T, a *certstest.CA, change ...func(*setup)) *gateway {
	return start(t, append([]func(*setup){func(c *setup) {
		l := &c.Listeners[0]
		l.CertFile, l.KeyFile = a.Issue("gateway")
		l.CertificateUser = certs.CommonName
	}}, change...)...)
}

// secure adds TLS to a client's connection.
func (c *client) secure(config *tls.Config) *client {
	if config.ServerName == "" {
		config.ServerName = "localhost"
	}
	c.nc = tls.Client(c.nc, config)
	c.in = packet.NewReader(c.nc, packet.MaxRemainingLength, nil)
	return c
}

func TestTLS(t *testing.T) {
	a := certstest.New(t, "authority")
	g := autoCommit(startTLS(t, a))
	c := g.dial(packet.V5).secure(&tls.Config{RootCAs: a.Pool})
	c.sendConnect("press-7")
	c.subscribe("plant/#", 1)
	for id := range uint16(50) {
		c.publish("plant/a", 1, id+1, withPayload(make([]byte, 1<<(id%15))))
	}
	for acks, messages := 0, 0; acks < 50 || messages < 50; {
		switch h, body, err := c.next(); {
		case err != nil:
			t.Fatal(err)
		case h.Type == packet.TypePuback:
			acks++
		default:
			var p packet.Publish
			c.check(p.Decode(c.v, h.Flags, body))
			c.sendAck(packet.TypePuback, p.PacketID)
			messages++
		}
	}

	// New connections use the new certificate. Existing connections stay open.
	a.Issue("gateway")
	renewed := certstest.Load(t, g.listeners[0].config.CertFile, g.listeners[0].config.KeyFile).Leaf
	await.True(t, func() bool {
		nc := tls.Client(g.open(), &tls.Config{RootCAs: a.Pool, ServerName: "localhost"})
		defer nc.Close()
		return nc.Handshake() == nil && nc.ConnectionState().PeerCertificates[0].Equal(renewed)
	}, "the new certificate")
	c.ping()
	c.write((&packet.Disconnect{}).AppendTo(nil, packet.V5))
	c.expectClosed()
}

// plainAlerts is a client connection that replaces everything after the ClientHello with an unencrypted
// "unknown CA" alert. OpenSSL sends that alert when it rejects a certificate in TLS 1.3.
type plainAlerts struct{ net.Conn }

func (p *plainAlerts) Write(b []byte) (int, error) {
	if b[0] == 22 { // a handshake message
		return p.Conn.Write(b)
	}
	const alertUnknownCA = 48 // RFC 8446, section 6.2
	_, err := p.Conn.Write([]byte{21, 3, 3, 0, 2, 2, alertUnknownCA})
	return len(b), err
}

// A failed TLS handshake is reported with its reason.
func TestTLSFailuresAreReported(t *testing.T) {
	a, other := certstest.New(t, "authority"), certstest.New(t, "other authority")
	at := func(year int) func() time.Time {
		return func() time.Time { return time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC) }
	}
	issued := func(a *certstest.CA, name string, change ...func(*x509.Certificate)) []tls.Certificate {
		cert, key := a.Issue(name, change...)
		return []tls.Certificate{certstest.Load(t, cert, key)}
	}
	needsCertificate := func(c *setup) { c.Listeners[0].CAFile, c.Listeners[0].ClientCertificate = a.File, certs.Required }
	noChange := func(*setup) {}
	for name, tc := range map[string]struct {
		change func(*setup)
		config *tls.Config
		reason string
	}{
		"clock in the past":   {noChange, &tls.Config{RootCAs: a.Pool, Time: at(1970)}, "the device's clock may be wrong"},
		"clock in the future": {noChange, &tls.Config{RootCAs: a.Pool, Time: at(2100)}, "the device's clock may be wrong"},
		"unknown CA":          {noChange, &tls.Config{}, `it may not know the CA "CN=authority"`},
		"another name":        {noChange, &tls.Config{RootCAs: a.Pool, ServerName: "gateway.example"}, "a name that is not in the certificate (localhost 127.0.0.1)"},
		"old TLS":             {noChange, &tls.Config{RootCAs: a.Pool, MinVersion: tls.VersionTLS10, MaxVersion: tls.VersionTLS11}, "does not support TLS 1.2 or 1.3"},
		"old cipher suites": {noChange, &tls.Config{RootCAs: a.Pool, MaxVersion: tls.VersionTLS12, CipherSuites: []uint16{tls.TLS_RSA_WITH_AES_128_CBC_SHA}},
			`ECDSA certificate: for an old device, set cipher_suites = ["default", "legacy"]`},
		"no client certificate":      {needsCertificate, &tls.Config{RootCAs: a.Pool}, "it has no client certificate"},
		"client of another CA":       {needsCertificate, &tls.Config{RootCAs: a.Pool, Certificates: issued(other, "press-7")}, `its certificate (CN=press-7) is signed by "CN=other authority"`},
		"expired client certificate": {needsCertificate, &tls.Config{RootCAs: a.Pool, Certificates: issued(a, "press-8", func(c *x509.Certificate) { c.NotAfter = time.Now().Add(-time.Minute) })}, "was valid until"},
		"client without a name":      {needsCertificate, &tls.Config{RootCAs: a.Pool, Certificates: issued(a, "press-9", func(c *x509.Certificate) { c.Subject.CommonName = "" })}, "has no user name"},
	} {
		t.Run(name, func(t *testing.T) {
			g := startTLS(t, a, tc.change)
			if len(tc.config.Certificates) > 0 { // otherwise Go does not send certificates from unknown CAs
				tc.config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &tc.config.Certificates[0], nil }
			}
			c := g.dial(packet.V5).secure(tc.config)
			connect := packet.Connect{Version: packet.V5, CleanStart: true, ClientID: []byte("press-7")}
			_, _ = c.nc.Write(connect.AppendTo(nil)) // fails if the handshake fails
			g.expectProblem(problem.Problem{Kind: problem.DevicesRejected, Address: "127.0.0.1", Reason: "... " + tc.reason})
			c.nc.Close()
		})
	}
	t.Run("alert in plain text", func(t *testing.T) {
		g := startTLS(t, a)
		c := g.dial(packet.V5)
		c.nc = &plainAlerts{c.nc}
		if err := c.secure(&tls.Config{}).nc.(*tls.Conn).Handshake(); err == nil {
			t.Fatal("the client trusts an unknown CA")
		}
		g.expectProblem(problem.Problem{Kind: problem.DevicesRejected, Reason: "... it rejected this listener's certificate"})
		c.nc.Close()
	})
	for sent, reason := range map[string]string{
		"\x10\x0d\x00\x04MQTT\x04\x02": "it speaks MQTT without encryption, but this listener needs TLS",
		"GET / HTTP/1.1\r\n\r\n":       "it speaks HTTP or WebSocket without encryption",
		"hello, is this a printer?":    "it does not speak TLS",
	} {
		g := startTLS(t, a)
		c := g.dial(packet.V5)
		c.write([]byte(sent))
		if got := g.wantProblem(); !strings.Contains(got.Reason, reason) {
			t.Errorf("%q: got %+v, want the reason %s", sent, got, reason)
		}
		c.nc.Close()
	}
}

// A client's certificate supplies its user name, so no password is needed.
func TestCertificateUser(t *testing.T) {
	a := certstest.New(t, "authority")
	cert, key := a.Issue("press-7", func(c *x509.Certificate) { c.NotBefore = time.Now().Add(24 * time.Hour) }) // not valid yet, since the gateway's clock may be wrong
	device := &tls.Config{RootCAs: a.Pool, Certificates: []tls.Certificate{certstest.Load(t, cert, key)}}
	for _, tc := range []struct {
		field  string
		config *tls.Config
		want   packet.Reason
	}{
		{certs.CommonName, device, packet.Success},
		{certs.CommonName, &tls.Config{RootCAs: a.Pool}, packet.NotAuthorized},
		{certs.NoUser, device, packet.NotAuthorized},
	} {
		g := startTLS(t, a, func(c *setup) {
			l := &c.Listeners[0]
			l.CAFile, l.ClientCertificate, l.CertificateUser = a.File, certs.Optional, tc.field
			c.Auth = &userList{}
			l.UserAsClientID = true
		})
		c := g.dial(packet.V5).secure(tc.config.Clone())
		c.expectConnack(tc.want, "anything")
		isPress := func(d status.Device) bool { return d.Client == "press-7" && d.User == "press-7" }
		if tc.want == packet.Success && !slices.ContainsFunc(slices.Collect(g.Devices()), isPress) {
			t.Error("client id or user is not press-7")
		}
		c.nc.Close()
	}
}

func TestCertificateProblems(t *testing.T) {
	a := certstest.New(t, "authority")
	g := startTLS(t, a)
	cert := certstest.Load(t, g.listeners[0].config.CertFile, g.listeners[0].config.KeyFile).Leaf
	for _, tc := range []struct {
		before time.Duration
		want   string
	}{{31 * 24 * time.Hour, ""}, {29 * 24 * time.Hour, problem.CertificateExpiring}, {-time.Second, problem.CertificateUnusable}} {
		got := ""
		for _, problem := range g.fileProblems(cert.NotAfter.Add(-tc.before)) {
			got += problem.Kind
		}
		if got != tc.want {
			t.Errorf("%s before the expiry: got %q, want %q", tc.before, got, tc.want)
		}
	}
	if err := os.WriteFile(g.listeners[0].config.CertFile, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	g.expectProblem(problem.Problem{Kind: problem.FileInvalid, Reason: "... stays in use"})
}

// The server must be able to close the connection of a device that is not reading without blocking, because
// it holds a lock at that point.
func TestTLSCloseNeverBlocks(t *testing.T) {
	a := certstest.New(t, "authority")
	g := startTLS(t, a)
	clientEnd, serverEnd := net.Pipe()
	nc := g.listeners[0].open(serverEnd)
	done := make(chan error, 1)
	go func() {
		_, err := nc.Read(make([]byte, 1))
		done <- err
	}()
	device := tls.Client(clientEnd, &tls.Config{RootCAs: a.Pool, ServerName: "localhost"})
	if err := device.Handshake(); err != nil {
		t.Fatal(err)
	}
	if _, err := device.Write([]byte{1}); err != nil {
		t.Fatal(err)
	}
	if err := await.Value(t, done, "the handshake"); err != nil {
		t.Fatal(err)
	}
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		nc.Close() // writing to a pipe without a reader would block
	}()
	await.Value(t, closed, "Close")
}

// A device starts a TLS handshake and never reads the response. The handshake times out.
func TestHandshakeTimeout(t *testing.T) {
	cert, key := certstest.New(t, "authority").Issue("gateway")
	synctest.Test(t, func(t *testing.T) {
		clientEnd, serverEnd := net.Pipe()
		server := certs.Server{CertFile: cert, KeyFile: key}
		l := &listener{certs: server.Open()}
		l.tls = l.certs.Config()
		device := blockedReader{clientEnd, make(chan struct{})}
		go tls.Client(device, &tls.Config{ServerName: "localhost"}).Handshake()
		if _, err := l.open(serverEnd).Read(make([]byte, 1)); !errors.Is(err, os.ErrDeadlineExceeded) {
			t.Errorf("the handshake failed with %v, want a timeout", err)
		}
		close(device.released)
	})
}

// blockedReader is a connection whose Read blocks until released is closed.
type blockedReader struct {
	net.Conn
	released chan struct{}
}

func (b blockedReader) Read([]byte) (int, error) {
	<-b.released
	return 0, io.EOF
}
