package certs

import (
	"crypto"
	"crypto/rand"
	"crypto/rsa"
	"crypto/tls"
	"net"
	"testing"
	"time"

	"cistern/gossip/base/await"
)

// waitingConn adds up how long reading and writing take. On a pipe, that is the time for which the peer computes.
type waitingConn struct {
	net.Conn
	waited time.Duration
}

func (c *waitingConn) Read(b []byte) (int, error) {
	defer c.add(time.Now())
	return c.Conn.Read(b)
}

func (c *waitingConn) Write(b []byte) (int, error) {
	defer c.add(time.Now())
	return c.Conn.Write(b)
}

func (c *waitingConn) add(start time.Time) { c.waited += time.Since(start) }

// BenchmarkHandshake reports what a full handshake of a small device costs the gateway, with each kind of key.
func BenchmarkHandshake(b *testing.B) {
	rsaKey, err := rsa.GenerateKey(rand.Reader, 2048)
	await.NoError(b, err)
	for name, key := range map[string]crypto.Signer{"ECDSA": nil, "RSA": rsaKey} {
		certPEM, keyPEM, err := Request{Key: key}.Create()
		await.NoError(b, err)
		pair, err := tls.X509KeyPair(certPEM, keyPEM)
		await.NoError(b, err)
		server := &tls.Config{Certificates: []tls.Certificate{pair}}
		device := &tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12, CurvePreferences: []tls.CurveID{tls.CurveP256}}
		b.Run(name, func(b *testing.B) {
			var busy time.Duration
			for b.Loop() {
				near, far := net.Pipe()
				done := make(chan error)
				go func() { done <- tls.Client(far, device).Handshake() }()
				c := &waitingConn{Conn: near}
				start := time.Now()
				await.NoError(b, tls.Server(c, server).Handshake())
				busy += time.Since(start) - c.waited
				await.NoError(b, <-done)
			}
			b.ReportMetric(float64(busy.Microseconds())/float64(b.N), "gateway-µs/op")
		})
	}
}
