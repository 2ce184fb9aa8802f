package kafkasink

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/base/testsize"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// crash starts a gateway that crashes at a given step. The returned function waits for the crash and returns
// the setup for the next gateway. That setup is the same except that it uses the state left on disk, with or
// without the unsynced writes, and different batch boundaries.
func (tu *testUpstream) crash(crash *sinktest.Crash, s setup, logs ...*sinktest.Log) (awaitCrash func(keepUnsynced bool) setup) {
	first := s
	first.state, first.wrap = sinktest.NewState(), crash.Wrap
	first.state.Step = crash.Step
	g := tu.gateway(first, logs...)
	return func(keepUnsynced bool) setup {
		g.AwaitDrained(crash.Done, logs...)
		g.Stop()
		s.state, s.dlq, s.batchBytes = g.State.Survive(keepUnsynced), g.DLQ, otherBatches
		return s
	}
}

// TestCrashAtEveryStep crashes a gateway at each step and lets a second one take over. Two partitions drain
// to the same upstream partition.
func TestCrashAtEveryStep(t *testing.T) {
	t.Parallel()
	for _, mode := range modes {
		for name, opts := range releases {
			for _, keepUnsynced := range []bool{false, true} {
				if !testsize.IsThorough() && (keepUnsynced == (name == "latest") || (mode != ModeSequence && keepUnsynced)) {
					continue // three of the eight combinations are enough
				}
				run(t, fmt.Sprintf("%s, %s, unsynced writes kept %v", mode, name, keepUnsynced), func(t *testing.T) {
					c := newUpstream(t, opts...).forMode(mode)
					sinktest.AtEveryStep(t, 40, 1, func(crash *sinktest.Crash) {
						a := c.newLog(0).Fill(t, 14, 10)
						b := sinktest.NewLog(a.ID.Stream, 1).Fill(t, 3, 5)
						c.drain(c.crash(crash, setup{}, a, b)(keepUnsynced), a, b)
						c.expectEach(0, a, b)
					})
				})
			}
		}
	}
}

// TestCrashDuringRejections crashes a gateway at each step while it is splitting a batch that is too large for
// the topic and contains a record that is always rejected.
func TestCrashDuringRejections(t *testing.T) {
	inEachMode(t, func(t *testing.T, mode Mode) {
		if !testsize.IsThorough() && mode != ModeSequence {
			return
		}
		c := fakeUpstream(t, kfake.BrokerConfigs(map[string]string{"message.max.bytes": "800"})).forMode(mode)
		sinktest.AtEveryStep(t, 40, 1, func(crash *sinktest.Crash) {
			log := c.newLog(0)
			log.Codec, log.Bytes = metadata.CodecNone, 50
			defer c.failProduce(kerr.InvalidRecord, -1, hasRecord(t, log.Fill(t, 1, 20), 7)).Remove()
			c.drain(c.crash(crash, setup{}, log)(crash.At%2 == 0), log).expectDeadLetters(log.ID.String() + "@7-7 INVALID_RECORD")
			c.expectAll(log, 7)
		})
	})
}

// TestCrashWithTwoFlows crashes a gateway at every fifth step while it drains new records alongside a
// backlog. The two flows use separate connections, and together they send each record exactly once.
func TestCrashWithTwoFlows(t *testing.T) {
	inEachMode(t, func(t *testing.T, mode Mode) {
		c := newUpstream(t).forMode(mode)
		sinktest.AtEveryStep(t, 0, testsize.Pick(5, 5, 1), func(crash *sinktest.Crash) {
			log := c.newLog(0)
			for range 20 {
				appendAt(t, log, 10, time.Now().Add(-time.Hour))
			}
			awaitCrash := c.crash(crash, setup{drain: drain.Config{Order: drain.OrderLiveFirst}}, log)
			log.Fill(t, 3, 10)
			next := awaitCrash(crash.At%2 == 0)
			c.drain(next, log.Fill(t, 3, 10))
			c.expectAnyOrder(log.ID.Stream, log.Values())
		})
	})
}

