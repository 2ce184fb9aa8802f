package rollout

import (
	"strings"
	"testing"

	"cistern/gossip/metadata"
)

// healthyState returns the state of a healthy node 1 in a three-node site.
func healthyState() *state {
	site := metadata.NewImage()
	for n := metadata.NodeID(1); n <= 3; n++ {
		site.Members[n] = metadata.Member{ID: n, Incarnation: 7}
	}
	all := []metadata.NodeID{1, 2, 3}
	site.Streams["mqtt"] = &metadata.StreamState{Partitions: []metadata.PartitionState{
		{Replicas: all, ISR: all, Leader: 2}, {Replicas: all, ISR: all, Leader: 3}, {Replicas: []metadata.NodeID{2, 3}, ISR: []metadata.NodeID{2}, Leader: 2},
	}}
	return &state{listening: true, needsSite: true, site: site, node: 1, incarnation: 7}
}

func TestMissingDuringRollout(t *testing.T) {
	partition := func(t *state, n int) *metadata.PartitionState { return &t.site.Streams["mqtt"].Partitions[n] }
	for name, test := range map[string]struct {
		change func(*state)
		want   string // substring of the missing conditions; "" if there are none
	}{
		"good":                           {func(*state) {}, ""},
		"without a site":                 {func(t *state) { t.needsSite, t.site, t.node, t.incarnation = false, nil, 0, 0 }, ""},
		"no listener":                    {func(t *state) { t.listening = false }, "does not listen"},
		"without a site and no listener": {func(t *state) { t.needsSite, t.site, t.listening = false, nil, false }, "does not listen"},
		"not registered":                 {func(t *state) { t.incarnation = 0 }, "not registered"},
		"removed":                        {func(t *state) { delete(t.site.Members, 1) }, "not registered"},
		"old metadata":                   {func(t *state) { t.incarnation = 8 }, "not registered"},
		"a later incarnation":            {func(t *state) { t.incarnation = 6 }, "not registered"},
		"fenced":                         {func(t *state) { t.site.Members[1] = metadata.Member{ID: 1, Incarnation: 7, Fenced: true} }, "fenced"},
		"behind":                         {func(t *state) { partition(t, 1).ISR = []metadata.NodeID{2, 3} }, "not in sync yet: mqtt/1"},
		"behind in two partitions": {func(t *state) {
			partition(t, 0).ISR, partition(t, 1).ISR = []metadata.NodeID{2}, nil
		}, "not in sync yet: mqtt/0, mqtt/1"},
		"being added": {func(t *state) {
			partition(t, 1).ISR, partition(t, 1).Adding = []metadata.NodeID{2, 3}, []metadata.NodeID{1}
		}, ""},
		"being removed": {func(t *state) {
			partition(t, 1).ISR, partition(t, 1).Removing = []metadata.NodeID{2, 3}, []metadata.NodeID{1}
		}, ""},
		"no leader": {func(t *state) {
			partition(t, 1).ISR, partition(t, 1).Leader = []metadata.NodeID{3}, metadata.NoNode
		}, ""},
		"another gateway is behind": {func(t *state) { partition(t, 1).ISR = []metadata.NodeID{1, 2} }, ""},
		"disk failed":               {func(t *state) { t.storeFailed = true }, "its disk has failed"},
	} {
		tr := healthyState()
		test.change(tr)
		got := strings.Join(tr.missing(), "; ")
		if (got == "") != (test.want == "") || !strings.Contains(got, test.want) {
			t.Errorf("%s: got %q, want %q", name, got, test.want)
		}
	}
}

func TestMissingListsFirstPartitions(t *testing.T) {
	tr := healthyState()
	st := tr.site.Streams["mqtt"]
	for range 20 {
		st.Partitions = append(st.Partitions, metadata.PartitionState{Replicas: []metadata.NodeID{1, 2}, Leader: 2})
	}
	if got := tr.missing(); len(got) != 1 || !strings.Contains(got[0], "and 15 more") {
		t.Errorf("got %q, want one string that ends with a count of the rest", got)
	}
}
