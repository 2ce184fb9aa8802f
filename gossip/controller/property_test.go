package controller

import (
	"fmt"
	"math/rand/v2"
	"reflect"
	"testing"
	"time"

	"cistern/gossip/metadata"

	"github.com/vmihailenco/msgpack/v5"
)

// randomChanges makes random changes, most of them almost valid: these find more faults than arbitrary ones. site.apply
// checks the invariants after each.
type randomChanges struct {
	*site
	*rand.Rand
}

func (w *randomChanges) node() metadata.NodeID { return metadata.NodeID(w.IntN(9) - 1) }

func (w *randomChanges) nodes() (out []metadata.NodeID) {
	for range w.IntN(4) + w.IntN(2) {
		out = append(out, w.node())
	}
	return out
}

func (w *randomChanges) partition() metadata.PartitionID {
	return part([]string{"s", "t", "u"}[w.IntN(3)], int32(w.IntN(4)))
}

// version returns the partition epoch in most cases, and sometimes AnyEpoch.
func (w *randomChanges) version(p *metadata.PartitionState) int32 {
	if w.IntN(8) == 0 {
		return AnyEpoch
	}
	return p.PartitionEpoch
}

func (w *randomChanges) change() metadata.Change {
	id := w.partition()
	p := w.img.Partition(id)
	if p == nil {
		p = &metadata.PartitionState{}
	}
	switch n := w.node(); w.IntN(15) {
	case 0, 1:
		r := w.registration(fmt.Sprint("gw-", w.IntN(6)))
		r.Unclean = w.IntN(6) == 0
		if w.IntN(6) == 0 {
			r.SetAside = []metadata.Logs{{Store: r.StoreID, Incarnation: r.StoreIncarnation}}
			r.StoreID += fmt.Sprint(w.IntN(3))
		}
		return metadata.Change{Register: r}
	case 2:
		return metadata.Change{Fence: &metadata.Fence{Node: n, Incarnation: w.img.Incarnation(n)}}
	case 3:
		return metadata.Change{Evacuate: &metadata.Evacuate{Node: n, On: w.IntN(2) == 0}}
	case 4:
		if w.IntN(4) == 0 {
			return metadata.Change{RemoveMember: &metadata.RemoveMember{Node: n}}
		}
		put := metadata.PutDrain{Partition: id, LeaderEpoch: p.LeaderEpoch, Epoch: w.img.Drains[id].Epoch, Cursor: []byte{byte(w.IntN(9))}, Seq: w.img.Drains[id].Seq + int64(w.IntN(4)) - 1}
		if w.IntN(2) == 0 {
			other := put
			other.Epoch += int32(w.IntN(3) - 1)
			return metadata.Change{PutDrains: &metadata.PutDrains{Drains: []metadata.PutDrain{put, other}}}
		}
		return metadata.Change{PutDrain: &put}
	case 5:
		c := metadata.DefaultStreamConfig(id.Stream)
		c.Partitions, c.Replicas, c.MinInsync = int32(w.IntN(4)+1), w.IntN(5), w.IntN(3)
		if w.IntN(5) == 0 {
			return metadata.Change{DeleteStream: &metadata.DeleteStream{Name: id.Stream}}
		}
		return metadata.Change{PutStream: &metadata.PutStream{Config: c, Alter: w.IntN(2) == 0}}
	case 6, 7, 8:
		if w.img.Partition(id) == nil {
			return metadata.Change{}
		}
		isr := append(w.nodes(), p.Leader)
		if w.IntN(2) == 0 {
			isr = p.Replicas
		}
		return w.alter(id, isr...)
	case 9:
		return metadata.Change{Elect: &metadata.Elect{Partition: id, Node: n, PartitionEpoch: w.version(p), Unclean: w.IntN(2) == 0}}
	case 10, 11:
		if len(p.ISR) > 0 && w.IntN(4) > 0 {
			n = p.ISR[w.IntN(len(p.ISR))]
		}
		return metadata.Change{AssignDrain: &metadata.AssignDrain{Partition: id, Node: n, Epoch: w.img.Drains[id].Epoch}}
	case 12:
		if w.IntN(2) == 0 {
			return metadata.Change{Resume: &metadata.Resume{Partition: id, PartitionEpoch: w.version(p), Node: n}}
		}
		return metadata.Change{PutClock: &metadata.PutClock{Boot: fmt.Sprint("boot-", w.IntN(9)), Node: n, BootAt: int64(w.IntN(3))}}
	}
	if w.IntN(8) == 0 {
		return metadata.Change{BeginEra: &metadata.BeginEra{Era: w.img.Era + uint64(w.IntN(3)), Spread: uint16(w.IntN(metadata.EpochSpread))}}
	}
	return metadata.Change{Reassign: &metadata.Reassign{Partition: id, PartitionEpoch: w.version(p), Replicas: w.nodes()}}
}

// TestRandomChanges also applies every change to an image that was encoded and decoded, as on a gateway that started from a
// snapshot. Both images have to stay equal. At times Decide has to repair the site.
func TestRandomChanges(t *testing.T) {
	refused, applied := 0, 0
	for seed := range uint64(12) {
		w := &randomChanges{newSite(t), rand.New(rand.NewPCG(seed, 0))}
		copied := stored(t, w.img)
		for i := range 400 {
			c := w.change()
			if r := w.apply(c); r.Error == "" {
				applied++
			} else {
				refused++
			}
			copied, _ = Apply(copied, copied.Index+1, c)
			if i%20 != 19 {
				continue
			}
			if a, b := stored(t, w.img), stored(t, copied); !reflect.DeepEqual(a, b) {
				t.Fatalf("seed %d, change %d (%s): the images differ:\n%+v\n%+v", seed, i, describe(c), a, b)
			}
			copied = stored(t, copied)
			if i%100 == 99 {
				w.recover()
				copied = stored(t, w.img)
			}
		}
	}
	if applied < 1000 || refused < 500 {
		t.Fatalf("%d changes applied and %d refused, want at least 1000 and 500, or this test proves little", applied, refused)
	}
}

// recover makes all gateways alive for an hour. Then every partition with an in-sync replica has to get all its replicas.
func (w *randomChanges) recover() {
	w.t.Helper()
	for _, n := range members(w.img) {
		m := w.img.Members[n]
		w.do(metadata.Change{Evacuate: &metadata.Evacuate{Node: n}})
		w.do(metadata.Change{Register: &metadata.Register{Name: m.Name, Address: m.Address, StoreID: m.StoreID, StoreIncarnation: m.StoreIncarnation}})
	}
	w.catchUp()
	w.decide(time.Hour)
	each(w.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		if len(p.ISR) == 0 {
			return // needs an unclean election, by an operator
		}
		want := Replicas(w.img.Streams[id.Stream].Config, len(w.img.Members))
		if p.Leader != p.Replicas[0] || len(p.Replicas) != want || len(p.ISR) != want || len(p.Adding)+len(p.Removing) > 0 {
			w.t.Fatalf("%s of %d members: got %+v, want %d in-sync replicas, led by the first", id, len(w.img.Members), p, want)
		}
	})
}

// stored encodes and decodes an image, as a snapshot does.
func stored(t *testing.T, img *metadata.Image) *metadata.Image {
	t.Helper()
	c := deepClone(img)
	drains := c.Drains
	c.Drains = nil // msgpack can't decode a struct as a map's key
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
