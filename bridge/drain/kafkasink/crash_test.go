package kafkasink

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"

	"cistern/bridge/drain"
	"cistern/gossip/metadata"
)

// isThorough enables runs that take long and seldom find a fault.
var isThorough = os.Getenv("CISTERN_THOROUGH") != ""

var errCrashed = errors.New("crashed")

// crasher crashes a gateway at a step: before or after a request or a write of state, or when a response
// arrives. All later requests and writes fail.
type crasher struct {
	at   int           // the number of the step, from 1
	once bool          // only this step fails, and all connections are closed
	dead chan struct{} // closed at the step

	mu    sync.Mutex
	steps int
	where string // the step in words
	conns []net.Conn
}

func newCrasher(at int) *crasher { return &crasher{at: at, dead: make(chan struct{})} }

func (c *crasher) step(where string) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.steps++
	if c.steps == c.at {
		c.where = where
		close(c.dead)
		for _, nc := range c.conns {
			nc.Close()
		}
	}
	if c.steps == c.at || !c.once && c.steps > c.at {
		return errCrashed
	}
	return nil
}

func (c *crasher) wrap(nc net.Conn) net.Conn {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.once && c.steps >= c.at {
		nc.Close()
	}
	c.conns = append(c.conns, nc)
	return &crashConn{nc, c}
}

type crashConn struct {
	net.Conn
	c *crasher
}

func (n *crashConn) Write(b []byte) (int, error) {
	if err := n.c.step("before a request"); err != nil {
		return 0, err
	}
	k, err := n.Conn.Write(b)
	if err != nil {
		return k, err
	}
	return k, n.c.step("after a request")
}

func (n *crashConn) Read(b []byte) (int, error) {
	k, err := n.Conn.Read(b)
	if err != nil {
		return k, err
	}
	if err := n.c.step("response received"); err != nil {
		return 0, err
	}
	return k, nil
}

// modes are the modes that most tests run in.
var modes = []Mode{ModeSequence, ModeAtLeastOnce}

// TestCrashAtEveryStep crashes a gateway at each step. A second one continues with the state on flash: with
// or without the writes that were not synced.
func TestCrashAtEveryStep(t *testing.T) {
	t.Parallel()
	for _, mode := range modes {
		for name, opts := range releases {
			for _, keepUnsynced := range []bool{false, true} {
				if !isThorough && keepUnsynced == (name == "latest") {
					continue // two of the four combinations are enough
				}
				if !isThorough && mode != ModeSequence && keepUnsynced {
					continue
				}
				run(t, fmt.Sprintf("%s, %s, unsynced writes kept %v", mode, name, keepUnsynced), func(t *testing.T) {
					newCentre(t, opts...).forMode(mode).crashAtEveryStep(t, mode, keepUnsynced)
				})
			}
		}
	}
}

// TestCrashDuringRefusals crashes a gateway at each step while it splits batches: all are too large for the
// topic, and one record is always refused.
func TestCrashDuringRefusals(t *testing.T) {
	t.Parallel()
	for _, mode := range modes {
		if !isThorough && mode != ModeSequence {
			continue
		}
		run(t, mode.String(), func(t *testing.T) {
			c := fakeCentre(t, kfake.BrokerConfigs(map[string]string{"message.max.bytes": "800"})).forMode(mode)
			atEveryStep(t, 40, func(at int) bool { return c.crashDuringRefusals(t, mode, at) })
		})
	}
}

func (c *testCentre) crashDuringRefusals(t *testing.T, mode Mode, at int) bool {
	stream := uniqueName("refused")
	c.create(stream, 1)
	log := newLog(stream, 0).fill(t, 1, 20)
	defer c.refuseRecord(t, kerr.InvalidRecord, log, 7).Remove()
	crash, state, q := newCrasher(at), newState(), &fakeQuarantine{}
	state.step = crash.step
	cfg := setup{state: state, wrap: crash.wrap, quarantine: q}
	cfg.sink.Mode = mode
	g := c.gateway(cfg, log)
	g.awaitDrainedOr(crash.dead, log)
	g.stop()
	next := setup{state: state.afterCrash(at%2 == 0), quarantine: q}
	next.sink.Mode = mode
	second := c.gateway(next, log)
	second.awaitDrained(log)
	second.stop()
	c.expect(stream, 0, log.id, slices.Concat(offsets(0, 7), offsets(8, 20)))
	if got := q.names(); !slices.Equal(got, []string{log.id.String() + "@7-7 INVALID_RECORD"}) {
		t.Errorf("crashed at step %d, %s: quarantine holds %v", at, crash.where, got)
	}
	select {
	case <-crash.dead:
		return true
	default:
		return false
	}
}

