package kafka

import (
	"crypto/tls"
	"errors"
	"net"
	"testing"

	"cistern/bridge/auth/certs/certstest"
	"cistern/gossip/base/await"
)

// A load balancer whose brokers are down hangs up during the handshake, just as a port without TLS does.
func TestOutageIsNotBlamedOnTLS(t *testing.T) {
	certFile, keyFile := certstest.New(t, "data center").Issue("kafka")
	server := &tls.Config{Certificates: []tls.Certificate{certstest.Load(t, certFile, keyFile)}}
	c := New(Config{TLS: func() *tls.Config { return &tls.Config{InsecureSkipVerify: true} }})
	defer c.Close()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	await.NoError(t, err)
	defer l.Close()
	handshake := func(brokerIsUp bool) error {
		near, err := net.Dial("tcp", l.Addr().String())
		await.NoError(t, err)
		defer near.Close()
		far, err := l.Accept()
		await.NoError(t, err)
		go func() {
			defer far.Close()
			if brokerIsUp {
				tls.Server(far, server).Handshake()
			}
		}()
		_, err = c.startTLS(await.Context(t), near, l.Addr().String())
		return err
	}

	if err := handshake(false); !errors.Is(err, ErrNoTLS) {
		t.Errorf("before the first handshake: got %v, want %v", err, ErrNoTLS)
	}
	await.NoError(t, handshake(true))
	if err := handshake(false); err == nil || errors.Is(err, ErrNoTLS) || errors.Is(err, ErrAuth) {
		t.Errorf("after a successful handshake: got %v, want a network error", err)
	}
}
