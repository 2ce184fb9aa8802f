//go:build e2e

package mosquitto

import (
	"fmt"
	"maps"
	"slices"
	"syscall"
	"testing"

	"cistern/bridge/mqtt/packet"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/chans"
)

// broker is a Mosquitto, a standalone gateway or a site.
type broker struct {
	name    string
	ports   [][]int            // by gateway and listener
	remotes map[string]*remote // by the name of the bridge
	nodes   []*rig.Gateway     // nil for Mosquitto
}

// outcome holds the events of one step, by client.
type outcome map[string][]event

// observerAt returns the name of a gateway's observer. There are always three observers, even if they share
// one broker.
func observerAt(gateway int) string { return fmt.Sprint(observer, gateway) }

// runner runs a script against a broker.
type runner struct {
	t *testing.T
	*broker
	scenario *scenario
	files    *files
	clients  map[string]*client // connected clients, by name
	gateways map[string]int     // the gateway that each client is connected to
	syncs    int
}

// startRunner connects the observers and waits for the bridges to come up.
func startRunner(t *testing.T, b *broker, s *scenario, f *files) *runner {
	r := &runner{t: t, broker: b, scenario: s, files: f, clients: map[string]*client{}, gateways: map[string]int{}}
	t.Cleanup(r.close)
	for gateway := range 3 {
		in := connectParams{host: "127.0.0.1", version: packet.V5, id: observerAt(gateway), user: observer, password: observer}
		r.observe(in, r.ports[gateway%len(r.ports)][0])
		r.gateways[in.id] = gateway
	}
	for name := range b.remotes {
		r.observeRemote(name)
		r.awaitBridge(name)
	}
	r.crossBridges()
	for _, c := range r.clients {
		c.take()
	}
	return r
}

func (r *runner) close() {
	for _, c := range r.clients {
		c.conn.Close()
	}
}

// observerOptions is QoS 2 with Retain As Published, so that an observer sees messages as they were published.
const observerOptions packet.Options = 2 | 1<<3

func (r *runner) observe(in connectParams, port int) {
	c, result := connect(&listener{}, port, r.files, in)
	if c == nil {
		r.t.Fatalf("%s: %s got %s", r.name, in.id, result)
	}
	r.clients[in.id] = c
	r.must(c.subscribe("#", observerOptions), "a SUBACK")
}

func (r *runner) must(ok bool, what string) {
	r.t.Helper()
	if !ok {
		r.t.Fatalf("%s: timed out waiting for %s", r.name, what)
	}
}

// sync publishes a sync message, which is not recorded as an event, and returns its payload.
func (r *runner) sync(from, topic string) string {
	r.syncs++
	m := message{topic: topic, payload: fmt.Sprint(syncPayload, r.syncs), qos: 2}
	r.must(r.clients[from].publish(m), "the acknowledgment of a sync message")
	return m.payload
}

// run executes a step and returns its events. Mosquitto is single-threaded, so pinging each client flushes
// out all of them. A gateway delivers concurrently, so run first waits for as many events as there are in
// expected. Any extra events then arrive with the ping or in a later step.
func (r *runner) run(s step, expected outcome) outcome {
	got := outcome{}
	r.act(s, got)
	for name, events := range expected {
		if c, n := r.clients[name], len(events)-len(got[name]); c != nil {
			c.await(func() bool { return len(c.events) >= n }) // on timeout, the comparison reports what is missing
		}
	}
	if s.action == publish || s.action == drop || s.action == restore {
		r.crossBridges()
	}
	for _, name := range slices.Sorted(maps.Keys(r.clients)) {
		c := r.clients[name]
		for range 3 { // a QoS 2 delivery takes two more round trips
			r.must(c.ping(), "a PINGRESP")
		}
		if events := c.take(); len(events) > 0 {
			got[name] = append(got[name], events...)
		}
		if chans.IsReady(c.closed) {
			delete(r.clients, name)
		}
	}
	return got
}

func (r *runner) act(s step, got outcome) {
	c := r.clients[s.client]
	switch {
	case s.action == probe || s.action == join:
		c, result := connect(&r.scenario.listeners[s.params.listener], r.ports[s.gateway%len(r.ports)][s.params.listener], r.files, s.params)
		got[s.client] = []event{result}
		if c != nil && s.action == probe {
			r.must(c.disconnect(true), "the connection to close")
		} else if c != nil {
			r.clients[s.client], r.gateways[s.client] = c, s.gateway
		}
	case s.action == cut:
		r.remotes[s.client].cut()
		r.awaitOutage(s.client)
	case s.action == restart:
		r.remotes[s.client].Stop(syscall.SIGKILL)
		r.remotes[s.client].Restart()
		r.observeRemote(s.client)
	case s.action == restore:
		r.remotes[s.client].restore()
		r.awaitBridge(s.client)
	case c == nil: // the client was rejected
	case s.action == leave || s.action == drop:
		r.must(c.disconnect(s.action == leave), "the connection to close")
	case s.action == subscribe:
		r.must(c.subscribe(s.filter, s.options), "a SUBACK")
	case s.action == unsubscribe:
		r.must(c.unsubscribe(s.filter), "an UNSUBACK")
	case s.action == publish:
		r.must(c.publish(s.messages...), "an acknowledgment")
		if r.remotes[s.client] == nil { // a QoS 0 message is not acknowledged, but it is committed before the next message on its topic
			r.sync(observerAt(r.gateways[s.client]), s.messages[0].topic)
		}
	}
}
