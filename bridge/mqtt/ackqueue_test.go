package mqtt

import (
	"math/rand/v2"
	"testing"

	"cistern/bridge/mqtt/packet"
)

// Entries are settled in random order. Pop must return each one exactly once, in the order in which they were
// pushed.
func TestAckQueueKeepsOrder(t *testing.T) {
	for seed := range uint64(200) {
		rng := rand.New(rand.NewPCG(seed, 1))
		var q AckQueue
		var open []uint64
		settled := map[uint64]packet.Reason{}
		next, popped := uint64(0), uint64(0)
		for step := 0; step < 400 || len(open) > 0; step++ {
			if step < 400 && rng.IntN(2) == 0 {
				if got := q.Push(uint16(next), 1); got != next {
					t.Fatalf("seed %d: seq %d, want %d", seed, got, next)
				}
				open = append(open, next)
				next++
			} else if len(open) > 0 {
				i := rng.IntN(len(open))
				settled[open[i]] = packet.Reason(rng.IntN(2) * 0x97)
				q.Settle(open[i], settled[open[i]])
				open = append(open[:i], open[i+1:]...)
			}
			for {
				a, ok := q.Pop()
				reason, due := settled[popped]
				if ok != due {
					t.Fatalf("seed %d: Pop returned %v for entry %d, want %v", seed, ok, popped, due)
				}
				if !ok {
					break
				}
				if a.PacketID != uint16(popped) || a.Reason != reason {
					t.Fatalf("seed %d: got %+v, want id %d %s", seed, a, popped, reason)
				}
				popped++
			}
		}
		if popped != next || q.Len() != 0 || len(q.ring) > minAckRing {
			t.Fatalf("seed %d: Pop returned %d of %d entries, Len is %d, the ring has %d; want all, 0, at most %d", seed, popped, next, q.Len(), len(q.ring), minAckRing)
		}
	}
}

func TestAckQueueIgnoresUnknownEntries(t *testing.T) {
	var q AckQueue
	q.Settle(0, packet.Success)
	seq := q.Push(7, 1)
	q.Settle(seq+1, packet.Success)
	if _, ok := q.Pop(); ok {
		t.Error("Pop returned an unsettled entry")
	}
	if !q.IsPending(7) || q.IsPending(8) {
		t.Errorf("Waiting(7), Waiting(8): got %v, %v; want true, false", q.IsPending(7), q.IsPending(8))
	}
	q.Settle(seq, packet.Success)
	if q.IsPending(7) {
		t.Error("Waiting is true for a settled entry")
	}
}

func TestAckQueueAllocations(t *testing.T) {
	var q AckQueue
	seq := q.Push(1, 1)
	n := testing.AllocsPerRun(1000, func() {
		next := q.Push(2, 1)
		q.Settle(seq, packet.Success)
		q.Pop()
		seq = next
	})
	if n != 0 {
		t.Errorf("%v allocations, want 0", n)
	}
}
