package sim

import (
	"testing"

	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// newSite creates the metadata for three gateways and one partition. It returns one function that applies a
// change and another that returns the current image.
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

// A leader resends an AlterPartition request if it gets no response. It does not retry a rejected request, so
// the controller must reject every copy of it. In this test, the new ISR member is fenced when the first copy
// arrives, and has registered again by the time the second one does.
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
		t.Fatalf("a rejected request was accepted later, want an error: %+v", *r.Partition)
	}
}

// A leader whose journal has failed asks for any other gateway to be elected. It must not be reelected, even
// if it is the preferred leader.
func TestElectionWithoutNodeChangesLeader(t *testing.T) {
	apply, img := newSite()
	before := *img().Partition(partition)
	r := apply(metadata.Change{Elect: &metadata.Elect{Partition: partition, Node: metadata.NoNode, PartitionEpoch: before.PartitionEpoch}})
	if now := r.Partition; r.Error != "" || now.Leader == before.Leader || now.LeaderEpoch != before.LeaderEpoch+1 {
		t.Fatalf("before %+v, after %+v, want another leader in the next epoch", before, r)
	}
}
