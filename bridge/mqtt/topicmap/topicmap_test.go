package topicmap

import (
	"slices"
	"strings"
	"testing"

	"cistern/bridge/mqtt/packet"
)

func TestMap(t *testing.T) {
	rules := Rules{
		{Filter: "a/#", Direction: Out, LocalPrefix: "here/", RemotePrefix: "there/"},
		{Filter: "#", Direction: Both, LocalPrefix: "here/", RemotePrefix: "$aws/"},
		{Direction: In, LocalPrefix: "one", RemotePrefix: "other"},
	}
	for _, c := range []struct {
		mapper      Mapper
		topic, want string // want is empty if no rule matches
	}{
		{rules.ToRemote(), "here/a/1", "there/a/1"},
		{rules.ToRemote(), "here/b", "$aws/b"},
		{rules.ToRemote(), "here", "$aws/here"}, // as in Mosquitto
		{rules.ToRemote(), "one", ""},
		{rules.ToLocal(), "$aws/a/1", "here/a/1"},
		{rules.ToLocal(), "other", "one"},
		{rules.ToLocal(), "other/x", ""},
		{rules.ToLocal(), "there/a/1", ""},
	} {
		got, rule := c.mapper.Map(c.topic)
		if (rule == nil && (c.want != "" || got != c.topic)) || (rule != nil && got != c.want) {
			t.Errorf("%s: got %q from rule %+v, want %q", c.topic, got, rule, c.want)
		}
	}
}

// combinations returns all names with up to depth levels.
func combinations(depth int, levels ...string) (all []string) {
	if depth == 0 {
		return nil
	}
	for _, first := range levels {
		all = append(all, first)
		for _, rest := range combinations(depth-1, levels...) {
			all = append(all, first+"/"+rest)
		}
	}
	return all
}

// Covers has no false positives. Its only false negative is that it does not know that "+/#" is the same as
// "#".
func TestCoversAgreesWithMatch(t *testing.T) {
	filters, topics := combinations(3, "a", "$s", "+", "#"), combinations(4, "a", "b", "$s")
	for _, wide := range filters {
		for _, narrow := range filters {
			if !packet.ValidFilter(wide) || !packet.ValidFilter(narrow) {
				continue
			}
			want := true
			for _, topic := range topics {
				want = want && (packet.Match(wide, topic) || !packet.Match(narrow, topic))
			}
			knownGap := narrow == "#" && strings.HasPrefix(wide, "+/")
			if got := Covers(wide, narrow); got != want && (got || !knownGap) {
				t.Errorf("Covers(%q, %q) = %t, want %t", wide, narrow, got, want)
			}
		}
	}
}

func TestShadowingAgreesWithMatch(t *testing.T) {
	filters := slices.DeleteFunc(combinations(3, "a", "+", "#"), func(f string) bool { return !packet.ValidFilter(f) })
	topics := combinations(4, "a", "b")
	for _, first := range filters {
		for _, second := range filters {
			for _, narrow := range filters {
				reachable := slices.ContainsFunc(topics, func(topic string) bool {
					return packet.Match(narrow, topic) && !packet.Match(first, topic) && !packet.Match(second, topic)
				})
				if got := Shadowing([]string{first, second}, narrow); (got == "") != reachable {
					t.Errorf("Shadowing(%q and %q, %q) = %q", first, second, narrow, got)
				}
			}
		}
	}
}
