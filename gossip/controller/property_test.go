package controller

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/base/testsize"
	"cistern/gossip/metadata"

	"github.com/vmihailenco/msgpack/v5"
)

// randomChanges generates random changes. Most are nearly valid, which finds more bugs than arbitrary ones
// would. site.apply checks the invariants after each change.
type randomChanges struct {
	*site
	*rand.Rand
}

func (r *randomChanges) node() metadata.NodeID { return metadata.NodeID(r.IntN(9) - 1) }

func (r *randomChanges) nodes() (out []metadata.NodeID) {
	for range r.IntN(4) + r.IntN(2) {
		out = append(out, r.node())
	}
	return out
}

func (r *randomChanges) partition() metadata.PartitionID {
	return part([]string{"s", "t", "u"}[r.IntN(3)], int32(r.IntN(4)))
}

// version usually returns the partition epoch, and sometimes AnyEpoch.
func (r *randomChanges) version(p *metadata.PartitionState) int32 {
	if r.IntN(8) == 0 {
		return AnyEpoch
	}
	return p.PartitionEpoch
}

func (r *randomChanges) change() metadata.Change {
	id := r.partition()
	p := r.img.Partition(id)
	if p == nil {
		p = &metadata.PartitionState{}
	}
	switch n := r.node(); r.IntN(15) {
	case 0, 1:
		register := r.registration(fmt.Sprint("gw-", r.IntN(6)))
		register.Unclean = r.IntN(6) == 0
		if r.IntN(6) == 0 {
			register.Orphans = []metadata.Logs{{Store: register.StoreID, Incarnation: register.StoreIncarnation}}
			register.StoreID += fmt.Sprint(r.IntN(3))
		}
		return metadata.Change{Register: register}
	case 2:
		return metadata.Change{Fence: &metadata.Fence{Node: n, Incarnation: r.img.Incarnation(n)}}
	case 3:
		return metadata.Change{Evacuate: &metadata.Evacuate{Node: n, On: r.IntN(2) == 0}}
	case 4:
		if r.IntN(4) == 0 {
			return metadata.Change{RemoveMember: &metadata.RemoveMember{Node: n}}
		}
		put := metadata.PutDrain{Partition: id, LeaderEpoch: p.LeaderEpoch, Epoch: r.img.Drains[id].Epoch, Cursor: []byte{byte(r.IntN(9))}, Seq: r.img.Drains[id].Seq + int64(r.IntN(4)) - 1}
		if r.IntN(2) == 0 {
			other := put
			other.Epoch += int32(r.IntN(3) - 1)
			return metadata.Change{PutDrains: &metadata.PutDrains{Drains: []metadata.PutDrain{put, other}}}
		}
		return metadata.Change{PutDrain: &put}
	case 5:
		c := metadata.DefaultStreamConfig(id.Stream)
		c.Partitions, c.Replicas, c.MinInsync = int32(r.IntN(4)+1), r.IntN(5), r.IntN(3)
		if r.IntN(5) == 0 {
			return metadata.Change{DeleteStream: &metadata.DeleteStream{Name: id.Stream}}
		}
		return metadata.Change{PutStream: &metadata.PutStream{Config: c, Alter: r.IntN(2) == 0}}
	case 6, 7, 8:
		if r.img.Partition(id) == nil {
			return metadata.Change{}
		}
		isr := append(r.nodes(), p.Leader)
		if r.IntN(2) == 0 {
			isr = p.Replicas
		}
		return r.alter(id, isr...)
	case 9:
		return metadata.Change{Elect: &metadata.Elect{Partition: id, Node: n, PartitionEpoch: r.version(p), Unclean: r.IntN(2) == 0}}
	case 10, 11:
		if len(p.ISR) > 0 && r.IntN(4) > 0 {
			n = p.ISR[r.IntN(len(p.ISR))]
		}
		return metadata.Change{AssignDrain: &metadata.AssignDrain{Partition: id, Node: n, Epoch: r.img.Drains[id].Epoch}}
	case 12:
		if r.IntN(2) == 0 {
			return metadata.Change{Resume: &metadata.Resume{Partition: id, PartitionEpoch: r.version(p), Node: n}}
		}
		boot, at := fmt.Sprint("boot-", r.IntN(9)), r.IntN(3)
		base := []string{"", "boot-1", "boot-2"}[at]
		return metadata.Change{PutClock: &metadata.PutClock{Boot: boot, Node: n, Base: base, BootAt: int64(at)}}
	}
	if r.IntN(8) == 0 {
		return metadata.Change{BeginGeneration: &metadata.BeginGeneration{Generation: r.img.Generation + uint64(r.IntN(3)), Spread: uint16(r.IntN(metadata.EpochSpread))}}
	}
	return metadata.Change{Reassign: &metadata.Reassign{
		Partition: id, PartitionEpoch: r.version(p), Replicas: r.nodes(),
	}}
}

