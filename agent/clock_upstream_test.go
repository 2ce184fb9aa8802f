//go:build e2e

package agent

import (
	"fmt"
	"net"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/host/clock"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
)

// behindUpstream is the error of the gateways' clocks. It is less than their uptime, so that the corrected timestamps
// look as if they were in the future.
const behindUpstream = 50 * time.Minute

// lateUpstream is an upstream that knows the true time. It is unreachable until arrived is called.
type lateUpstream struct {
	net.Listener
	t  *testing.T
	up atomic.Bool
}

func newLateUpstream(t *testing.T) *lateUpstream {
	u := &lateUpstream{t: t}
	cluster := newUpstream(t, 1, kfake.ListenFn(func(network, address string) (_ net.Listener, err error) {
		u.Listener, err = net.Listen(network, address)
		return u, err
	}))
	(&sender{upstream: cluster}).reportTime(behindUpstream)
	return u
}

func (u *lateUpstream) Accept() (net.Conn, error) {
	for {
		c, err := u.Listener.Accept()
		if err != nil || u.up.Load() {
			return c, err
		}
		c.Close()
	}
}

func (u *lateUpstream) toml() string {
	return fmt.Sprintf("[uplink.kafka]\nbrokers = [%q]\ntopic = '{stream}'\n", u.Addr())
}

// arrived ends the outage, and checks that n records arrive in order. The first few are uncorrected.
func (u *lateUpstream) arrived(n, uncorrected int) {
	u.t.Helper()
	u.up.Store(true)
	for i, r := range consume(u.t, u.Addr().String(), n) {
		marked := slices.ContainsFunc(r.Headers, func(h kgo.RecordHeader) bool { return h.Key == record.HeaderUncorrected })
		early := time.Since(r.Timestamp) + behindUpstream
		wrong := early.Abs() > behindUpstream/4
		if string(r.Value) != fmt.Sprint(i) || marked != (i < uncorrected) || wrong != marked {
			u.t.Errorf("record %d: got value %s, %s early, marked %v; want %d uncorrected records", i, r.Value, early, marked, uncorrected)
		}
	}
}

// runUnsynced starts a gateway whose clock is never set. Boot n was n hours ago.
func runUnsynced(t *testing.T, c config.Config, n int) *clockGateway {
	a, booted := New(c, "test", testLog(t)), time.Now().Add(-time.Duration(n)*time.Hour)
	a.clock = clock.New(clock.Source{Now: time.Now, Synced: func() bool { return false }, Uptime: func() time.Duration { return time.Since(booted) }, Boot: bootName(n)})
	return &clockGateway{t: t, agent: a, stop: run(t, a)}
}

// Without a time service, each record either arrives with its true time, or is marked and counted in a lasting warning.
func TestTimeFromUpstream(t *testing.T) {
	t.Parallel()
	for name, tc := range map[string]struct {
		toml               string
		boots, uncorrected int
	}{
		"one boot":    {"", 1, 0},
		"two boots":   {"", 2, 5},
		"reports off": {"[status]\nreport = '0s'\n", 1, 5},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			upstream := newLateUpstream(t)
			c := newAgent(t, tc.toml+upstream.toml()).config
			for boot := 1; boot <= tc.boots; boot++ {
				g := runUnsynced(t, c, boot)
				g.agent.awaitMQTT(t)
				g.publish(5*(boot-1), 5)
				if boot == tc.boots {
					upstream.arrived(5*boot, tc.uncorrected)
				}
				g.stop()
			}
			a := runUnsynced(t, c, tc.boots+1).agent
			a.awaitMQTT(t)
			counted, warns := a.Status().Restamped.Records, a.hasWarning(api.TimestampsReplaced)
			if counted != int64(tc.uncorrected) || warns != (counted > 0) {
				t.Errorf("after a restart: %d records are counted, warning %v; want %d", counted, warns, tc.uncorrected)
			}
		})
	}
}

// One gateway with an uplink dates the records of a gateway without one, and of a gateway that stopped before
// any of them knew the time.
func TestSiteSharesTheTime(t *testing.T) {
	t.Parallel()
	upstream, unreachable := newLateUpstream(t), newLateUpstream(t)
	keyFile, addresses := newSiteKey(t), []int{porttest.Number(t), porttest.Number(t), porttest.Number(t)}
	var gateways []*clockGateway
	for i, u := range []*lateUpstream{upstream, unreachable, unreachable} {
		c := newAgent(t, fmt.Sprintf(`
[gateway]
name = 'g%d'
[site]
key_file = %q
gossip = '127.0.0.1:%d'
listen = %q
join = ['127.0.0.1:%d']
bootstrap_expect = 3
`, i, keyFile, addresses[i], porttest.Reserve(t), addresses[(i+1)%3])+u.toml()).config
		gateways = append(gateways, runUnsynced(t, c, i+1))
	}
	for i, g := range gateways {
		g.agent.awaitMQTT(t)
		g.publish(5*i, 5)
	}
	first := gateways[0].agent
	await.True(t, func() bool {
		image := first.site.Image()
		base := image.ClockOf(bootName(1)).Base
		return image.ClockOf(bootName(2)).Base == base && image.ClockOf(bootName(3)).Base == base
	}, "the site to relate the boots")
	gateways[2].stop()
	upstream.arrived(15, 0)
	if first.hasWarning(api.TimestampsReplaced) {
		t.Error("got a warning, although all timestamps were corrected")
	}
	await.True(t, func() bool {
		return first.site.Replicated.RemoveMember(t.Context(), api.MemberRequest{Name: "g2"}) == nil
	}, "g2 to be removed")
	first.removeG1(t)
}

// A gateway without a clock learns from the upstream how long it was off, before it sends what has expired since.
// The retained message stays.
func TestRecordsExpireWithoutPower(t *testing.T) {
	t.Parallel()
	upstream := newLateUpstream(t) // its clock makes the power-off last behindUpstream
	c := newAgent(t, "[[stream]]\nname = 'mqtt'\nretention = '30m'\ndrop_undrained = true\n"+upstream.toml()).config
	a, booted := New(c, "test", testLog(t)), time.Now()
	a.clock = clock.New(clock.Source{Now: time.Now, Synced: func() bool { return true }, Uptime: func() time.Duration { return time.Since(booted) }, Boot: bootName(1)})
	stop := run(t, a)
	a.awaitMQTT(t)
	client := connect(t, a.servers.MQTT().Addrs()[0].String(), "press")
	token := client.Publish("plant/press", 1, true, "expired")
	token.Wait()
	await.NoError(t, token.Error())
	client.Disconnect(0)
	stop()

	g := runUnsynced(t, c, 2)
	g.agent.awaitMQTT(t)
	g.publish(0, 5)
	upstream.arrived(5, 0)
	await.True(t, func() bool { return g.agent.hasWarning(api.RecordsLost) }, "the drop to be reported")
	if m, err := g.agent.retained.Get("plant/press"); m == nil {
		t.Errorf("the retained message is gone (%v)", err)
	}
}
