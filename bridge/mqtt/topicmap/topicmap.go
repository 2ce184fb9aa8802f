// Package topicmap selects and renames the topics that are bridged between the gateway and a remote MQTT
// broker. A [Rule] is the equivalent of a topic line in a Mosquitto bridge (mosquitto.conf(5), "Configuring
// Bridges"):
//
//	topic FILTER DIRECTION QOS LOCAL_PREFIX REMOTE_PREFIX
package topicmap

import (
	"slices"
	"strings"

	"cistern/bridge/mqtt/packet"
)

// Values of Rule.Direction.
const (
	In   = "in"   // from the remote broker to the site
	Out  = "out"  // from the site to the remote broker
	Both = "both" // in both directions, but a message is never sent back to where it came from
)

// Rule bridges the topics that match LocalPrefix+Filter on the site and RemotePrefix+Filter on the remote
// broker. Bridging a topic replaces one prefix with the other. If Filter is empty, the rule maps the single
// topic LocalPrefix to RemotePrefix.
type Rule struct {
	Filter       string `toml:"filter"`
	Direction    string `toml:"direction"`
	QoS          int    `toml:"qos"` // 0 to 2; the highest QoS at which messages are bridged
	LocalPrefix  string `toml:"local_prefix"`
	RemotePrefix string `toml:"remote_prefix"`
}

// LocalFilter returns the topic filter on the site.
func (r Rule) LocalFilter() string { return r.LocalPrefix + r.Filter }

// RemoteFilter returns the topic filter on the remote broker.
func (r Rule) RemoteFilter() string { return r.RemotePrefix + r.Filter }

// Rules is a list of rules with valid filters. For each message, the first matching rule for its direction
// applies.
type Rules []Rule

// Inbound returns the rules with the direction In or Both.
func (rs Rules) Inbound() Rules { return rs.without(Out) }

// Outbound returns the rules with the direction Out or Both.
func (rs Rules) Outbound() Rules { return rs.without(In) }

// HasTwoWay reports whether any topic on the remote broker is bridged in both directions.
func (rs Rules) HasTwoWay() bool {
	outbound := rs.Outbound()
	for _, in := range rs.Inbound() {
		for _, out := range outbound {
			if packet.Overlap(in.RemoteFilter(), out.RemoteFilter()) {
				return true
			}
		}
	}
	return false
}

// MayLoopWith reports whether a bridge with the other rules could bring back what rs sends, to topics that rs sends again.
func (rs Rules) MayLoopWith(other Rules) bool {
	readsBack := false
	sendsAgain := false
	inbound := other.Inbound()
	for _, out := range rs.Outbound() {
		for _, in := range inbound {
			readsBack = readsBack || packet.Overlap(in.RemoteFilter(), out.RemoteFilter())
			sendsAgain = sendsAgain || packet.Overlap(in.LocalFilter(), out.LocalFilter())
		}
	}
	return readsBack && sendsAgain
}

func (rs Rules) without(direction string) Rules {
	return slices.DeleteFunc(slices.Clone(rs), func(r Rule) bool { return r.Direction == direction })
}

// Mapper renames topics in one direction. It is safe for concurrent use. The zero value matches no topic.
type Mapper struct{ entries []entry }

type entry struct {
	rule             Rule
	filter, from, to string
}

// ToLocal returns the Mapper for messages from the remote broker.
func (rs Rules) ToLocal() (m Mapper) {
	for _, r := range rs.Inbound() {
		m.entries = append(m.entries, entry{r, r.RemoteFilter(), r.RemotePrefix, r.LocalPrefix})
	}
	return m
}

// ToRemote returns the Mapper for messages to the remote broker.
func (rs Rules) ToRemote() (m Mapper) {
	for _, r := range rs.Outbound() {
		m.entries = append(m.entries, entry{r, r.LocalFilter(), r.LocalPrefix, r.RemotePrefix})
	}
	return m
}

// Map returns a topic's name on the other side, and the rule that matched. If no rule matches, it returns
// topic and nil. The name is empty if the topic consists only of a prefix and that prefix is replaced by the
// empty string.
func (m Mapper) Map(topic string) (string, *Rule) {
	for i := range m.entries {
		if e := &m.entries[i]; packet.Match(e.filter, topic) {
			// The filter "a/#" also matches the topic "a", which lacks the prefix "a/". In that case
			// Mosquitto just adds the other prefix.
			return e.to + strings.TrimPrefix(topic, e.from), &e.rule
		}
	}
	return topic, nil
}

// Covers reports whether the filter wide matches every topic that the filter narrow matches. Both must be valid.
func Covers(wide, narrow string) bool {
	if strings.HasPrefix(narrow, "$") && !strings.HasPrefix(wide, "$") {
		return false
	}
	levels := strings.Split(narrow, "/")
	for i, level := range strings.Split(wide, "/") {
		switch {
		case level == "#":
			return true
		case i == len(levels) || levels[i] == "#":
			return false
		case level != "+" && level != levels[i]:
			return false
		}
	}
	return strings.Count(wide, "/") == len(levels)-1
}

// Shadowing returns one of filters if together they match every topic that narrow matches, and otherwise "". All
// filters must be valid.
func Shadowing(filters []string, narrow string) string {
	if i := slices.IndexFunc(filters, func(wide string) bool { return Covers(wide, narrow) }); i >= 0 {
		return filters[i]
	}
	// Only # can be split among several filters, by the number of levels: a/# consists of a and a/+/#.
	parent, isOpen := strings.CutSuffix(narrow, "#")
	if !isOpen {
		return ""
	}
	if exact := strings.TrimSuffix(parent, "/"); exact != "" && Shadowing(filters, exact) == "" {
		return ""
	}
	return Shadowing(filters, parent+"+/#")
}
