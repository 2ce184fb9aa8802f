package mqttsink

import (
	"context"
	"crypto/tls"
	"fmt"
	"net"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/auth/certs/certstest"
	"cistern/bridge/drain/preflight"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/await"
)

// expectCheck runs a check and matches its output against patterns.
func expectCheck(t *testing.T, cfg Config, needs Needs, want ...string) preflight.Result {
	t.Helper()
	sink, err := New(cfg)
	await.NoError(t, err)
	r := sink.Check(t.Context(), needs)
	var text strings.Builder
	for _, f := range r.Findings {
		fmt.Fprintf(&text, "%s %s: %s fix: %s\n", f.Result, f.Subject, f.Text, f.Fix)
	}
	text.WriteString("Guarantee: " + r.Guarantee)
	for _, pattern := range want {
		if !regexp.MustCompile("(?m)^" + pattern).MatchString(text.String()) {
			t.Errorf("no line matches %q in:\n%s", pattern, &text)
		}
	}
	return preflight.Worst(r.Findings)
}

func TestCheck(t *testing.T) {
	for name, test := range map[string]struct {
		reason packet.Reason
		limits map[packet.Property]uint32
		old    bool // the broker only supports MQTT 3.1.1
		fails  bool
		want   []string
	}{
		"MQTT 5":         {want: []string{`ok round trip`, `ok protocol: MQTT 5`, `unknown permissions`, `Guarantee: at-least-once.*cistern.id`}},
		"MQTT 3.1.1":     {old: true, want: []string{`warning protocol`, `Guarantee: .*lost without notice`}},
		"small packets":  {limits: map[packet.Property]uint32{packet.MaximumPacketSize: 1000}, want: []string{`warning limits: packets of up to 1,000 bytes`}},
		"only QoS 0":     {limits: map[packet.Property]uint32{packet.MaximumQoS: 0}, fails: true, want: []string{`FAILED connection: .*QoS 0`}},
		"wrong password": {reason: packet.BadUserNameOrPassword, fails: true, want: []string{`FAILED authentication: .* fix: .*password_file`, `Guarantee: unknown`}},
		"not authorized": {reason: packet.NotAuthorized, fails: true, want: []string{`FAILED authentication: .* fix: .*-check"`}},
	} {
		t.Run(name, func(t *testing.T) {
			b := newBroker(t)
			cfg := b.config()
			b.mu.Lock()
			b.connack = func(_ int, p *packet.Connect) reply {
				if id := string(p.ClientID); id == cfg.ClientID || id == cfg.ClientID+postsClientSuffix {
					t.Errorf("the check uses the gateway's own client id %q", id)
				}
				if test.old && p.Version == packet.V5 {
					return connack(packet.V5, packet.UnsupportedProtocolVersion, nil)
				}
				return connack(p.Version, test.reason, test.limits)
			}
			b.mu.Unlock()
			if worst := expectCheck(t, cfg, Needs{}, test.want...); (worst == preflight.Failed) != test.fails {
				t.Errorf("the worst result is %s", worst)
			}
			if _, published := b.messageCounts(); published > 0 {
				t.Errorf("the check published %d messages", published)
			}
		})
	}
}

// distantBroker returns the config for an in-memory broker with a round-trip time of 600 ms and a Receive
// Maximum of 20. It responds to a subscription with suback.
func distantBroker() Config {
	serve := func(nc net.Conn) {
		defer nc.Close()
		for in := packet.NewReader(nc, client.MaxResponseSize, nil); ; {
			h, _, err := in.Next()
			if err != nil || h.Type == packet.TypeDisconnect {
				return
			}
			time.Sleep(600 * time.Millisecond)
			nc.Write(map[packet.Type][]byte{
				packet.TypeConnect: connack(packet.V5, packet.Success, map[packet.Property]uint32{packet.ReceiveMaximum: 20}).packet,
				packet.TypePingreq: packet.AppendPingresp(nil),
			}[h.Type])
		}
	}
	return Config{URL: "mqtt://broker", ClientID: "g", QoS: 1, Window: 4096, Dial: func(context.Context, string, string) (net.Conn, error) {
		client, server := net.Pipe()
		go serve(server)
		return client, nil
	}}
}

func TestCheckDistantBroker(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		expectCheck(t, distantBroker(), Needs{}, `ok round trip: 600 ms`, `warning limits: 20 messages in flight.* 33 records/s.* fix: .*max_inflight_messages`)
		blackHole := distantBroker()
		blackHole.Dial = func(ctx context.Context, _, _ string) (net.Conn, error) { <-ctx.Done(); return nil, ctx.Err() }
		expectCheck(t, blackHole, Needs{}, `FAILED connection: .*firewall`)
	})
}

func TestCheckNamesLiveFirst(t *testing.T) {
	expectCheck(t, newBroker(t).config(), Needs{LiveFirst: true}, `Guarantee: at-least-once.*live_first`)
}

// AWS IoT completes the TLS handshake, and then closes a connection that its policy denies.
func TestCheckHangupAfterTLS(t *testing.T) {
	ca := certstest.New(t, "authority")
	certFile, keyFile := ca.Issue("broker")
	l, err := tls.Listen("tcp", "127.0.0.1:0", &tls.Config{Certificates: []tls.Certificate{certstest.Load(t, certFile, keyFile)}})
	await.NoError(t, err)
	defer l.Close()
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			packet.NewReader(c, client.MaxResponseSize, nil).Next()
			c.Close()
		}
	}()
	cfg := Config{URL: "mqtts://" + l.Addr().String(), ClientID: "g", QoS: 1, Window: 1, TLS: func() *tls.Config { return &tls.Config{RootCAs: ca.Pool} }}
	expectCheck(t, cfg, Needs{}, `ok TLS`, `FAILED authentication: EOF: TLS works.* fix: .*policy.*add "g-check"`)
	expectCheck(t, cfg, Needs{RandomID: true}, `FAILED authentication: .* fix: .*set client_id`)
}
