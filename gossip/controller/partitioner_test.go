package controller

import (
	"math/rand/v2"
	"reflect"
	"testing"
	"time"

	"cistern/gossip/metadata"
)

// partitionsByGateway returns, for each gateway, the partitions of stream s that its records go to.
func partitionsByGateway(img *metadata.Image) map[metadata.NodeID][]int32 {
	all := map[metadata.NodeID][]int32{}
	for n := range img.Members {
		all[n] = img.Streams["s"].PartitionsAt(n)
	}
	return all
}

// With PartitionByGateway, each partition belongs to one gateway, even while another gateway leads it.
func TestPartitionsAtAfterElections(t *testing.T) {
	elections := 0
	for seed := range uint64(30) {
		rng := rand.New(rand.NewPCG(seed, 0))
		s := newSite(t, []string{"a", "b", "c", "d", "e"}[:1+rng.IntN(5)]...)
		c := metadata.DefaultStreamConfig("s")
		c.Partitions, c.Partitioner = int32(1+rng.IntN(9)), metadata.PartitionByGateway
		s.do(metadata.Change{PutStream: &metadata.PutStream{Config: c}})

		first, taken := partitionsByGateway(s.img), map[int32]int{}
		for _, partitions := range first {
			for _, p := range partitions {
				taken[p]++
			}
		}
		for p := range c.Partitions {
			if taken[p] != 1 {
				t.Fatalf("seed %d: partition %d belongs to %d gateways, want one: %v", seed, p, taken[p], first)
			}
		}
		for range 60 {
			n := metadata.NodeID(1 + rng.IntN(len(s.img.Members)))
			id := part("s", rng.Int32N(c.Partitions))
			was := s.img.Partition(id).LeaderEpoch
			switch m := s.img.Members[n]; {
			case rng.IntN(3) == 0:
				s.apply(metadata.Change{Elect: &metadata.Elect{Partition: id, Node: n, PartitionEpoch: AnyEpoch}})
			case m.Fenced:
				s.start(m.Name)
				s.decide(time.Minute)
			default:
				s.fence(n)
			}
			if s.img.Partition(id).LeaderEpoch != was {
				elections++
			}
			if now := partitionsByGateway(s.img); !reflect.DeepEqual(now, first) {
				t.Fatalf("seed %d: partitions of gateways are %v, want %v as before", seed, now, first)
			}
		}
	}
	if elections < 100 {
		t.Errorf("%d elections, want at least 100, or this test proves little", elections)
	}
}