// TestRandomChanges also applies every change to an image that was encoded and decoded, as on a gateway that
// started from a snapshot. The two images must stay equal. Every so often, Decide must repair the site.
func TestRandomChanges(t *testing.T) {
	testsize.SkipIfShort(t)
	rejected, applied := 0, 0
	for seed := range uint64(12) {
		w := &randomChanges{newSite(t), rand.New(rand.NewPCG(seed, 0))}
		copied := stored(t, w.img)
		for i := range 400 {
			c := w.change()
			if r := w.apply(c); r.Error == "" {
				applied++
			} else {
				rejected++
			}
			copied, _ = Apply(copied, copied.Index+1, c)
			if i%20 != 19 {
				continue
			}
			if a, b := stored(t, w.img), stored(t, copied); !reflect.DeepEqual(a, b) {
				t.Fatalf("seed %d, change %d (%s): the copy of the image (-want +got):\n%s", seed, i, describe(c), cmp.Diff(a, b))
			}
			copied = stored(t, copied)
			if i%100 == 99 {
				w.recover()
				copied = stored(t, w.img)
			}
		}
	}
	if applied < 1000 || rejected < 500 {
		t.Fatalf("%d changes applied and %d rejected, want at least 1000 and 500, or this test proves little", applied, rejected)
	}
}

// recover makes all gateways alive for an hour, after which every partition with an in-sync replica must be
// fully replicated.
func (r *randomChanges) recover() {
	r.t.Helper()
	for _, n := range members(r.img) {
		m := r.img.Members[n]
		r.do(metadata.Change{Evacuate: &metadata.Evacuate{Node: n}})
		r.do(metadata.Change{Register: &metadata.Register{Name: m.Name, Address: m.Address, StoreID: m.StoreID, StoreIncarnation: m.StoreIncarnation}})
	}
	r.catchUp()
	r.decide(time.Hour)
	forEachPartition(r.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		if len(p.ISR) == 0 {
			return // needs an operator to request an unclean election
		}
		want := Replicas(r.img.Streams[id.Stream].Config, len(r.img.Members))
		type summary struct {
			Leader                   metadata.NodeID
			Replicas, InSync, Moving int
		}
		gotSummary := summary{p.Leader, len(p.Replicas), len(p.ISR), len(p.Adding) + len(p.Removing)}
		wantSummary := summary{Leader: p.Replicas[0], Replicas: want, InSync: want, Moving: 0}
		if diff := cmp.Diff(wantSummary, gotSummary); diff != "" {
			r.t.Fatalf("%s: partition (-want +got):\n%s", id, diff)
		}
	})
}

// stored encodes and decodes an image, as a snapshot does.
func stored(t *testing.T, img *metadata.Image) *metadata.Image {
	t.Helper()
	c := deepClone(img)
	drains := c.Drains
	c.Drains = nil // msgpack can't decode a struct as a map key
	raw, err := msgpack.Marshal(c)
	if err != nil {
		t.Fatal(err)
	}
	out := metadata.NewImage()
	if err := msgpack.Unmarshal(raw, out); err != nil {
		t.Fatal(err)
	}
	out.Drains = drains
	return out
}
