package fanout

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"cistern/bridge/mqtt/packet"
)

// The tree finds the same subscriptions as calling packet.Match on each filter.
func TestTreeMatch(t *testing.T) {
	levels := []string{"a", "b", "", "$c", "+", "#"}
	for seed := range uint64(100) {
		rng := rand.New(rand.NewPCG(seed, 2))
		var tr tree
		var subs []*subscription
		for range 20 {
			if sub := (&subscription{Subscription: packet.Subscription{Filter: randomTopic(rng, levels)}}); packet.ValidFilter(sub.Filter) {
				subs = append(subs, sub)
				tr.insert(sub)
			}
		}
		for i := range subs {
			topic := randomTopic(rng, levels[:4])
			var want []string
			for _, sub := range subs[i:] {
				if packet.Match(sub.Filter, topic) {
					want = append(want, sub.Filter)
				}
			}
			var got []string
			for _, sub := range tr.match(nil, topic) {
				got = append(got, sub.Filter)
			}
			slices.Sort(want)
			slices.Sort(got)
			if !slices.Equal(got, want) {
				t.Fatalf("seed %d, topic %q: got %q, want %q", seed, topic, got, want)
			}
			tr.remove(subs[i])
		}
		if len(tr.root.children) != 0 {
			t.Fatalf("seed %d: the tree has nodes without subscriptions: %v", seed, fmt.Sprint(tr.root.children))
		}
	}
}

func randomTopic(rng *rand.Rand, levels []string) string {
	var parts []string
	for range 1 + rng.IntN(4) {
		parts = append(parts, levels[rng.IntN(len(levels))])
	}
	return strings.Join(parts, "/")
}
