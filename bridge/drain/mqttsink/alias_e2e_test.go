//go:build e2e

package mqttsink

import (
	"bytes"
	"fmt"
	"net"
	"sync/atomic"
	"testing"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
)

// Mosquitto resolves the aliases, including after a reconnect. With QoS 2 it enforces its Receive Maximum.
func TestMosquittoAliasesAndReceiveMaximum(t *testing.T) {
	for _, qos := range []byte{1, 2} {
		t.Run(fmt.Sprint("QoS ", qos), func(t *testing.T) {
			m := startMosquitto(t, "") // the defaults are 10 aliases and 20 messages in flight
			subscriber := subscribe(t, m)
			l := sinktest.NewLog("a", 0)
			l.Key = func(o int64) []byte { return fmt.Appendf(nil, "a-long-topic/%02d", o%15) }
			var network sinktest.Network
			var topicsSent atomic.Int64
			cfg := m.config()
			cfg.QoS, cfg.Window = qos, defaultWindow
			cfg.Dial = dialThrough(func(nc net.Conn) net.Conn {
				return &sinktest.Conn{Conn: network.Wrap(nc), BeforeWrite: func(b []byte) error {
					topicsSent.Add(int64(bytes.Count(b, []byte("a-long-topic"))))
					return nil
				}}
			})
			g := start(t, cfg, l)
			g.AwaitDrained(nil, l.Fill(t, 1, 1501)) // so that the next connection starts with a different topic
			network.Cut()
			g.Until("the gateway has a new connection", func(s drain.Status) bool { return s.Uplink.Ups == 2 })
			g.AwaitDrained(nil, l.Fill(t, 1, 1499))
			if f := subscriber.awaitAll("plant/", l); f != (findings{}) {
				t.Errorf("got %+v, want each record once, in order and under its topic", f)
			}
			if n := topicsSent.Load(); n > 1100 {
				t.Errorf("%d of 3000 messages had a topic, want little more than a third", n)
			}
			if u := g.Drainer.Status().Uplink; u.Ups != 2 {
				t.Errorf("%d connections, want 2; last error: %s", u.Ups, u.LastError)
			}
		})
	}
}
