package rollout

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/agent/api"
	"cistern/bridge/problem"
	"cistern/bridge/status"
)

// gatewayState returns the status of a standalone gateway with an uplink and one partition.
func gatewayState(end, cursor int64, state string) *api.Document {
	p := api.Partition{HighWatermark: end, PartitionDrain: status.PartitionDrain{Cursor: cursor, State: state}}
	return &api.Document{Uplink: status.Uplink{State: status.UplinkUp}, Streams: []api.Stream{{Name: "mqtt", Partitions: []api.Partition{p}}}}
}

// busyGateway returns the status of a gateway that handles one record per second and has every other kind of
// traffic too.
func busyGateway(second int64) *api.Document {
	d := gatewayState(second+1, second, status.DrainActive)
	d.Streams = append(d.Streams, api.Stream{Name: "local", SiteOnly: true, Partitions: []api.Partition{{}}})
	d.Traffic = api.Traffic{Stored: api.Sporadic, Drained: api.Sporadic} // Observe finds that it is steady
	d.MQTT.Listeners = []api.Listener{{Address: "[::]:1883", Clients: 5}, {Address: "[::]:8883", Clients: 2}}
	d.MQTT.Problems = []problem.Problem{{Kind: problem.MessagesRejected, Client: "rogue-1", Topic: "secret"}}
	d.Bridges = []api.Bridge{{Name: "cloud", Connected: true, Inbound: new(status.BridgeInbound)}, {Name: "dead"}}
	d.Kafka = &api.Kafka{Clients: 1}
	return d
}

// The check fails for every way in which a change can stop traffic, and for nothing else.
func TestHealthCheck(t *testing.T) {
	type change = func(d *api.Document, p *api.Partition)
	freeze := func(_ *api.Document, p *api.Partition) {
		p.HighWatermark, p.Cursor, p.State = 1, 1, status.DrainIdle
	}
	stop := func(_ *api.Document, p *api.Partition) {
		p.Cursor, p.State, p.Reason = 0, status.DrainStopped, "no topic"
	}
	offline := func(d *api.Document, p *api.Partition) {
		d.Uplink.State, p.Cursor, p.State = status.UplinkDown, 0, status.DrainConnecting
	}
	deny := func(d *api.Document, _ *api.Partition) {
		d.MQTT.Problems[0] = problem.Problem{Kind: problem.MessagesRejected, Client: "unknown", Topic: "other", Denied: true, Reason: "the ACL rules do not allow it"}
	}
	limit := func(d *api.Document, _ *api.Partition) {
		d.MQTT.Listeners[0].Clients, d.MQTT.Problems[0] = 1, problem.Problem{Kind: problem.QuotaExceeded, Reason: "it has the most connections"}
	}
	for name, test := range map[string]struct {
		before, after change // both get the state of busyGateway
		linger        time.Duration
		changesACL    bool
		want          string
	}{
		"no change":          {},
		"wrong topic":        {after: stop, want: "the drain of mqtt/0 is stopped: no topic"},
		"stopped before":     {before: stop, after: stop},
		"wrong broker":       {after: offline, want: "the upstream is reached by 0 gateways"},
		"offline before":     {before: offline, after: offline},
		"no acks":            {after: func(_ *api.Document, p *api.Partition) { p.Cursor = 0 }, want: "no record of mqtt/0 has reached"},
		"long linger":        {after: func(_ *api.Document, p *api.Partition) { p.Cursor = 0 }, linger: 10 * time.Minute},
		"paced":              {after: func(_ *api.Document, p *api.Partition) { p.Cursor, p.State = 0, status.DrainPaced }},
		"dead letters":       {after: func(d *api.Document, _ *api.Partition) { d.DLQ = &api.DLQ{Records: 1} }, want: "dead-letter queue"},
		"nothing arrives":    {after: freeze, want: "no message has been stored"},
		"one message before": {before: freeze, after: freeze},
		"wrong passwords": {before: freeze, after: func(d *api.Document, p *api.Partition) {
			d.MQTT.ConnectsRejected = p.HighWatermark
			freeze(d, p)
		}, want: "devices are rejected"},
		"routed to a local stream": {after: func(d *api.Document, p *api.Partition) {
			d.Streams[1].Partitions[0].HighWatermark = p.HighWatermark
			freeze(d, p)
		}, want: "no message has gone to a stream that is drained"},
		"new stream without a topic": {after: func(d *api.Document, _ *api.Partition) {
			d.Streams = append(d.Streams, gatewayState(0, 0, status.DrainStopped).Streams[0])
			d.Streams[2].Name = "new"
		}, want: "the drain of new/0"},
		"one listener is broken": {after: func(d *api.Document, _ *api.Partition) { d.MQTT.Listeners[1].Clients = 0 }, want: "port 8883"},
		"a listener is gone":     {after: func(d *api.Document, _ *api.Partition) { d.MQTT.Listeners = d.MQTT.Listeners[:1] }, want: "port 8883"},
		"its devices have moved": {after: func(d *api.Document, _ *api.Partition) { d.MQTT.Listeners[1].Address = ":8884" }},
		"Kafka clients":          {after: func(d *api.Document, _ *api.Partition) { d.Kafka = nil }, want: "no Kafka client"},
		"bridge":                 {after: func(d *api.Document, _ *api.Partition) { d.Bridges[0].Connected = false }, want: "bridge cloud"},
		"a limit stops one device": {after: func(d *api.Document, _ *api.Partition) {
			d.MQTT.Problems[0] = problem.Problem{Kind: problem.MessagesRejected, Client: "press", Topic: "plant/a", Reason: "too large"}
		}, want: `client "press", topic "plant/a" is rejected now`},
		"ACL stops one device":             {after: deny, changesACL: true, want: `client "unknown", topic "other" is rejected now`},
		"denied by the same ACL":           {after: deny},
		"too few connections":              {after: limit, want: "a limit keeps devices out now"},
		"at the limit before, too":         {before: limit, after: limit},
		"rejected before, with another id": {after: func(d *api.Document, _ *api.Partition) { d.MQTT.Problems[0].Client = "rogue-2" }},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				began, now := time.Now(), test.before
				g := &Gateway{monitor: oneGateway(func() *api.Document {
					d := busyGateway(int64(time.Since(began).Seconds()))
					if now != nil {
						now(d, &d.Streams[0].Partitions[0])
					}
					return d
				})}
				h, forced := &HealthCheck{Before: g.Observe(t.Context())}, new(HealthCheck)
				now, h.Before.ChangesACL = test.after, test.changesACL
				var got string
				for range 30 {
					if got = h.Missing(time.Now(), g.monitor.Documents(t.Context()), test.linger); got == "" {
						break
					}
					time.Sleep(time.Second)
				}
				if (got == "") != (test.want == "") || !strings.Contains(got, test.want) {
					t.Errorf("got %q, want %q", got, test.want)
				}
				if got := forced.Missing(time.Now(), g.monitor.Documents(t.Context()), test.linger); got != "" {
					t.Errorf("with --force: got %q, want nothing missing", got)
				}
			})
		})
	}
}

// oneGateway is a Monitor that returns the status of a single gateway.
type oneGateway func() *api.Document

func (oneGateway) IsServing() bool                             { return true }
func (g oneGateway) Documents(context.Context) []*api.Document { return []*api.Document{g()} }
