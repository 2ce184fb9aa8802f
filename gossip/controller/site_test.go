package controller

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/gossip/metadata"
)

// site is the metadata of a site under test. After each change, apply checks the invariants and that the
// previous image is unmodified.
type site struct {
	t      *testing.T
	img    *metadata.Image
	starts map[string]uint64 // by gateway name
	slow   []metadata.NodeID // gateways whose disks stall
}

// newSite returns a site with the named gateways, whose node IDs start at 1. "b@z" is gateway b in zone z.
func newSite(t *testing.T, names ...string) *site {
	s := &site{t: t, img: metadata.NewImage(), starts: map[string]uint64{}}
	for _, n := range names {
		s.start(n)
	}
	return s
}

func (s *site) apply(c metadata.Change) metadata.Result {
	s.t.Helper()
	before, frozen := s.img, deepClone(s.img)
	after, r := Apply(before, before.Index+1, c)
	if !reflect.DeepEqual(before, frozen) {
		s.t.Fatalf("%+v modified the previous image (-want +got):\n%s", c, cmp.Diff(frozen, before))
	}
	if err := errors.Join(ValidateImage(after), ValidateStep(before, after)); err != nil {
		s.t.Fatalf("after %s: %v", describe(c), err)
	}
	if after.Index != before.Index+1 || r.Index != after.Index {
		s.t.Fatalf("index is %d, the result's %d, want %d", after.Index, r.Index, before.Index+1)
	}
	if r.Error != "" {
		frozen.Index++
		if !reflect.DeepEqual(after, frozen) {
			s.t.Fatalf("%s was rejected (%v), but changed the image (-want +got):\n%s", describe(c), r.Err(), cmp.Diff(frozen, after))
		}
	}
	s.img = after
	return r
}

// do applies a change that must succeed.
func (s *site) do(c metadata.Change) metadata.Result {
	s.t.Helper()
	r := s.apply(c)
	if err := r.Err(); err != nil {
		s.t.Fatalf("%s: %v", describe(c), err)
	}
	return r
}

// rejected applies a change that must fail with want.
func (s *site) rejected(c metadata.Change, want error) metadata.Result {
	s.t.Helper()
	r := s.apply(c)
	if err := r.Err(); !errors.Is(err, want) || r.Detail == "" {
		s.t.Fatalf("%s: %v (detail %q), want %v with a detail", describe(c), err, r.Detail, want)
	}
	return r
}

// registration returns the registration of a gateway after its next start.
func (s *site) registration(name string) *metadata.Register {
	zone := ""
	for i := range name {
		if name[i] == '@' {
			name, zone = name[:i], name[i+1:]
			break
		}
	}
	s.starts[name]++
	return &metadata.Register{Name: name, Address: name + ":7072", Zone: zone, StoreID: "card-" + name, StoreIncarnation: s.starts[name]}
}

func (s *site) start(name string) metadata.Result {
	s.t.Helper()
	return s.do(metadata.Change{Register: s.registration(name)})
}

// registerAgain registers a running gateway again, as a gateway does after being fenced.
func (s *site) registerAgain(name string) metadata.Result {
	s.t.Helper()
	r := s.registration(name)
	s.starts[r.Name]--
	r.StoreIncarnation--
	return s.do(metadata.Change{Register: r})
}

func (s *site) fence(n metadata.NodeID) metadata.Result {
	s.t.Helper()
	return s.do(metadata.Change{Fence: &metadata.Fence{Node: n, Incarnation: s.img.Incarnation(n)}})
}

func (s *site) stream(name string, partitions int32, replicas, minInsync int) {
	s.t.Helper()
	c := metadata.DefaultStreamConfig(name)
	c.Partitions, c.Replicas, c.MinInsync = partitions, replicas, minInsync
	s.do(metadata.Change{PutStream: &metadata.PutStream{Config: c}})
}