func (c *testCentre) crashAtEveryStep(t *testing.T, mode Mode, keepUnsynced bool) {
	atEveryStep(t, 40, func(at int) bool { return c.crashOnce(t, mode, at, keepUnsynced) })
}

// atEveryStep calls fault with 1, 2, 3 and so on, until fault returns false: the drain was done before this
// step. There must be at least stepsMin steps.
func atEveryStep(t *testing.T, stepsMin int, fault func(at int) bool) {
	const parallel = 8
	steps := 0
	for hasMore := true; hasMore; steps += parallel {
		var group sync.WaitGroup
		reached := make([]bool, parallel)
		for i := range parallel {
			group.Go(func() { reached[i] = fault(steps + i + 1) })
		}
		group.Wait()
		if t.Failed() {
			return
		}
		hasMore = reached[parallel-1]
	}
	t.Logf("about %d steps", steps-parallel)
	if steps < stepsMin {
		t.Errorf("got %d steps, want at least %d", steps, stepsMin)
	}
}

// crashOnce crashes a gateway at a step. It returns false if the drain was done before this step.
func (c *testCentre) crashOnce(t *testing.T, mode Mode, at int, keepUnsynced bool) bool {
	stream := uniqueName("crash")
	c.create(stream, 1)
	// Two partitions drain to the same one at the centre.
	a, b := newLog(stream, 0).fill(t, 6, 20), newLog(stream, 1).fill(t, 3, 5)
	crash := newCrasher(at)
	state := newState()
	state.step = crash.step
	cfg := setup{state: state, wrap: crash.wrap}
	cfg.sink.Mode = mode
	g := c.gateway(cfg, a, b)
	g.awaitDrainedOr(crash.dead, a, b)
	g.stop()

	next := setup{state: state.afterCrash(keepUnsynced)}
	next.sink.Mode = mode
	second := c.gateway(next, a, b)
	second.awaitDrained(a, b)
	second.stop()
	c.expectEach(stream, 0, fmt.Sprintf("crashed at step %d, %s", at, crash.where), a, b)
	select {
	case <-crash.dead:
		return true
	default:
		return false
	}
}

// Two gateways begin with copies of a card. Its log is partly drained. Records on both cards arrive once, and
// so do the later records of each gateway.
func TestCopiedCard(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newCentre(t)
		stream := uniqueName("copied")
		c.create(stream, 1)
		first, s := newLog(stream, 0).fill(t, 3, 10), setup{state: newState(), tenure: drain.Tenure{Alone: true}}
		g := c.gateway(s, first)
		g.awaitDrained(first)
		g.stop()
		first.fill(t, 8, 10)
		second := newLog(stream, 0).fill(t, 11, 10)
		second.ownFrom = 110
		states := []*fakeState{s.state.afterCrash(unsyncedKept), s.state.afterCrash(unsyncedKept)}
		for range 3 {
			var both []*gateway
			for i, l := range []*fakeLog{first, second} {
				s.state = states[i]
				both = append(both, c.gateway(s, l))
				l.fill(t, 3, 10)
			}
			both[0].awaitDrained(first)
			both[1].awaitDrained(second)
			both[0].stop()
			both[1].stop()
		}
		want := map[string]int{}
		for _, l := range []*fakeLog{first, second} {
			for _, o := range offsets(0, l.HighWatermark()) {
				want[l.value(o)] = 1
			}
		}
		got := map[string]int{}
		for _, v := range c.read(stream, 0) {
			got[v]++
		}
		if !maps.Equal(got, want) {
			t.Errorf("the centre has %d different records, want %d, each once", len(got), len(want))
		}
	})
}

