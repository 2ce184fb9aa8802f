package site

import (
	"testing"
	"time"

	"cistern/agent/config"
	"cistern/bridge/mqtt"
	"cistern/gossip"
	"cistern/gossip/metadata"
	"cistern/gossip/vip"
)

// The inputs are those of g1, and g2 leads the only partition.
func TestFitness(t *testing.T) {
	for name, test := range map[string]struct {
		change func(*fitnessInputs)
		want   vip.Fitness
	}{
		"no fault":        {func(*fitnessInputs) {}, vip.Fit},
		"fenced":          {func(f *fitnessInputs) { f.image.Members[1] = metadata.Member{ID: 1, Name: "g1", Fenced: true} }, vip.Unfit},
		"disk fails":      {func(f *fitnessInputs) { f.diskFails = true }, vip.Unfit},
		"disk hangs":      {func(f *fitnessInputs) { f.pendingFlush = 5 * time.Second }, vip.Unfit},
		"disk pauses":     {func(f *fitnessInputs) { f.pendingFlush = 3 * time.Second }, vip.Fit},
		"no raft leader":  {func(f *fitnessInputs) { f.raftLeader = "" }, vip.Isolated},
		"bad certificate": {func(f *fitnessInputs) { f.listenerFault = "no certificate" }, vip.Impaired},
		"disk is full":    {func(f *fitnessInputs) { f.diskFull = true }, vip.Impaired},
		"all disks are nearly full": {func(f *fitnessInputs) {
			f.diskFull, f.present[1].Meta.FullLanes, f.present[2].Meta.DiskLow = true, 1, true
		}, vip.Fit},
		"partition without a leader":                {func(f *fitnessInputs) { f.image.Streams["s"].Partitions[0].Leader = metadata.NoNode }, vip.Fit},
		"can't reach anybody":                       {func(f *fitnessInputs) { f.present[0].Meta.Unreachable = "g2,g3" }, vip.Isolated},
		"can't reach the leader":                    {func(f *fitnessInputs) { f.present[0].Meta.Unreachable = "g2" }, vip.Impaired},
		"can't reach a follower":                    {func(f *fitnessInputs) { f.present[0].Meta.Unreachable = "g3" }, vip.Fit},
		"g3 can't reach the leader, not probed yet": {func(f *fitnessInputs) { f.present[2].Meta.Unreachable = "g2" }, vip.Impaired},
		"only g3 can't reach the leader": {func(f *fitnessInputs) {
			f.present[2].Meta.Unreachable, f.reached = "g2", []string{"g2"}
		}, vip.Fit},
	} {
		f := fitnessInputs{name: "g1", image: metadata.NewImage(), raftLeader: "g2"}
		for i, name := range []string{"g1", "g2", "g3"} {
			f.image.Members[metadata.NodeID(i+1)] = metadata.Member{ID: metadata.NodeID(i + 1), Name: name}
			f.present = append(f.present, gossip.Member{Name: name})
		}
		f.image.Streams["s"] = &metadata.StreamState{Partitions: []metadata.PartitionState{{Leader: 2}}}
		test.change(&f)
		if got, fault := f.fitness(); got != test.want || (fault == "") != (got == vip.Fit) {
			t.Errorf("%s: got fitness %d with the fault %q, want %d", name, got, fault, test.want)
		}
	}
}

func TestListenerOfOtherIPVersionCannotServe(t *testing.T) {
	for address, listener := range map[string]string{"fd00::10/64": "0.0.0.0:1883", "10.0.0.10/24": "[::]:1883"} {
		c := &config.Config{}
		c.Site.Address, c.MQTT.Listeners = address, []mqtt.Listener{{Address: listener}}
		if c.ListensOnAll() {
			t.Errorf("a listener on %s counts as one for %s", listener, address)
		}
	}
}