// alter returns the leader's request to set the given ISR.
func (s *site) alter(id metadata.PartitionID, isr ...metadata.NodeID) metadata.Change {
	p := s.img.Partition(id)
	a := &metadata.AlterPartition{Partition: id, Leader: p.Leader, LeaderEpoch: p.LeaderEpoch, PartitionEpoch: p.PartitionEpoch, ISR: isr}
	for _, n := range isr {
		a.Incarnations = append(a.Incarnations, s.img.Incarnation(n))
	}
	return metadata.Change{AlterPartition: a}
}

// setReplicas sets the replicas of a partition. All are in sync, and the first leads.
func (s *site) setReplicas(id metadata.PartitionID, replicas ...metadata.NodeID) {
	s.t.Helper()
	d := newDraft(s.img, s.img.Index+1, 0)
	d.stream(id.Stream).Partitions[id.Partition] = metadata.PartitionState{Replicas: replicas, ISR: replicas, Leader: replicas[0]}
	if s.img = d.img; ValidateImage(s.img) != nil {
		s.t.Fatal(ValidateImage(s.img))
	}
}

// catchUp adds all replicas to their ISRs, except those on fenced gateways.
func (s *site) catchUp() {
	s.t.Helper()
	forEachPartition(s.img, func(id metadata.PartitionID, p *metadata.PartitionState) {
		isr := slices.DeleteFunc(slices.Clone(p.Replicas), func(n metadata.NodeID) bool { return s.img.Members[n].Fenced })
		if p.Leader != metadata.NoNode && len(without(isr, p.ISR...)) > 0 {
			s.do(s.alter(id, isr...))
		}
	})
}

// want checks a partition against a description of the form "leader/epoch replicas isr".
func (s *site) want(id metadata.PartitionID, want string) *metadata.PartitionState {
	s.t.Helper()
	p := s.img.Partition(id)
	if got := fmt.Sprintf("%d/%d %v %v", p.Leader, p.LeaderEpoch, p.Replicas, p.ISR); got != want {
		s.t.Fatalf("%s is %s, want %s", id, got, want)
	}
	return p
}

// members returns the sorted IDs of all gateways, so that a seed gives the same result every time.
func members(img *metadata.Image) []metadata.NodeID { return slices.Sorted(maps.Keys(img.Members)) }

// alive returns the liveness of all gateways. since is how long they have been alive or dead.
func (s *site) alive(since time.Duration, dead ...metadata.NodeID) []Liveness {
	var out []Liveness
	for _, n := range members(s.img) {
		l := Liveness{Name: s.img.Members[n].Name, Alive: !slices.Contains(dead, n), For: since}
		if slices.Contains(s.slow, n) {
			l.Disk = DiskStalling
		}
		out = append(out, l)
	}
	return out
}

// decide applies Decide's changes until none is due, and returns them. Followers catch up in between. since
// is how long the gateways have been alive or dead.
func (s *site) decide(since time.Duration, dead ...metadata.NodeID) (done []metadata.Change) {
	s.t.Helper()
	for range 2000 {
		s.catchUp()
		due := Decide(time.UnixMilli(1), s.img, s.alive(since, dead...), DefaultPolicy())
		if len(due) == 0 {
			return done
		}
		for i, c := range due {
			if r := s.apply(c); i == 0 && r.Error != "" {
				s.t.Fatalf("a change from Decide was rejected: %s: %v", describe(c), r.Err())
			}
		}
		done = append(done, due...)
	}
	s.t.Fatal("changes are still due")
	return nil
}

func describe(c metadata.Change) string {
	v := reflect.ValueOf(c)
	for i := range v.NumField() {
		if f := v.Field(i); f.Kind() == reflect.Pointer && !f.IsNil() {
			return fmt.Sprintf("%s%+v", v.Type().Field(i).Name, f.Elem().Interface())
		}
	}
	return "empty change"
}

func deepClone(img *metadata.Image) *metadata.Image {
	c := img.Clone()
	for name, s := range c.Streams {
		c.Streams[name] = s.Clone()
	}
	return c
}

func part(stream string, p int32) metadata.PartitionID {
	return metadata.PartitionID{Stream: stream, Partition: p}
}
