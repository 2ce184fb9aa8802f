package kafka

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/bridge/auth/certs"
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

// Both kinds of client verify the chain and the name of the broker that they dial, and not only of the first one.
func TestBrokerCertificate(t *testing.T) {
	ca, other := certstest.New(t, "ca"), certstest.New(t, "other")
	onlyCommonName := func(c *x509.Certificate) { c.DNSNames, c.IPAddresses = nil, nil }
	issue := func(by *certstest.CA, commonName string, change ...func(*x509.Certificate)) tls.Certificate {
		cert, key := by.Issue(commonName, append([]func(*x509.Certificate){onlyCommonName}, change...)...)
		return certstest.Load(t, cert, key)
	}
	const host = "b1.kafka.test"
	withHost := func(name string) func(*x509.Certificate) {
		return func(c *x509.Certificate) { c.DNSNames = []string{name} }
	}
	withCA := certs.Client{Enabled: true, CAFile: ca.File}
	for name, test := range map[string]struct {
		certificate tls.Certificate
		client      certs.Client
		accepted    []string // of host, b2.kafka.test and 10.0.0.1
	}{
		"alternative name":    {issue(ca, "x", withHost(host)), withCA, []string{host}},
		"common name":         {issue(ca, host), withCA, []string{host}},
		"upper case":          {issue(ca, "B1.Kafka.Test"), withCA, []string{host}},
		"wildcard":            {issue(ca, "*.kafka.test"), withCA, []string{host, "b2.kafka.test"}},
		"wildcard, too short": {issue(ca, "*.test"), withCA, nil},
		"address":             {issue(ca, "10.0.0.1"), withCA, []string{"10.0.0.1"}},
		"no name":             {issue(ca, ""), withCA, nil},
		"server_name":         {issue(ca, "x"), certs.Client{Enabled: true, CAFile: ca.File, ServerName: "x"}, []string{host, "b2.kafka.test", "10.0.0.1"}},
		"another host beside": {issue(ca, host, withHost("x")), withCA, nil},
		"an email beside":     {issue(ca, host, func(c *x509.Certificate) { c.EmailAddresses = []string{"a@kafka.test"} }), withCA, []string{host}},
		"another CA":          {issue(other, host), withCA, nil},
		"expired":             {issue(ca, host, func(c *x509.Certificate) { c.NotAfter = c.NotBefore }), withCA, nil},
		"only for clients":    {issue(ca, host, func(c *x509.Certificate) { c.ExtKeyUsage = c.ExtKeyUsage[1:] }), withCA, nil},
		"no ca_file":          {issue(ca, host), certs.Client{Enabled: true}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			cluster, err := kfake.NewCluster(kfake.NumBrokers(1), kfake.TLS(&tls.Config{Certificates: []tls.Certificate{test.certificate}}))
			await.NoError(t, err)
			defer cluster.Close()
			config, err := test.client.Load()
			await.NoError(t, err)
			dial := func(ctx context.Context, network, _ string) (net.Conn, error) {
				return new(net.Dialer).DialContext(ctx, network, cluster.ListenAddrs()[0])
			}
			c := New(Config{Brokers: []string{host + ":9093"}, TLS: func() *tls.Config { return config }, Dial: dial})
			defer c.Close()
			for _, broker := range []string{host, "b2.kafka.test", "10.0.0.1"} {
				want := slices.Contains(test.accepted, broker)
				if _, _, err := c.Probe(await.Context(t), broker+":9093"); (err == nil) != want {
					t.Errorf("%s: got %v, want success: %t", broker, err, want)
				}
				consumer, err := c.NewConsumer(kgo.SeedBrokers(broker + ":9093"))
				await.NoError(t, err)
				if err := consumer.Ping(await.Context(t)); (err == nil) != want {
					t.Errorf("%s, consumer: got %v, want success: %t", broker, err, want)
				}
				consumer.Close()
			}
		})
	}
}
