//go:build e2e

package mosquitto

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/await"
	"cistern/gossip/base/retry"
)

// broker is a Mosquitto, a standalone gateway or a site.
type broker struct {
	name   string
	ports  [][]int // by gateway and listener
	remote int     // port of the Mosquitto at the remote end of the bridge; 0 without a bridge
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

// startRunner connects the observers and waits for the bridge to come up.
func startRunner(t *testing.T, b *broker, s *scenario, f *files) *runner {
	r := &runner{t: t, broker: b, scenario: s, files: f, clients: map[string]*client{}, gateways: map[string]int{}}
	t.Cleanup(r.close)
	for gateway := range 3 {
		in := connectParams{host: "127.0.0.1", version: packet.V5, id: observerAt(gateway), user: observer, password: observer}
		r.observe(in, r.ports[gateway%len(r.ports)][0])
	}
	if s.bridge != nil {
		r.observe(connectParams{host: "127.0.0.1", version: packet.V5, id: remoteClient}, b.remote)
		r.awaitBridge()
	}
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

func (r *runner) observe(in connectParams, port int) {
	c, result := connect(&listener{}, port, r.files, in)
	if c == nil {
		r.t.Fatalf("%s: %s got %s", r.name, in.id, result)
	}
	r.clients[in.id] = c
	r.must(c.subscribe("#", 2), "a SUBACK")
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

// awaitBridge waits until the bridge works in both directions. The remote broker drops inbound messages until
// the bridge has subscribed.
func (r *runner) awaitBridge() {
	for from, direction := range map[string][2]string{observerAt(0): {syncOut, remoteClient}, remoteClient: {syncIn, observerAt(0)}} {
		to := r.clients[direction[1]]
		await.True(r.t, func() bool {
			r.sync(from, direction[0])
			to.mu.Lock()
			defer to.mu.Unlock()
			return to.syncs[direction[0]]
		}, "the bridge of %s to forward %s", r.name, direction[0])
	}
	r.crossBridge()
}

// crossBridge waits until the bridge has forwarded all earlier messages and any echoes of them.
func (r *runner) crossBridge() {
	for range 2 {
		for _, direction := range [][3]string{{observerAt(0), syncOut, remoteClient}, {remoteClient, syncIn, observerAt(0)}} {
			payload, to := r.sync(direction[0], direction[1]), r.clients[direction[2]]
			r.must(to.await(func() bool { return to.syncs[payload] }), "the bridge to forward "+direction[1])
		}
	}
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
	if r.scenario.bridge != nil && (s.action == publish || s.action == drop) {
		r.crossBridge()
	}
	for _, name := range slices.Sorted(maps.Keys(r.clients)) {
		c := r.clients[name]
		for range 3 { // a QoS 2 delivery takes two more round trips
			r.must(c.ping(), "a PINGRESP")
		}
		if events := c.take(); len(events) > 0 {
			got[name] = append(got[name], events...)
		}
		if retry.IsReady(c.closed) {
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
	case c == nil: // the client was rejected
	case s.action == leave || s.action == drop:
		r.must(c.disconnect(s.action == leave), "the connection to close")
	case s.action == subscribe:
		r.must(c.subscribe(s.filter, s.options), "a SUBACK")
	case s.action == unsubscribe:
		r.must(c.unsubscribe(s.filter), "an UNSUBACK")
	case s.action == publish:
		r.must(c.publish(s.messages...), "an acknowledgment")
		if s.client != remoteClient { // a QoS 0 message is not acknowledged, but it is committed before the next message on its topic
			r.sync(observerAt(r.gateways[s.client]), s.messages[0].topic)
		}
	}
}
