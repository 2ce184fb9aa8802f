package kafkasink

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kversion"

	"cistern/bridge/auth/certs"
	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/kafka"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
)

func secret(text string) func(context.Context) (string, error) {
	return func(context.Context) (string, error) { return text, nil }
}

func TestTLSAndSASL(t *testing.T) {
	ca := certstest.New(t, "authority")
	files := certs.Client{Enabled: true, CAFile: ca.File}
	files.CertFile, files.KeyFile = ca.Issue("gateway")
	certFile, keyFile := ca.Issue("broker", func(c *x509.Certificate) { c.DNSNames = nil })
	server := &tls.Config{Certificates: []tls.Certificate{certstest.Load(t, certFile, keyFile)}, ClientAuth: tls.RequireAndVerifyClientCert, ClientCAs: ca.Pool}
	onlyTLS := []kfake.Opt{kfake.SeedTopics(1, "secret"), kfake.TLS(server)}
	users := []kfake.Opt{kfake.EnableSASL(), kfake.SeedTopics(1, "secret"),
		kfake.Superuser(kafka.Plain, "p", "p-secret"),
		kfake.Superuser(kafka.ScramSHA256, "s256", "s256-secret"),
		kfake.Superuser(kafka.ScramSHA512, "s512", "s512-secret")}
	tests := map[string]struct {
		opts []kfake.Opt
		tls  *certs.Client
		time func() time.Time // the gateway's clock
		sasl *kafka.SASL
		fail string // text in the uplink's last error; empty if the drain works
	}{
		"TLS":              {opts: onlyTLS, tls: &files},
		"TLS, PLAIN":       {opts: append(users, kfake.TLS(server)), tls: &files, sasl: &kafka.SASL{Mechanism: kafka.Plain, User: "p", Secret: secret("p-secret")}},
		"TLS, SCRAM 512":   {opts: append(users, kfake.TLS(server)), tls: &files, sasl: &kafka.SASL{Mechanism: kafka.ScramSHA512, User: "s512", Secret: secret("s512-secret")}},
		"SCRAM 256":        {opts: users, sasl: &kafka.SASL{Mechanism: kafka.ScramSHA256, User: "s256", Secret: secret("s256-secret")}},
		"SCRAM 512 at 2.8": {opts: append(users, kfake.MaxVersions(kversion.V2_8_0())), sasl: &kafka.SASL{Mechanism: kafka.ScramSHA512, User: "s512", Secret: secret("s512-secret")}},
		"wrong password":   {opts: users, sasl: &kafka.SASL{Mechanism: kafka.ScramSHA256, User: "s256", Secret: secret("guess")}, fail: "correct user and password_file"},
		"PLAIN, wrong":     {opts: users, sasl: &kafka.SASL{Mechanism: kafka.Plain, User: "p", Secret: secret("guess")}, fail: "correct user and password_file"},
		"no user":          {opts: users, fail: "[uplink.kafka.sasl]"},
		"unknown CA":       {opts: onlyTLS, tls: &certs.Client{Enabled: true}, fail: "ca_file"},
		"wrong name": {opts: onlyTLS,
			tls: &certs.Client{Enabled: true, CAFile: files.CAFile, CertFile: files.CertFile, KeyFile: files.KeyFile, ServerName: "elsewhere"}, fail: "is for 127.0.0.1, not for elsewhere"},
		"no client certificate": {opts: onlyTLS, tls: &certs.Client{Enabled: true, CAFile: files.CAFile}, fail: "cert_file"},
		"expired by our clock": {opts: onlyTLS,
			tls: &files, time: func() time.Time { return time.Now().AddDate(3, 0, 0) }, fail: "correct the clock"},
		"too old": {opts: []kfake.Opt{kfake.SeedTopics(1, "secret"), kfake.MaxVersions(kversion.V0_10_2())}, fail: "lacks a required request"},
	}
	for name, tt := range tests {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := tcpUpstream(t, tt.opts...)
			var s setup
			s.sink.Client.SASL = tt.sasl
			if tt.tls != nil {
				cfg, err := tt.tls.Load()
				await.NoError(t, err)
				cfg.Time = tt.time
				s.sink.Client.TLS = func() *tls.Config { return cfg }
			}
			log := sinktest.NewLog("secret", 0).Fill(t, 5, 10)
			g := c.gateway(s, log)
			if tt.fail == "" {
				g.AwaitDrained(nil, log)
				return
			}
			u := g.awaitUplink(status.UplinkDown)
			if !strings.Contains(u.LastError, tt.fail) || strings.Contains(u.LastError, "guess") {
				t.Errorf("last error: got %q, want %q in it, and no password", u.LastError, tt.fail)
			}
		})
	}
}
