//go:build e2e

package mosquitto

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

// The fixed seeds cover the defaults, queue_qos0_messages, bridge_outgoing_retain, and each combination of cleansession
// and local_cleansession.
func TestOutages(t *testing.T) {
	t.Parallel() // it mostly waits for Mosquitto to reconnect
	forSeeds(t, compareOutages, 1, 1, 6, 18)
}

func TestOutagesOnThreeNodes(t *testing.T) {
	t.Parallel()
	forSeeds(t, compareOutages, 3, 2)
}

// compareOutages compares two bridges, each of which loses its broker once. The only clients are the observers.
func compareOutages(t *testing.T, seed uint64, gateways int) {
	rng := rand.New(rand.NewPCG(seed, 0))
	s := newOutageScenario(rng)
	script, files := newOutageScript(rng, s), s.writeFiles(t)
	want := recordMosquitto(t, s, files, script)
	imported, _ := startImport(t, s, files, gateways)
	cistern, h := startRunner(t, imported, s, files), newHistory(s, gateways)
	for i, step := range script {
		if step.action != restore {
			h.check(t, step, want[i], cistern.run(step, want[i]))
			continue
		}
		h.check(t, step, want[i], cistern.run(step, nil)) // Cistern repeats fewer retained messages
		cistern.checkTwoWay(s.bridges[slices.Index(remotes, step.client)])
	}
	t.Logf("%d steps, %d events; %s", len(script), h.events, s.describeSessions())
}

// recordMosquitto returns the outcome of each step on Mosquitto. During a connection attempt, Mosquitto queues even
// the messages that it otherwise drops. So if the host is so slow that an attempt may have fallen into an outage, the
// script is repeated with a longer s.restartTimeout.
func recordMosquitto(t *testing.T, s *scenario, f *files, script []step) []outcome {
	for {
		r := startRunner(t, startMosquitto(t, s, f), s, f)
		var outcomes []outcome
		for _, step := range script {
			outcomes = append(outcomes, r.run(step, nil))
		}
		var longest time.Duration
		for _, remote := range r.remotes {
			longest = max(longest, remote.longestOutage)
		}
		if longest < s.restartTimeout {
			return outcomes
		}
		t.Logf("repeating the script, because an outage took %s", longest)
		s.restartTimeout = (2 * longest).Truncate(time.Second)
	}
}

func newOutageScenario(rng *rand.Rand) *scenario {
	s := &scenario{listeners: []listener{{host: "127.0.0.1", security: []string{"allow_anonymous true"}}}, restartTimeout: time.Second}
	s.general = []string{largeWindow, fmt.Sprint("queue_qos0_messages ", oneIn(rng, 3))}
	for _, name := range remotes {
		b := newBridge(rng, name, len(patterns))
		b.lines = slices.Insert(b.lines, 0, "topic "+setPoint+" out 1", fmt.Sprint("topic ", b.twoWayTopic("#"), " both ", rng.IntN(3)))
		if b.has("bridge_protocol_version mqttv50") && !b.has("cleansession") { // see v5BridgeSession
			b.lines = append(b.lines, "cleansession true")
		}
		s.bridges = append(s.bridges, b)
	}
	return s
}

// newOutageScript returns steps that publish at all three brokers before, during and after an outage of each bridge.
func newOutageScript(rng *rand.Rand, s *scenario) (steps []step) {
	for _, b := range s.bridges {
		steps = appendTraffic(steps, rng, s, 6)
		steps = append(steps, b.setTwoWay(rng, pick(rng, observerAt(0), b.name), "old", "local", "remote", "both")...)
		steps = append(steps, step{client: b.name, action: cut})
		if oneIn(rng, 3) {
			steps = append(steps, step{client: b.name, action: restart})
		}
		steps = appendTraffic(steps, rng, s, 16)
		steps = append(steps, toggleSetPoint(len(steps)))
		steps = append(steps, b.setTwoWay(rng, observerAt(0), "local", "local", "both")...)
		steps = append(steps, b.setTwoWay(rng, b.name, "remote", "remote", "both")...)
		steps = append(steps, step{client: b.name, action: restore})
		steps = append(steps, listRetained(rng, s)...)
	}
	return appendTraffic(steps, rng, s, 4)
}

// setPoint is a topic that both bridges send.
const setPoint = "inverter/set"

