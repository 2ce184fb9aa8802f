package group

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"cistern/gossip/base/testsize"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
	"cistern/segstore/table"
)

// TestRandomWalk has the consumers of a group join, commit, leave and crash at random, while gateways stop, lose
// power and take over from each other. It checks the guarantees that consumers rely on (see model).
func TestRandomWalk(t *testing.T) {
	for seed := range testsize.Pick[uint64](2, 3, 8) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			run(t, 3, table.Config{}, func(t *testing.T, s *testSite) { walk(t, s, rand.New(rand.NewPCG(seed, 1))) })
		})
	}
}

const (
	walkPartitions = 4
	walkTime       = 20 * time.Minute
)

func walk(t *testing.T, s *testSite, rng *rand.Rand) {
	m := &model{t: t, owners: map[int32]string{}, acked: map[int32]int64{}, assigned: map[string]string{}}
	stop := make(chan struct{})
	var consumers sync.WaitGroup
	for i := range 5 {
		own := rand.New(rand.NewPCG(rng.Uint64(), 2))
		consumers.Go(func() {
			for !isClosed(stop) {
				m.consume(s, i, own, stop)
				time.Sleep(time.Duration(own.IntN(20)) * time.Second)
			}
		})
	}
	for end := time.Now().Add(walkTime); time.Now().Before(end); time.Sleep(time.Duration(rng.IntN(60)) * time.Second) {
		i := rng.IntN(len(s.Gateways))
		g := s.Gateways[i]
		switch {
		case !g.IsOn():
			s.Start(g)
			s.start(i)
		case rng.IntN(3) == 0:
			s.startAll()
			for len(s.Image().Partition(s.Partition()).ISR) < len(s.Gateways) { // only one gateway may fail at a time
				s.Decide()
				time.Sleep(time.Second)
			}
			s.stop(i)
			s.Crash(g, rng.Uint64())
		default:
			elect := metadata.Elect{Partition: s.Partition(), Node: metadata.NodeID(i + 1), PartitionEpoch: controller.AnyEpoch}
			s.Propose(metadata.Change{Elect: &elect}) // rejected if the gateway is out of sync
		}
		s.coordinator()
	}
	close(stop)
	consumers.Wait()
	if m.commits < 100 || m.generations < 5 {
		t.Error("too few commits or generations to find errors")
	}
	t.Logf("%d commits, %d rejected, in %d generations", m.commits, m.rejected, m.generations)
	s.startAll()
}

func (s *testSite) startAll() {
	for i, g := range s.Gateways {
		if !g.IsOn() {
			s.Start(g)
			s.start(i)
		}
	}
}

func isClosed(c <-chan struct{}) bool {
	select {
	case <-c:
		return true
	default:
		return false
	}
}

// model tracks each partition's owner and acknowledged offset. It fails the test if:
//   - two members of the same generation own the same partition,
//   - a member's commit is acknowledged although it was sent after another member took over the partition, or
//   - a new owner starts below an acknowledged offset.
type model struct {
	t *testing.T

	mu                sync.Mutex
	owners            map[int32]string // member IDs
	acked             map[int32]int64
	assigned          map[string]string // member ID by generation and partition, for the current members
	generations       int32
	commits, rejected int
}

// consume runs one consumer until it leaves or crashes.
func (m *model) consume(s *testSite, number int, rng *rand.Rand, stop <-chan struct{}) {
	x := newConsumer(m.t, nil, "g")
	if number == 0 {
		static(x, "static")
	}
	for lives := 1 + rng.IntN(50); lives > 0 && !isClosed(stop); lives-- {
		if x.c = s.find(); x.c == nil {
			time.Sleep(time.Second)
			continue
		}
		if !m.rejoin(x) {
			time.Sleep(100 * time.Millisecond)
			continue
		}
		m.own(x, rng, s)
	}
	if rng.IntN(2) == 0 && x.c != nil {
		x.leave()
	}
}

