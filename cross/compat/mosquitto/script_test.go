//go:build e2e

package mosquitto

import (
	"crypto/tls"
	"fmt"
	"math/rand/v2"
	"slices"

	"cistern/bridge/mqtt/packet"
)

type action string

const (
	probe       action = "probe" // connect, then disconnect immediately
	join        action = "connect"
	leave       action = "disconnect"
	drop        action = "lose the connection"
	subscribe   action = "subscribe"
	unsubscribe action = "unsubscribe"
	publish     action = "publish"

	// These actions apply to the remote broker that step.client names.
	cut     action = "cut the link"
	restart action = "restart without sessions and retained messages" // only while the link is cut
	restore action = "restore the link"
)

// step is one action by a client. A script runs the next step only after all effects of this one have been
// observed.
type step struct {
	client   string
	action   action
	gateway  int // for probe and join; taken modulo the broker's number of gateways
	params   connectParams
	filter   string
	options  packet.Options
	messages []message // sent in one write
}

func (s step) String() string {
	switch s.action {
	case probe, join:
		return fmt.Sprintf("%s: %s at gateway %d with %+v, will %+v", s.client, s.action, s.gateway, s.params, s.params.will)
	case subscribe, unsubscribe:
		return fmt.Sprintf("%s: %s %s, options %#x", s.client, s.action, s.filter, byte(s.options))
	case publish:
		return fmt.Sprintf("%s: publish %+v", s.client, s.messages)
	}
	return fmt.Sprint(s.client, ": ", s.action)
}

// newProbes returns steps that try valid and invalid credentials on each listener.
func newProbes(rng *rand.Rand, s *scenario) (steps []step) {
	credentials := [][2]string{{"", ""}, {"alice", "alice"}, {"alice", "wrong"}, {"alice", ""}, {"mallory", "mallory"}}
	for i, l := range s.listeners {
		certs := []string{""}
		if l.tls != nil {
			certs = []string{"", "alice", "revoked", "foreign"}
		}
		add := func(in connectParams) {
			in.listener, in.version, in.id = i, pick(rng, packet.V31, packet.V311, packet.V5), fmt.Sprint("probe", len(steps))
			steps = append(steps, step{client: "probe", action: probe, gateway: rng.IntN(3), params: in})
		}
		for _, cert := range certs {
			for _, c := range credentials {
				add(connectParams{host: l.host, user: c[0], password: c[1], cert: cert, maxTLS: pick[uint16](rng, 0, tls.VersionTLS12)})
			}
		}
		add(connectParams{host: "127.0.0.3", user: "alice", password: "alice", cert: "alice"})
	}
	return steps
}

// device is the generator's view of one client in a script. The broker may have rejected any of the client's
// actions.
type device struct {
	params    connectParams
	connected bool
	filters   []string
	flags     packet.Options // No Local and Retain As Published; never changed (see changedOptions)
}

// newScript returns random steps for five clients, and for the client of each remote broker.
func newScript(rng *rand.Rand, s *scenario, length int) (steps []step) {
	var devices []*device
	for i, user := range append(slices.Clone(users), "", "") {
		in := connectParams{listener: rng.IntN(len(s.listeners)), version: pick(rng, packet.V311, packet.V5), id: fmt.Sprint("c", i), user: user, password: user, cert: user}
		if s.listeners[in.listener].websocket { // Mosquitto serves WebSockets in a separate loop, so a ping does not wait for them
			in.listener = 0
		}
		in.host, in.persistent = s.listeners[in.listener].host, !oneIn(rng, 3)
		devices = append(devices, &device{params: in, flags: packet.Options(pick(rng, 0, 0, 0, 1, 2, 3) << 2)})
	}
	number := 0
	newMessage := func(from string, topics []string) message {
		number++
		m := message{topic: pick(rng, topics...), payload: fmt.Sprint(from, "-", number), qos: byte(rng.IntN(3)), retain: oneIn(rng, 3)}
		if m.retain && oneIn(rng, 4) {
			m.payload = ""
		}
		return m
	}
	for len(steps) < length {
		if len(s.bridges) > 0 && oneIn(rng, 6) {
			b := pick(rng, s.bridges...)
			steps = append(steps, step{client: b.name, action: publish, messages: newBurst(rng, packet.V5, func() message { return newMessage(b.name, remoteTopics()) })})
			continue
		}
		d := pick(rng, devices...)
		steps = append(steps, d.next(rng, func() message { return newMessage(d.params.id, topics) }))
	}
	for _, d := range devices { // reconnect to receive the messages queued in their sessions
		if !d.connected {
			steps = append(steps, step{client: d.params.id, action: join, gateway: rng.IntN(3), params: d.params})
		}
	}
	return append(steps, listRetained(rng, s)...)
}

// listRetained returns steps that resubscribe, to receive all retained messages of each broker.
func listRetained(rng *rand.Rand, s *scenario) []step {
	steps := []step{{client: observerAt(rng.IntN(3)), action: subscribe, filter: "#", options: observerOptions}}
	for _, b := range s.bridges {
		steps = append(steps, step{client: b.name, action: subscribe, filter: "#", options: observerOptions})
	}
	return steps
}

func (d *device) next(rng *rand.Rand, newMessage func() message) step {
	s := step{client: d.params.id}
	switch n := rng.IntN(100); {
	case !d.connected:
		s.action, s.gateway, s.params, d.connected = join, rng.IntN(3), d.params, true
		if oneIn(rng, 2) {
			s.params.will = new(newMessage())
		}
		if !d.params.persistent {
			d.filters = nil
		}
	case n < 20:
		s.action, d.connected = pick(rng, leave, drop), false
	case n < 45:
		s.action, s.filter, s.options = subscribe, d.newFilter(rng), packet.Options(rng.IntN(3))
		if d.params.version == packet.V5 {
			s.options |= d.flags | packet.Options(pick(rng, 0, 0, 1, 2)<<4) // Retain Handling
		}
	case n < 50 && len(d.filters) > 0:
		s.action, s.filter, d.filters = unsubscribe, d.filters[0], d.filters[1:]
	default:
		s.action, s.messages = publish, newBurst(rng, d.params.version, newMessage)
	}
	return s
}

// newFilter returns either one of the device's existing filters or one that overlaps none of them (see
// overlappingSubscriptions).
func (d *device) newFilter(rng *rand.Rand) string {
	filter := pick(rng, "#", "hall/#", "hall/+", "+/out", "+/+/set", "down/#", pick(rng, topics...))
	if i := slices.IndexFunc(d.filters, func(f string) bool { return packet.Overlap(f, filter) }); i >= 0 {
		return d.filters[i]
	}
	d.filters = append(d.filters, filter)
	return filter
}

// newBurst returns one message, or several for the same topic. Mosquitto forwards a QoS 2 message only after
// its PUBREL, so either all messages in a burst have QoS 2 or none do.
func newBurst(rng *rand.Rand, v packet.Version, newMessage func() message) []message {
	all := []message{newMessage()}
	for range pick(rng, 0, 0, 0, 3) {
		m := newMessage()
		m.topic = all[0].topic
		m.qos %= 2
		if all[0].qos == 2 {
			m.qos = 2
		}
		all = append(all, m)
	}
	if v == packet.V5 && oneIn(rng, 3) {
		all[0].properties = "bar"
	}
	return all
}