// toggleSetPoint returns a step in which stale commands equal the current one, and wait behind a QoS 1 message. number
// makes its payloads unique in the script.
func toggleSetPoint(number int) step {
	s := step{client: observerAt(0), action: publish, messages: []message{{topic: setPoint, payload: fmt.Sprint("first-", number), qos: 1}}}
	for _, value := range []string{"on", "off", "on", "off", "on"} {
		s.messages = append(s.messages, message{topic: setPoint, payload: fmt.Sprint(value, "-", number), retain: true})
	}
	return s
}

// newPublisher returns a client whose messages for a pattern reach the site, and the topic that it must use.
func newPublisher(rng *rand.Rand, s *scenario, p pattern) (client, topic string) {
	if b := pick(rng, s.bridges...); b.rules[p].direction != "out" && !oneIn(rng, 4) {
		return b.name, b.rules[p].remotePrefix + p.example
	}
	return observerAt(rng.IntN(3)), p.localPrefix + p.example
}

// appendTraffic appends n steps that publish to bridged topics. A queue is sent as one burst, in which either all of a
// topic's messages must have QoS 2 or none (see newBurst). A rule may lower the QoS, so they also need the same publisher.
func appendTraffic(steps []step, rng *rand.Rand, s *scenario, n int) []step {
	type publisher struct{ client, topic string }
	withQoS2 := map[pattern]publisher{}
	for _, p := range patterns {
		if oneIn(rng, 3) {
			client, topic := newPublisher(rng, s, p)
			withQoS2[p] = publisher{client, topic}
		}
	}
	for range n {
		p := pick(rng, patterns...)
		from, levels := withQoS2[p], []byte{2}
		if from.client == "" {
			from.client, from.topic = newPublisher(rng, s, p)
			levels = []byte{0, 1}
		}
		next := step{client: from.client, action: publish}
		// checkTwoWay covers the retained values of such topics.
		isTwoWay := slices.ContainsFunc(s.bridges, func(b bridge) bool { return b.rules[p].direction == "both" })
		for i := range 1 + rng.IntN(2) {
			m := message{topic: from.topic, payload: fmt.Sprint(next.client, "-", len(steps), "-", i), qos: pick(rng, levels...), retain: !isTwoWay && oneIn(rng, 2)}
			if m.retain && oneIn(rng, 5) {
				m.payload = ""
			}
			next.messages = append(next.messages, m)
		}
		if oneIn(rng, 4) { // devices repeat values
			next.messages = append(next.messages, next.messages[0])
		}
		steps = append(steps, next)
	}
	return steps
}

// twoWayTopic returns a topic that b bridges in both directions. changedAt says where it changes during the outage.
func (b bridge) twoWayTopic(changedAt string) string { return "two-way/" + b.name + "/" + changedAt }

// setTwoWay returns steps that retain a value on two-way topics. They use sync messages, which are not compared.
func (b bridge) setTwoWay(rng *rand.Rand, client, value string, changedAt ...string) (steps []step) {
	for _, side := range changedAt {
		m := message{topic: b.twoWayTopic(side), payload: syncPayload + value, qos: byte(rng.IntN(3)), retain: true}
		steps = append(steps, step{client: client, action: publish, messages: []message{m}})
	}
	return steps
}

// checkTwoWay checks that both ends of a bridge agree on the new retained values after an outage. Mosquitto is no
// reference here, since its two ends may swap their values.
func (r *runner) checkTwoWay(b bridge) {
	if b.has("bridge_outgoing_retain false") {
		return
	}
	for changedAt, want := range map[string][]string{"local": {"local"}, "remote": {"remote"}, "both": {"local", "remote"}} {
		topic := b.twoWayTopic(changedAt)
		local, remote := r.clients[observerAt(0)].retainedSync(topic), r.clients[b.name].retainedSync(topic)
		if local != remote || !slices.Contains(want, local) {
			r.t.Errorf("%s is %q on site and %q at the broker, want the same one of %q", topic, local, remote, want)
		}
	}
}

// describeSessions returns the directives that decide what survives an outage, to show what a seed covers.
func (s *scenario) describeSessions() string {
	all := slices.Clone(s.general)
	for _, b := range s.bridges {
		for _, line := range b.lines {
			if strings.Contains(line, "cleansession") || strings.HasPrefix(line, "bridge_") {
				all = append(all, b.name+": "+line)
			}
		}
	}
	return strings.Join(all, ", ")
}