// expectAnyOrder checks that the upstream has each of these values exactly once, in any order.
func (tu *testUpstream) expectAnyOrder(topic string, want []string) {
	tu.t.Helper()
	if got := tu.read(topic, 0); !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) {
		tu.t.Errorf("%s: sorted records upstream (-want +got):\n%s", topic, cmp.Diff(slices.Sorted(slices.Values(want)), slices.Sorted(slices.Values(got))))
	}
}

// TestCutAtEveryStep closes all connections at each step of a gateway, which keeps running.
func TestCutAtEveryStep(t *testing.T) {
	inEachMode(t, func(t *testing.T, mode Mode) {
		c := newUpstream(t).forMode(mode)
		sinktest.AtEveryStep(t, 24, 1, func(cut *sinktest.Crash) {
			cut.Once = true
			log := c.newLog(18)
			c.drain(setup{wrap: cut.Wrap}, log)
			c.expectAll(log)
		})
	})
}

// Two gateways start from copies of a disk whose log is partly drained. The records on both disks arrive
// exactly once, as do the records that each gateway appends later.
func TestCopiedDisk(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newUpstream(t)
		first := c.newLog(3)
		state := c.drain(setup{alone: true}, first).State
		first.Fill(t, 8, 10)
		second := sinktest.NewLog(first.ID.Stream, 0).Fill(t, 11, 10)
		s1, s2 := setup{alone: true, state: state.Survive(true)}, setup{alone: true, state: state.Survive(true), batchBytes: otherBatches}
		var own []string // records of the second gateway
		for range 3 {
			g1, g2 := c.gateway(s1, first), c.gateway(s2, second)
			for range 3 {
				first.Fill(t, 1, 10)
				second.AppendRecords(t, 10, func(r *batch.Record) {
					r.Value = append(r.Value, " of the copy"...)
					own = append(own, string(r.Value))
				})
			}
			g1.finish(first)
			g2.finish(second)
		}
		c.expectAnyOrder(first.ID.Stream, append(first.Values(), own...))
	})
}

// Two gateways drain the same log from the same state, with different batch boundaries. Their connections are
// slow and are closed repeatedly.
func TestTwoGatewaysDrainOneLog(t *testing.T) {
	inEachMode(t, func(t *testing.T, mode Mode) {
		c := newUpstream(t).forMode(mode)
		log := c.newLog(1)
		var network sinktest.Network
		var mu sync.Mutex
		random := rand.New(rand.NewPCG(1, 0))
		delay := func() error { // delays every fourth read or write
			mu.Lock()
			d := max(0, random.IntN(80)-60)
			mu.Unlock()
			time.Sleep(time.Duration(d) * time.Millisecond)
			return nil
		}
		s := setup{state: c.drain(setup{}, log).State, wrap: func(nc net.Conn) net.Conn { // the state has a producer ID
			return &sinktest.Conn{Conn: network.Wrap(nc), BeforeWrite: func([]byte) error { return delay() }, AfterRead: delay}
		}}
		other := s
		other.batchBytes = otherBatches
		a, b := c.gateway(s, log), c.gateway(other, log)
		for i := range 100 {
			log.Fill(t, 1+i%4, 10)
			time.Sleep(2 * time.Millisecond)
			if i%15 == 14 {
				network.Cut()
			}
		}
		a.finish(log)
		b.finish(log)
		c.expectAll(log)
	})
}

// pause suspends a gateway at a given request and resumes it later, like SIGSTOP and SIGCONT. In between, all
// its reads and writes block.
type pause struct {
	key    kmsg.Key      // type of the request
	nth    int32         // which request of that type, counting from 1
	after  bool          // pause after the request is written, not before
	seen   atomic.Int32  // requests of this type so far
	begun  chan struct{} // closed when the pause starts
	resume chan struct{} // closed by the test to end the pause
}

