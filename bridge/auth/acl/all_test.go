package acl

import (
	"math/rand/v2"
	"testing"

	"cistern/bridge/mqtt/packet"
)

func TestMayReceiveAll(t *testing.T) {
	f := open(t, `topic read free/#
user adam
topic read plant/#
topic deny plant/secret/#
topic write w/#
topic read exact/a
topic read $SYS/#
pattern read by/%u/#
pattern read client/%c/#
pattern deny by/adam/lock

user root
topic read #
topic deny secret/#
`)
	for _, tc := range []struct {
		user, filter string
		except       []string
		want         bool
	}{
		{"adam", "plant/#", nil, false},
		{"adam", "plant/#", []string{"plant/secret/#"}, true},
		{"adam", "plant/#", []string{"plant/secret/a"}, false},
		{"adam", "plant/line1/+", nil, true},
		{"adam", "plant/+/a", nil, false},
		{"adam", "plant", nil, true},
		{"adam", "w/#", nil, false},
		{"adam", "exact/a", nil, true},
		{"adam", "exact/+", nil, false},
		{"adam", "#", nil, false},
		{"adam", "$SYS/#", nil, true},
		{"adam", "by/adam/x/#", nil, true},
		{"adam", "by/adam/#", nil, false},
		{"adam", "client/#", nil, false},
		{"adam", "client//#", nil, false},
		{"adam", "free/#", nil, false},
		{"", "free/#", nil, true},
		{"root", "#", nil, false},
		{"root", "#", []string{"secret/#"}, true},
		{"root", "#", []string{"#"}, true},
		{"root", "$SYS/#", nil, false},
	} {
		if got := f.Permissions(tc.user, "").MayReceiveAll(tc.filter, tc.except...); got != tc.want {
			t.Errorf("%q, %q without %q: got %v, want %v", tc.user, tc.filter, tc.except, got, tc.want)
		}
	}
}

// MayReceiveAll agrees with the per-topic permissions over small sets of topics. It never returns true if a
// topic is denied. With a single allow rule, it returns false only if a topic is denied.
func TestMayReceiveAllAgreesWithEachTopic(t *testing.T) {
	names := func(levels []string, depth int) (all []string) {
		last := []string{""}
		for range depth {
			var next []string
			for _, prefix := range last {
				for _, l := range levels {
					next = append(next, prefix+l)
				}
			}
			all = append(all, next...)
			last = nil
			for _, name := range next {
				last = append(last, name+"/")
			}
		}
		return all
	}
	topics := names([]string{"a", "b", "$c", "other"}, 3) // one level deeper than the filters
	filters := []string{"#"}
	for _, f := range names([]string{"a", "b", "$c", "+"}, 2) {
		filters = append(filters, f, f+"/#")
	}
	random := rand.New(rand.NewPCG(1, 2))
	pick := func() string { return filters[random.IntN(len(filters))] }
	yes, no := 0, 0
	for range 20_000 {
		c := &clientRules{}
		for _, rules := range []*[]rule{&c.userRules, &c.patterns} {
			for range random.IntN(3) {
				*rules = append(*rules, rule{[]access{deny, read, write, read | write}[random.IntN(4)], pick()})
			}
		}
		filter, except := pick(), []string{pick()}[:random.IntN(2)]
		rejected, reading := "", 0
		for _, topic := range topics {
			if packet.Match(filter, topic) && !(len(except) > 0 && packet.Match(except[0], topic)) && c.decide(topic)&read == 0 {
				rejected = topic
			}
		}
		for _, r := range append(c.userRules, c.patterns...) {
			if r.access&read != 0 {
				reading++
			}
		}
		got := c.mayUseAll(read, filter, except)
		if got {
			yes++
		} else {
			no++
		}
		if got && rejected != "" {
			t.Fatalf("own %v, patterns %v: may receive all of %s without %v, but not %s", c.userRules, c.patterns, filter, except, rejected)
		}
		if !got && rejected == "" && reading == 1 && len(except) == 0 {
			t.Fatalf("own %v, patterns %v: may not receive all of %s, but may receive each topic", c.userRules, c.patterns, filter)
		}
	}
	if yes < 1000 || no < 1000 {
		t.Errorf("%d allowed, %d denied: too few of one kind for a meaningful test", yes, no)
	}
}
