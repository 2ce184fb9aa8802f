package client

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"testing"

	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/certs/certstest"
	"cistern/gossip/base/await"
)

func TestNegotiate(t *testing.T) {
	denied := ConnackError(5)
	for name, c := range map[string]struct {
		responses map[Protocol][]error // the last one repeats; empty means accepted
		attempts  string
		err       error
	}{
		"MQTT 5":                 {attempts: "[5]"},
		"wrong password":         {map[Protocol][]error{V5: {denied}}, "[5]", denied},
		"old Mosquitto":          {map[Protocol][]error{V5: {ErrUnsupported}}, "[5 3.1.1-bridge]", nil},
		"another old broker":     {map[Protocol][]error{V5: {ErrUnsupported}, V311Bridge: {ErrUnsupported}}, "[5 3.1.1-bridge 3.1.1]", nil},
		"starting broker":        {map[Protocol][]error{V5: {io.EOF, nil}}, "[5 3.1.1-bridge closed 5]", nil},
		"closes silently":        {map[Protocol][]error{V5: {io.EOF}, V311Bridge: {io.EOF}}, "[5 3.1.1-bridge 3.1.1 closed 3.1.1-bridge 3.1.1 closed 5 3.1.1]", nil},
		"denies the bridge flag": {map[Protocol][]error{V5: {ErrUnsupported}, V311Bridge: {denied}}, "[5 3.1.1-bridge 3.1.1 closed 3.1.1-bridge 3.1.1]", nil},
		"closes, then denies":    {map[Protocol][]error{V5: {io.EOF}, V311Bridge: {io.EOF}, V311: {denied}}, "[5 3.1.1-bridge 3.1.1]", denied},
	} {
		var attempts []Protocol
		_, err := Negotiate(Auto.Candidates(true), func(p Protocol) (_ struct{}, err error) {
			attempts = append(attempts, p)
			if next := c.responses[p]; len(next) > 0 {
				err, c.responses[p] = next[0], next[min(1, len(next)-1):]
			}
			return struct{}{}, err
		}, func(struct{}) { attempts = append(attempts, "closed") })
		if got := fmt.Sprint(attempts); got != c.attempts || !errors.Is(err, c.err) {
			t.Errorf("%s: got %s and %v, want %s and %v", name, got, err, c.attempts, c.err)
		}
	}
}

// The broker's certificate must be signed by a trusted CA, regardless of how its name is verified.
func TestBrokerCertificate(t *testing.T) {
	ca, other := certstest.New(t, "ca"), certstest.New(t, "other")
	issue := func(by *certstest.CA, commonName string, names ...string) tls.Certificate {
		cert, key := by.Issue(commonName, func(c *x509.Certificate) { c.DNSNames, c.IPAddresses = names, nil })
		return certstest.Load(t, cert, key)
	}
	for name, c := range map[string]struct {
		certificate       tls.Certificate
		skipsName, wantOK bool
		isFallback        bool // the host is a fallback address
	}{
		"usual":                              {certificate: issue(ca, "x", "broker"), wantOK: true},
		"only a common name":                 {certificate: issue(ca, "broker"), wantOK: true},
		"another common name":                {certificate: issue(ca, "x")},
		"common name with alternative names": {certificate: issue(ca, "broker", "x")},
		"common name from another CA":        {certificate: issue(other, "broker")},
		"name not checked":                   {certificate: issue(ca, "x", "x"), skipsName: true, wantOK: true},
		"name not checked, another CA":       {certificate: issue(other, "broker", "broker"), skipsName: true},
		"fallback":                           {certificate: issue(ca, "x", "broker"), isFallback: true, wantOK: true},
		"fallback with the primary's name":   {certificate: issue(ca, "x", "down"), isFallback: true},
	} {
		t.Run(name, func(t *testing.T) {
			l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{c.certificate}})
			await.NoError(t, err)
			defer l.Close()
			go func() {
				for conn, err := l.Accept(); err == nil; conn, err = l.Accept() {
					io.Copy(io.Discard, conn)
					conn.Close()
				}
			}()
			config, url := Config{Timeout: await.Limit}, "mqtts://broker"
			config.TLS, err = certs.Client{Enabled: true, CAFile: ca.File, SkipHostnameCheck: c.skipsName}.Load()
			await.NoError(t, err)
			config.Dial = func(_ context.Context, _, address string) (net.Conn, error) {
				if address != "broker:8883" {
					return nil, errors.New("down")
				}
				return net.Dial("tcp", l.Addr().String())
			}
			if c.isFallback {
				url, config.Fallbacks = "mqtts://down", []string{url}
			}
			await.NoError(t, config.SetURL(url))
			conn, err := config.Open(t.Context())
			if err == nil {
				conn.Close()
			}
			if (err == nil) != c.wantOK {
				t.Errorf("got error %v, want success: %t", err, c.wantOK)
			}
		})
	}
}
