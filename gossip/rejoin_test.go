package gossip

import "testing"

// Two gateways that have declared each other dead rejoin after a network partition, even though their only
// configured address belongs to a gateway that has left.
func TestJoinAfterNetworkPartition(t *testing.T) {
	inBubble(t, func(t *testing.T, n *memoryNetwork) {
		k := newKey(t)
		seed := n.start(t, Config{Name: "seed", Key: k})
		a := n.start(t, Config{Name: "a", Key: k, Join: []string{seed.Addr()}})
		b := n.start(t, Config{Name: "b", Key: k, Join: []string{seed.Addr()}})
		a.seesState("b", Alive)
		b.seesState("a", Alive)
		seed.stop()
		a.seesState("seed", Left)

		n.setCut(a.Addr(), true)
		a.seesState("b", Dead)
		b.seesState("a", Dead)
		n.setCut(a.Addr(), false)
		a.seesState("b", Alive)
		b.seesState("a", Alive)
	})
}
