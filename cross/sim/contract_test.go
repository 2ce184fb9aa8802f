package sim

import (
	"testing"

	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// newSite returns the metadata of three gateways with one partition, and a function that
// applies changes to them.
func newSite() (apply func(metadata.Change) metadata.Result, img func() *metadata.Image) {
	now := metadata.NewImage()
	apply = func(c metadata.Change) (r metadata.Result) {
		now, r = controller.Apply(now, now.Index+1, c)
		return r
	}
	for _, name := range []string{"A", "B", "C"} {
		apply(registration(name))
	}
	c := metadata.DefaultStreamConfig(stream)
	c.Replicas = 3
	apply(metadata.Change{PutStream: &metadata.PutStream{Config: c}})
	return apply, func() *metadata.Image { return now }
}

func registration(name string) metadata.Change {
	return metadata.Change{Register: &metadata.Register{Name: name, Address: name + ":1", StoreID: name, StoreIncarnation: 1}}
}

// A leader that gets no answer to an AlterPartition request sends it again. It does not repeat a
// refused request, so the controller must refuse all copies of it. Here the new ISR member is
// fenced when the first copy arrives, and registered again when the second one arrives.
func TestRejectedRequestStaysRejected(t *testing.T) {
	apply, img := newSite()
	p := img().Partition(partition)
	leader, other := p.Replicas[0], p.Replicas[2]
	apply(metadata.Change{Fence: &metadata.Fence{Node: other, Incarnation: 1}})
	apply(registration(img().Members[other].Name))

	p = img().Partition(partition)
	request := metadata.AlterPartition{Partition: partition, Leader: leader, LeaderEpoch: p.LeaderEpoch, PartitionEpoch: p.PartitionEpoch,
		ISR: append(append([]metadata.NodeID{}, p.ISR...), other)}
	for _, n := range request.ISR {
		request.Incarnations = append(request.Incarnations, img().Incarnation(n))
	}
	apply(metadata.Change{Fence: &metadata.Fence{Node: other, Incarnation: img().Incarnation(other)}})
	if r := apply(metadata.Change{AlterPartition: &request}); r.Error == "" {
		t.Fatal("a fenced gateway was added to the ISR, want an error")
	}
	apply(registration(img().Members[other].Name))
	if r := apply(metadata.Change{AlterPartition: &request}); r.Error == "" {
		t.Fatalf("a refused request was accepted later, want an error: %+v", *r.Partition)
	}
}

// A leader whose journal has failed requests an election of any other gateway. It must not be
// elected again, even if it is the preferred leader.
func TestElectionWithoutNodeChangesLeader(t *testing.T) {
	apply, img := newSite()
	before := *img().Partition(partition)
	r := apply(metadata.Change{Elect: &metadata.Elect{Partition: partition, Node: metadata.NoNode, PartitionEpoch: before.PartitionEpoch}})
	if now := r.Partition; r.Error != "" || now.Leader == before.Leader || now.LeaderEpoch != before.LeaderEpoch+1 {
		t.Fatalf("before %+v, after %+v, want another leader in the next epoch", before, r)
	}
}
