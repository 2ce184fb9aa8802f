package client

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"testing"

	"cistern/bridge/auth/certs/certstest"
	"cistern/gossip/base/await"
)

func TestALPN(t *testing.T) {
	certFile, keyFile := certstest.New(t, "ca").Issue("broker")
	certificates := []tls.Certificate{certstest.Load(t, certFile, keyFile)}
	const aws = "mqtts://a1-ats.iot.eu-central-1.amazonaws.com"
	for name, test := range map[string]struct {
		url, alpn      string
		hasCertificate bool
		accepted       []string // protocols that the server accepts; nil if it ignores ALPN
		offers         string   // protocols offered in each handshake
		fails          bool
	}{
		"AWS":                     {url: aws + ":443", hasCertificate: true, offers: "[[x-amzn-mqtt-ca]]"},
		"AWS with a password":     {url: aws + ":443", offers: "[[mqtt]]"},
		"default port":            {url: aws, hasCertificate: true, offers: "[[]]"},
		"custom domain":           {url: "mqtts://iot.example.com:443", hasCertificate: true, offers: "[[x-amzn-mqtt-ca mqtt]]"},
		"HTTPS proxy":             {url: "mqtts://example.com:443", accepted: []string{"h2"}, offers: "[[mqtt] []]"},
		"configured":              {url: "mqtts://example.com:8443", alpn: "own", accepted: []string{"own"}, offers: "[[own]]"},
		"configured and rejected": {url: "mqtts://example.com:443", alpn: "own", accepted: []string{"h2"}, offers: "[[own]]", fails: true},
	} {
		t.Run(name, func(t *testing.T) {
			hellos := make(chan []string, 2)
			server := &tls.Config{Certificates: certificates, NextProtos: test.accepted, SessionTicketsDisabled: true,
				GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
					hellos <- hello.SupportedProtos
					return nil, nil
				}}
			c := Config{TLS: &tls.Config{InsecureSkipVerify: true}, ALPN: test.alpn, Timeout: await.Limit} //nolint:gosec // the hosts are made up
			if test.hasCertificate {
				c.TLS.Certificates = certificates
			}
			c.Dial = func(context.Context, string, string) (net.Conn, error) {
				near, far := net.Pipe()
				t.Cleanup(func() { near.Close() })
				go tls.Server(far, server).HandshakeContext(t.Context())
				return near, nil
			}
			await.NoError(t, c.SetURL(test.url))
			if _, err := c.Open(t.Context()); (err != nil) != test.fails {
				t.Fatalf("got error %v, want error: %v", err, test.fails)
			}
			var offers [][]string
			for len(hellos) > 0 {
				offers = append(offers, <-hellos)
			}
			if got := fmt.Sprint(offers); got != test.offers {
				t.Errorf("got offers %s, want %s", got, test.offers)
			}
		})
	}
}