func (p *pause) wrap(nc net.Conn) net.Conn {
	wait := func() error {
		select {
		case <-p.begun:
			<-p.resume
		default:
		}
		return nil
	}
	return &sinktest.Conn{Conn: nc, AfterWrite: wait, AfterRead: wait, BeforeWrite: func(b []byte) error {
		wait()
		if len(b) >= 6 && kmsg.Key(binary.BigEndian.Uint16(b[4:])) == p.key && p.seen.Add(1) == p.nth {
			close(p.begun) // before the write, so that Read blocks before it returns the response
			if !p.after {
				wait()
			}
		}
		return nil
	}}
}

// A gateway is paused at a request while another one drains all records. Then the first one resumes.
func TestZombie(t *testing.T) {
	t.Parallel()
	for mode, keys := range map[Mode][]kmsg.Key{ModeSequence: {kmsg.InitProducerID, kmsg.Produce}, ModeAtLeastOnce: {kmsg.Produce}} {
		for _, key := range keys {
			for i := range int32(4) {
				p := &pause{key: key, nth: 1 + i/2, after: i%2 == 1}
				run(t, fmt.Sprintf("%s, %s %d, sent %v", mode, key.Name(), p.nth, p.after), func(t *testing.T) {
					p.begun, p.resume = make(chan struct{}), make(chan struct{})
					c := newUpstream(t).forMode(mode)
					log := c.newLog(2)
					state := c.drain(setup{}, log).State
					zombie := c.gateway(setup{state: state, wrap: p.wrap}, log.Fill(t, 20, 10))
					zombie.AwaitDrained(p.begun, log)
					successor := c.gateway(setup{state: state.Survive(true), batchBytes: otherBatches}, log)
					successor.AwaitDrained(nil, log)
					successor.AwaitDrained(nil, log.Fill(t, 3, 10))
					close(p.resume)
					zombie.finish(log)
					successor.Stop()
					c.expectAll(log)
				})
			}
		}
	}
}

// TestBrokerRestart restarts the cluster while records arrive at the gateway.
func TestBrokerRestart(t *testing.T) {
	inEachMode(t, func(t *testing.T, mode Mode) {
		c := fakeUpstream(t, kfake.DataDir(t.TempDir()), kfake.SyncWrites()).forMode(mode)
		log := c.newLog(20)
		g := c.gateway(setup{}, log)
		g.AwaitDrained(nil, log)
		for range 3 {
			log.Fill(t, 20, 10)
			c.fake.Close()
			log.Fill(t, 20, 10)
			g.awaitUplink(status.UplinkDown)
			c.start()
			g.AwaitDrained(nil, log)
		}
		g.awaitUplink(status.UplinkUp)
		g.Stop()
		c.expectAll(log)
	})
}

// A gateway crashes with all its batches in doubt, and then the cluster forgets its producer ID. The broker
// would accept any sequence number, so the gateway has to find its position by reading the upstream records.
func TestExpiredProducerID(t *testing.T) {
	virtual(t, func(t *testing.T) {
		dir := t.TempDir()
		c := fakeUpstream(t, kfake.DataDir(dir), kfake.SyncWrites())
		log := c.newLog(30)
		crashed := c.drainAndCrash(setup{}, log)
		if cursor := cursorOf(t, crashed, log); cursor.Position != 0 || !cursor.InDoubt {
			t.Fatalf("cursor after the crash: got %+v, want position 0 in doubt", cursor)
		}
		c.fake.Close()
		await.NoError(t, errors.Join(os.RemoveAll(filepath.Join(dir, "pids.log")), os.RemoveAll(filepath.Join(dir, "seq_windows.json"))))
		c.start()
		c.drain(setup{state: crashed}, log.Fill(t, 10, 10))
		c.expectAll(log)
	})
}