// rejoin joins and syncs. It reports whether the consumer has an assignment.
func (m *model) rejoin(x *consumer) bool {
	before := x.generation
	code := x.join()
	if code == 0 {
		if before != x.generation && commit(x.c, x.group, x.id, before, "s", 0, 0) == 0 { // a late commit
			m.t.Errorf("%s committed in generation %d after it had joined generation %d", x.id, before, x.generation)
		}
		code = x.sync()
	}
	if code == kerr.UnknownMemberID.Code || code == kerr.FencedInstanceID.Code {
		x.id = ""
	}
	return code == 0
}

// own consumes the assigned partitions for a random time, or until the consumer has to rejoin.
func (m *model) own(x *consumer, rng *rand.Rand, s *testSite) {
	var generation int32
	var index int
	if _, err := fmt.Sscanf(x.assignment, "%d:%d", &generation, &index); err != nil || index >= walkPartitions {
		index = -1 // more members than partitions
	}
	partition := int32(index)
	m.got(x, partition)
	position := int64(-1)
	for n := rng.IntN(100); n > 0; n-- {
		time.Sleep(time.Duration(rng.IntN(3000)) * time.Millisecond)
		code := int16(0)
		if partition < 0 || rng.IntN(4) == 0 {
			code = x.heartbeat()
		}
		if code == 0 && partition >= 0 {
			if position < 0 {
				if position = m.fetch(x, partition); position < 0 {
					continue
				}
			}
			position += int64(rng.IntN(3))
			code = m.commit(x, partition, position)
		}
		switch code {
		case 0:
		case kerr.NotCoordinator.Code, kerr.CoordinatorLoadInProgress.Code, kerr.CoordinatorNotAvailable.Code:
			if c := s.find(); c != nil {
				x.c = c
			}
		case kerr.UnknownMemberID.Code, kerr.FencedInstanceID.Code:
			x.id = ""
			return
		default:
			return
		}
	}
}

func (m *model) got(x *consumer, partition int32) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.generations = max(m.generations, x.generation)
	if partition < 0 {
		return
	}
	key := fmt.Sprint(x.generation, "/", partition)
	if other, ok := m.assigned[key]; ok && other != x.id && x.instance == nil {
		m.t.Errorf("%s and %s both have partition %d in generation %d", other, x.id, partition, x.generation)
	}
	m.assigned[key], m.owners[partition] = x.id, x.id
}

// fetch returns a new owner's starting position, or -1 if the coordinator rejects the request.
func (m *model) fetch(x *consumer, partition int32) int64 {
	m.mu.Lock()
	acked := m.acked[partition]
	m.mu.Unlock()
	offset, code := fetchOffset(x.c, x.group, "s", partition)
	if code != 0 {
		return -1
	}
	if offset = max(offset, 0); offset < acked {
		m.t.Errorf("%s starts partition %d at %d, but %d was acknowledged", x.id, partition, offset, acked)
	}
	return offset
}

func (m *model) commit(x *consumer, partition int32, offset int64) int16 {
	m.mu.Lock()
	owner := m.owners[partition]
	m.mu.Unlock()
	code := x.commit("s", partition, offset)
	m.mu.Lock()
	defer m.mu.Unlock()
	if code != 0 {
		m.rejected++
		return code
	}
	m.commits++
	if owner != x.id {
		m.t.Errorf("%s committed partition %d in generation %d after %s took it over", x.id, partition, x.generation, owner)
	}
	if offset < m.acked[partition] {
		m.t.Errorf("%s set partition %d from %d back to %d", x.id, partition, m.acked[partition], offset)
	}
	m.acked[partition] = offset
	return code
}

// find returns the coordinator of the gateway that leads the table, or nil if there is none.
func (s *testSite) find() *Coordinator {
	s.mu.Lock()
	all := slices.Clone(s.coordinators)
	s.mu.Unlock()
	for _, c := range all {
		if _, code := fetchOffset(c, "g", "s", 0); code == 0 {
			return c
		}
	}
	return nil
}