// Two gateways drain the same log with the same state. Their connections are slow, and closed at random.
func TestTwoGatewaysDrainOneLog(t *testing.T) {
	t.Parallel()
	for _, mode := range modes {
		run(t, mode.String(), func(t *testing.T) {
			newCentre(t).forMode(mode).drainTwice(t, mode)
		})
	}
}

func (c *testCentre) drainTwice(t *testing.T, mode Mode) {
	stream := uniqueName("two-gateways")
	c.create(stream, 1)
	log := newLog(stream, 0).fill(t, 1, 10)
	state := newState()
	one := setup{state: state}
	one.sink.Mode = mode
	first := c.gateway(one, log)
	first.awaitDrained(log) // now the state has a producer id
	first.stop()

	stopCuts := make(chan struct{})
	var group sync.WaitGroup
	var gateways []*gateway
	for i := range 2 {
		n := &faultyNet{rng: rand.New(rand.NewPCG(1, uint64(i)))}
		s := setup{state: state, wrap: n.wrap}
		s.sink.Mode = mode
		gateways = append(gateways, c.gateway(s, log))
		group.Go(func() {
			for {
				select {
				case <-stopCuts:
					return
				case <-time.After(30 * time.Millisecond):
					n.closeConns()
				}
			}
		})
	}
	for range 100 {
		log.append(t, 10, metadata.CodecSnappy)
		time.Sleep(2 * time.Millisecond)
	}
	close(stopCuts)
	group.Wait()
	for _, g := range gateways {
		g.awaitDrained(log)
		g.stop()
	}
	c.expect(stream, 0, log.id, offsets(0, log.HighWatermark()))
}

// faultyNet delays reads and writes at random, and closes all connections on demand.
type faultyNet struct {
	mu    sync.Mutex
	rng   *rand.Rand
	conns []net.Conn
}

func (n *faultyNet) wrap(nc net.Conn) net.Conn {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.conns = append(n.conns, nc)
	return &faultyConn{nc, n}
}

func (n *faultyNet) closeConns() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, nc := range n.conns {
		nc.Close()
	}
	n.conns = nil
}

func (n *faultyNet) delay() {
	n.mu.Lock()
	d := time.Duration(0)
	if n.rng.IntN(4) == 0 {
		d = time.Duration(n.rng.IntN(20)) * time.Millisecond
	}
	n.mu.Unlock()
	time.Sleep(d)
}

type faultyConn struct {
	net.Conn
	n *faultyNet
}

func (c *faultyConn) Write(b []byte) (int, error) { c.n.delay(); return c.Conn.Write(b) }

func (c *faultyConn) Read(b []byte) (int, error) {
	k, err := c.Conn.Read(b)
	c.n.delay()
	return k, err
}

// TestBrokerRestart restarts the cluster while records arrive at the gateway.
func TestBrokerRestart(t *testing.T) {
	t.Parallel()
	for _, mode := range modes {
		run(t, mode.String(), func(t *testing.T) {
			brokerRestart(t, mode)
		})
	}
}

func brokerRestart(t *testing.T, mode Mode) {
	c := fakeCentre(t, kfake.DataDir(t.TempDir()), kfake.SyncWrites()).forMode(mode)
	c.create("restart", 1)
	log := newLog("restart", 0).fill(t, 20, 10)
	g := c.gateway(setupFor(mode, nil), log)
	g.awaitDrained(log)
	for range 3 {
		log.fill(t, 20, 10)
		c.fake.Close()
		log.fill(t, 20, 10)
		g.waitUntil("the uplink is down", func(s drain.Status) bool { return s.Uplink.State == drain.UplinkDown })
		c.start()
		g.awaitDrained(log)
	}
	g.waitUntil("the uplink is up", func(s drain.Status) bool { return s.Uplink.State == drain.UplinkUp })
	g.stop()
	c.expect("restart", 0, log.id, offsets(0, log.HighWatermark()))
}
