//go:build e2e

package agent

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/config"
	"cistern/agent/host/clock"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/segstore/batch"
)

// clockError is how far ahead the clock is before it is set. The cluster would delete records whose corrected
// times were much older.
const clockError = 3 * 24 * time.Hour

// clockGateway is a gateway with a simulated clock, one hour after boot.
type clockGateway struct {
	t      *testing.T
	config config.Config
	boot   string
	at     time.Time // the wrong time; the correct one is clockError earlier
	synced atomic.Bool
	agent  *Agent
	stop   func()
}

func newClockGateway(t *testing.T, c config.Config, boot int) *clockGateway {
	return &clockGateway{t: t, config: c, boot: bootName(boot), at: time.Now()}
}

// bootedAt returns the correct boot time in Unix milliseconds.
func (c *clockGateway) bootedAt() int64 { return c.at.Add(-clockError - time.Hour).UnixMilli() }

func bootName(n int) string { return fmt.Sprintf("%032x", n) }

func (c *clockGateway) storedBoots() string { return string(c.agent.store.State().Get("clock/boots")) }

// start starts the agent, and waits until devices can connect. The agent runs until stop, or until the end of the test.
func (c *clockGateway) start() {
	c.t.Helper()
	c.startAgent()
	c.agent.awaitMQTT(c.t)
}

// startAgent starts the agent without waiting for it.
func (c *clockGateway) startAgent() {
	a := New(c.config, "test", testLog(c.t))
	now := func() time.Time {
		if c.synced.Load() {
			return c.at.Add(-clockError)
		}
		return c.at
	}
	a.clock = clock.New(clock.Source{Now: now, Synced: c.synced.Load, Uptime: func() time.Duration { return time.Hour }, Boot: c.boot})
	c.agent, c.stop = a, run(c.t, a)
}

// publish publishes n records, numbered starting at first, and waits until they are acknowledged. It returns
// the times before the first and after the last.
func (c *clockGateway) publish(first, n int) (from, to time.Time) {
	c.t.Helper()
	client := connect(c.t, c.agent.servers.MQTT().Addrs()[0].String(), "press")
	defer client.Disconnect(0)
	from = time.Now()
	for i := range n {
		if token := client.Publish("plant/press", 1, false, fmt.Sprint(first+i)); !token.WaitTimeout(await.Limit) || token.Error() != nil {
			c.t.Fatalf("publish: %v", token.Error())
		}
	}
	return from, time.Now()
}

// TestTimesAreCorrected checks that records published before the clock was set arrive upstream in order and
// with correct timestamps.
func TestTimesAreCorrected(t *testing.T) {
	const before, after = 12, 5
	for name, tc := range map[string]struct {
		toml string
		set  func(*clockGateway)
	}{
		"while the gateway runs":              {"", func(b *clockGateway) { b.synced.Store(true) }},
		"while the gateway runs, with linger": {"[uplink]\nlinger = '10ms'\n", func(b *clockGateway) { b.synced.Store(true) }},
		"when the agent was restarted": {"", func(b *clockGateway) {
			await.True(b.t, func() bool { return b.storedBoots() != "" }, "the boot to be stored")
			b.stop()
			b.synced.Store(true)
			b.start()
		}},
		"before the gateway was started again": {"", func(b *clockGateway) {
			b.synced.Store(true)
			await.True(b.t, func() bool { return strings.Contains(b.storedBoots(), fmt.Sprint(b.bootedAt())) }, "the time of the boot to be stored")
			b.stop()
			b.boot = bootName(2)
			b.start()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			port := porttest.Number(t)
			b := newClockGateway(t, newAgent(t, tc.toml+fmt.Sprintf("[uplink.kafka]\nbrokers = ['127.0.0.1:%d']\ntopic = '{stream}'\n", port)).config, 1)
			b.start()
			from, to := b.publish(0, before)
			tc.set(b)
			await.True(t, func() bool { return b.agent.clock.IsTrusted() }, "the clock to be trusted")
			b.publish(before, after)

			cluster := newUpstream(t, 1, kfake.Ports(port))
			b.agent.upstream.Drain.RetryNow()
			var records []*kgo.Record
			for _, r := range consume(t, cluster.ListenAddrs()[0], before+after) {
				if string(r.Value) != fmt.Sprint(len(records)) {
					t.Fatalf("record %d: got value %q, want %[1]d", len(records), r.Value)
				}
				records = append(records, r)
			}
			checkTimes(t, records[:before], from.Add(-clockError), to.Add(-clockError))
			for _, r := range records[before:] {
				if hasClockHeader(r) || r.Timestamp.Before(to.Truncate(time.Millisecond)) {
					t.Errorf("record %s was accepted after the clock was set, but has the corrected time %s", r.Value, r.Timestamp)
				}
			}
		})
	}
}

// TestSiteHasBootTimes checks that boot times reach all gateways in a site, so that any of them can correct
// timestamps.
func TestSiteHasBootTimes(t *testing.T) {
	var gateways [2]*clockGateway
	for i, c := range twoNodeConfigs(t) {
		gateways[i] = newClockGateway(t, c, i)
	}
	gateways[1].synced.Store(true)
	for _, b := range gateways {
		b.startAgent()
	}
	defer electFirst(t, gateways[0].agent).removeG1(t)
	for _, b := range gateways {
		b.agent.awaitMQTT(t)
	}
	gateways[0].publish(0, 3)
	gateways[0].synced.Store(true)
	await.True(t, func() bool { _, ok := gateways[1].agent.time.BootAt(bootName(0)); return ok }, "the other gateway to have the time of the boot")
	if at, _ := gateways[1].agent.time.BootAt(bootName(0)); at != gateways[0].bootedAt() {
		t.Errorf("time of the boot at the other gateway: got %d, want %d", at, gateways[0].bootedAt())
	}
	if _, ok := gateways[1].agent.site.Replicated.BootAt(bootName(1)); ok {
		t.Error("a boot without marked records was reported to the site")
	}
}

// checkTimes checks that records have times between from and to, in order, and a clock header.
func checkTimes(t *testing.T, records []*kgo.Record, from, to time.Time) {
	t.Helper()
	const slack = 2 * time.Millisecond // times are rounded down, twice
	last := time.Time{}
	for _, r := range records {
		if r.Timestamp.Before(from.Add(-slack)) || r.Timestamp.After(to) || r.Timestamp.Before(last) {
			t.Errorf("record %s: got time %s after %s, want %s to %s", r.Value, r.Timestamp, last, from, to)
		}
		last = r.Timestamp
		if !hasClockHeader(r) {
			t.Errorf("record %s has no header for a corrected time", r.Value)
		}
	}
}

func hasClockHeader(r *kgo.Record) bool {
	for _, h := range r.Headers {
		if h.Key == batch.HeaderClock {
			return true
		}
	}
	return false
}
