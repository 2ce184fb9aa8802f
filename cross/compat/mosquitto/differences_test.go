//go:build e2e

package mosquitto

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/await"
)

// comparison holds the events that one client observed in one step, on each broker.
type comparison struct {
	*history
	step               step
	client             string
	mosquitto, cistern []event
}

// repeatedWill identifies a will that a client has received twice.
type repeatedWill struct {
	client string
	will   message
}

// movedWills returns the wills of connections that were lost just before their client reconnected to a
// different gateway.
func movedWills(steps []step, gateways int) (wills []message) {
	last := map[string]step{}
	for i, s := range steps {
		if s.action != join {
			continue
		}
		previous, known := last[s.client]
		last[s.client] = s
		if !known || previous.params.will == nil || previous.gateway%gateways == s.gateway%gateways {
			continue
		}
		wasLost := func(earlier step) bool { return earlier.client == s.client && earlier.action == drop }
		if slices.ContainsFunc(steps[max(0, i-3):i], wasLost) {
			wills = append(wills, *previous.params.will)
		}
	}
	return wills
}

// indexes returns the indexes of the events that match.
func indexes(events []event, matches func(event) bool) (all []int) {
	for i, e := range events {
		if matches(e) {
			all = append(all, i)
		}
	}
	return all
}

// each calls f for each pair of events with the same index.
func (c *comparison) each(f func(mosquitto, cistern *event)) {
	for i := range min(len(c.mosquitto), len(c.cistern)) {
		f(&c.mosquitto[i], &c.cistern[i])
	}
}

// mayHaveCrossed reports whether a delivery may have come over a bridge. An empty payload does not reveal
// its origin.
func (c *comparison) mayHaveCrossed(e *event, b bridge) bool {
	if e.kind != packet.TypePublish {
		return false
	}
	return e.payload == "" || strings.HasPrefix(e.payload, b.name) != (c.client == b.name)
}

// sort stably sorts both event lists by key.
func (c *comparison) sort(key func(event) string) {
	for _, events := range [][]event{c.mosquitto, c.cistern} {
		slices.SortStableFunc(events, func(a, b event) int { return strings.Compare(key(a), key(b)) })
	}
}

// removeRepeats removes Mosquitto's additional copies of retained messages that the client already has. Cistern must
// not send more copies than Mosquitto.
func (c *comparison) removeRepeats() {
	for _, s := range c.steps {
		for _, m := range s.messages {
			if !m.retain || m.payload == "" {
				continue
			}
			isCopy := func(e event) bool { return e.payload == m.payload }
			want, got := indexes(c.mosquitto, isCopy), indexes(c.cistern, isCopy)
			hasArrived := len(got) > 0 || slices.ContainsFunc(c.received[c.client], isCopy)
			if !hasArrived || len(want) < len(got) {
				continue
			}
			for _, i := range slices.Backward(want[len(got):]) {
				c.mosquitto = slices.Delete(c.mosquitto, i, i+1)
			}
		}
	}
	// A value that was not queued may come before or after the queue.
	c.sort(func(e event) string { return fmt.Sprint(e.topic, c.wasRetained(e)) })
}

// wasRetained reports whether a message was published with the retain flag, which a bridge may have removed.
func (c *comparison) wasRetained(e event) bool {
	return slices.ContainsFunc(c.steps, func(s step) bool {
		return slices.ContainsFunc(s.messages, func(m message) bool { return m.retain && m.payload == e.payload })
	})
}

// differences lists the intended differences from Mosquitto, each identified by the first column of its row
// in docs/reference/mqtt.md. The remove function removes exactly that difference from a comparison. It is nil if the
// generator avoids the case.
var differences = []struct {
	row    string
	remove func(*comparison)
}{
	{"will of a device that changes gateways", func(c *comparison) {
		for _, will := range movedWills(c.steps, c.gateways) {
			isWill := func(e event) bool {
				return e.kind == packet.TypePublish && e.topic == will.topic && e.payload == will.payload
			}
			copies, key := indexes(c.cistern, isWill), repeatedWill{c.client, will}
			if len(copies) == len(indexes(c.mosquitto, isWill))+1 && !c.repeatedWills[key] {
				c.repeatedWills[key] = true
				last := copies[len(copies)-1]
				c.cistern = slices.Delete(c.cistern, last, last+1)
			}
		}
	}},
	{"PUBACK without subscribers", func(c *comparison) {
		c.each(func(m, _ *event) {
			if m.kind == packet.TypePuback && m.result == packet.NoMatchingSubscribers.String() {
				m.result = packet.Success.String()
			}
		})
	}},
	{"subscription that the ACL denies", func(c *comparison) {
		// Mosquitto's deliveries are still compared, which verifies that no message matches the subscription.
		c.each(func(m, got *event) {
			rejected := got.result == fmt.Sprint([]byte{0x80}) || got.result == fmt.Sprint([]byte{byte(packet.NotAuthorized)})
			if m.kind == packet.TypeSuback && rejected {
				m.result = got.result
			}
		})
	}},
	{"session of a client without permissions", func(c *comparison) {
		c.each(func(m, got *event) {
			hasNoSession := m.result == "accepted, session true" && got.result == "accepted, session false"
			if hasNoSession && c.scenario.hasNoPermissions(c.step.params) {
				m.result = got.result
			}
		})
	}},
	{"address of a WebSocket listener", func(c *comparison) {
		l := c.scenario.listeners[c.step.params.listener]
		if c.step.action == probe && l.websocket && c.step.params.host != l.host {
			c.mosquitto[0].result = "rejected"
		}
	}},
	{"loop marker", func(c *comparison) {
		if len(c.scenario.bridges) < 2 || !slices.Contains(remotes, c.client) {
			return
		}
		for i, e := range c.cistern {
			c.cistern[i].properties = loopMarker.ReplaceAllString(e.properties, "")
		}
	}},
	{"retained values when a bridge reconnects", func(c *comparison) {
		if c.step.action == restore {
			c.removeRepeats()
		}
	}},
	{"QoS out of a bridge", func(c *comparison) {
		for _, b := range c.scenario.bridges {
			hasSession := c.client == b.name && !b.has("cleansession true")
			c.each(func(m, got *event) {
				if hasSession && c.mayHaveCrossed(m, b) && got.qos == 1 {
					m.qos = min(m.qos, 1)
				}
			})
		}
	}},
	{"properties across a bridge", func(c *comparison) {
		for _, b := range c.scenario.bridges {
			c.each(func(m, got *event) {
				if !b.has("bridge_protocol_version") && m.properties == "" && c.mayHaveCrossed(m, b) {
					m.properties = got.properties
				}
			})
		}
	}},
	{overlappingSubscriptions, nil},
	{changedOptions, nil},
	{v5BridgeSession, nil},
}

var loopMarker = regexp.MustCompile(`cistern\.origin=\S+ `)

const (
	overlappingSubscriptions = "overlapping subscriptions"
	changedOptions           = "resubscribing with other options"
	v5BridgeSession          = "session of an MQTT 5 bridge"
)

// matches reports whether the events are the same, except for the intended differences.
func matches(original *comparison) bool {
	c := *original
	c.mosquitto, c.cistern = slices.Clone(c.mosquitto), slices.Clone(c.cistern)
	// MQTT defines no order between acknowledgments and deliveries, or among the retained messages sent for a
	// subscription.
	c.sort(func(e event) string {
		if c.step.action == subscribe {
			return e.kind.String() + e.topic
		}
		return e.kind.String()
	})
	for _, d := range differences {
		if d.remove != nil {
			d.remove(&c)
		}
	}
	return slices.Equal(c.mosquitto, c.cistern)
}

// Every difference that the test tolerates must be documented for users.
func TestDifferencesAreDocumented(t *testing.T) {
	text, err := os.ReadFile("../../../docs/reference/mqtt.md")
	await.NoError(t, err)
	_, table, _ := strings.Cut(string(text), "## Differences from Mosquitto")
	table, _, _ = strings.Cut(table, "\n## ")
	for _, d := range differences {
		if !strings.Contains(table, "\n| "+d.row+" |") {
			t.Errorf("docs/reference/mqtt.md has no row %q", d.row)
		}
	}
}
