package kafkasink

import (
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain"
	"cistern/gossip/metadata"
)

// setupFor returns the setup of a gateway with this mode.
func setupFor(mode Mode, state *fakeState) setup {
	s := setup{state: state}
	s.sink.Mode, s.sink.Site = mode, "plant"
	return s
}

// count counts the requests of a type.
func (c *testCentre) count(key kmsg.Key) *kfake.FaultHandle {
	return c.fake.Fault(kfake.Fault{Keys: []kmsg.Key{key}, Observe: true, Count: -1})
}

// A transaction has many batches of a backlog.
func TestTransactions(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeCentre(t, kfake.SeedTopics(1, "txn")).forMode(ModeTransaction)
		log := newLog("txn", 0).fill(t, 400, 10)
		begun, ended := c.count(kmsg.AddPartitionsToTxn), c.count(kmsg.EndTxn)
		g := c.gateway(setupFor(ModeTransaction, nil), log)
		g.awaitDrained(log)
		t.Logf("400 batches in %d transactions", ended.Hits())
		s := g.drainer.Status()
		if s.Uplink.Mode != "transaction" || s.Uplink.ModeWhy != "set in the configuration" {
			t.Errorf("status: got mode %q, reason %q", s.Uplink.Mode, s.Uplink.ModeWhy)
		}
		if begun.Hits() != ended.Hits() || ended.Hits() > 120 {
			t.Errorf("400 batches: %d transactions begun, %d ended; want the same number, at most 120", begun.Hits(), ended.Hits())
		}
		log.append(t, 5, metadata.CodecSnappy)
		g.awaitDrained(log)
		g.stop()
		end := log.HighWatermark()
		c.expect("txn", 0, log.id, offsets(0, end))
		// The committed offset is the flow's position. The group is that of epoch 0.
		name, offset := c.position(t)
		if want := fmt.Sprintf("cistern/plant/txn/0/%d/0", s.Partitions[0].ProducerID); name != want || offset != end {
			t.Errorf("got group %q at offset %d, want %q at %d", name, offset, want, end)
		}
	})
}

// position returns the only group at the centre, and its offset.
func (c *testCentre) position(t *testing.T) (string, int64) {
	t.Helper()
	admin := c.admin()
	groups, err := admin.ListGroups(t.Context())
	if err != nil || len(groups) != 1 {
		t.Fatalf("got groups %v, %v; want one", groups, err)
	}
	offsets, err := admin.FetchOffsets(t.Context(), groups.Groups()[0])
	if err != nil {
		t.Fatal(err)
	}
	at := int64(-1)
	offsets.Each(func(o kadm.OffsetResponse) { at = o.At })
	return groups.Groups()[0], at
}

// Batches before a refused one are committed, and the refused record is quarantined. Batches that were sent
// behind it are sent again in order.
func TestRefusedBatchInTransaction(t *testing.T) {
	t.Parallel()
	for _, at := range []int{0, 1, 30, 59} {
		run(t, fmt.Sprint(at), func(t *testing.T) {
			c := fakeCentre(t, kfake.SeedTopics(1, "refused")).forMode(ModeTransaction)
			log := newLog("refused", 0).fill(t, 60, 10)
			refused := int64(at*10 + 3)
			c.refuseRecord(t, kerr.InvalidRecord, log, refused)
			g := c.gateway(setupFor(ModeTransaction, nil), log)
			g.awaitDrained(log)
			g.stop()
			c.expect("refused", 0, log.id, slices.Concat(offsets(0, refused), offsets(refused+1, 600)))
			if got := g.quarantine.names(); !slices.Equal(got, []string{fmt.Sprintf("refused/0@%d-%d INVALID_RECORD", refused, refused)}) {
				t.Errorf("quarantine holds %v, want the record at offset %d", got, refused)
			}
		})
	}
}

// The coordinator or the leader returns an error code twice to one type of request. All records still arrive once.
func TestTransactionErrors(t *testing.T) {
	t.Parallel()
	busy := []*kerr.Error{kerr.ConcurrentTransactions, kerr.CoordinatorLoadInProgress, kerr.NotCoordinator, kerr.CoordinatorNotAvailable}
	fenced := []*kerr.Error{kerr.InvalidProducerEpoch, kerr.ProducerFenced, kerr.InvalidTxnState, kerr.InvalidProducerIDMapping}
	tests := map[kmsg.Key][]*kerr.Error{
		kmsg.FindCoordinator:    {kerr.CoordinatorNotAvailable},
		kmsg.InitProducerID:     busy,
		kmsg.OffsetFetch:        {kerr.UnstableOffsetCommit, kerr.NotCoordinator, kerr.CoordinatorLoadInProgress, kerr.GroupIDNotFound},
		kmsg.AddPartitionsToTxn: slices.Concat(busy, fenced, []*kerr.Error{kerr.UnknownTopicOrPartition, kerr.OperationNotAttempted}),
		kmsg.AddOffsetsToTxn:    slices.Concat(busy, fenced),
		kmsg.Produce:            slices.Concat(fenced, []*kerr.Error{kerr.NotLeaderForPartition, kerr.OutOfOrderSequenceNumber, kerr.UnknownProducerID, kerr.NotEnoughReplicasAfterAppend}),
		kmsg.TxnOffsetCommit:    slices.Concat(busy, fenced, []*kerr.Error{kerr.UnknownTopicOrPartition}),
		kmsg.EndTxn:             slices.Concat(busy, fenced, []*kerr.Error{kerr.UnknownServerError}),
	}
	for key, errs := range tests {
		for _, e := range errs {
			run(t, key.Name()+" "+e.Message, func(t *testing.T) {
				c := fakeCentre(t, kfake.SeedTopics(1, "passing")).forMode(ModeTransaction)
				log := newLog("passing", 0).fill(t, 30, 10)
				n := 0
				fault := c.fake.Fault(kfake.Fault{Keys: []kmsg.Key{key}, Err: e, Count: 2, When: func(req kmsg.Request) bool {
					if init, ok := req.(*kmsg.InitProducerIDRequest); ok && init.TransactionalID == nil {
						return false
					}
					n++
					return n == 1 || n == 3
				}})
				g := c.gateway(setupFor(ModeTransaction, nil), log)
				g.awaitDrained(log)
				g.stop()
				g = c.gateway(setupFor(ModeTransaction, g.state), log.fill(t, 3, 10))
				g.awaitDrained(log)
				g.stop()
				if fault.Hits() == 0 {
					t.Error("the centre never returned the code")
				}
				c.expect("passing", 0, log.id, offsets(0, 330))
			})
		}
	}
}

// Brokers forget a group's offset after a week. Then the gateway uses its own cursor. It also ignores offsets
// that it has not committed itself.
func TestForgottenGroupOffset(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeCentre(t, kfake.SeedTopics(1, "gone")).forMode(ModeTransaction)
		log := newLog("gone", 0).fill(t, 30, 10)
		g := c.gateway(setupFor(ModeTransaction, nil), log)
		g.awaitDrained(log)
		g.stop()
		name, _ := c.position(t)
		admin := c.admin()
		if _, err := admin.DeleteGroup(t.Context(), name); err != nil {
			t.Fatal(err)
		}
		log.fill(t, 3, 10)
		g = c.gateway(setupFor(ModeTransaction, g.state), log)
		g.awaitDrained(log)
		g.stop()
		c.expect("gone", 0, log.id, offsets(0, 330))

		// An operator changes the group's offset.
		var moved kadm.Offsets
		moved.Add(kadm.Offset{Topic: "gone", At: 350, LeaderEpoch: -1, Metadata: "by hand"})
		if err := admin.CommitAllOffsets(t.Context(), name, moved); err != nil {
			t.Fatal(err)
		}
		log.fill(t, 3, 10)
		g = c.gateway(setupFor(ModeTransaction, g.state), log)
		g.awaitDrained(log)
		g.stop()
		c.expect("gone", 0, log.id, offsets(0, 360))
	})
}

// A gateway that is stopped during a transaction aborts it, so that consumers don't wait for its timeout.
func TestStopAbortsTransaction(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeCentre(t, kfake.SeedTopics(1, "left")).forMode(ModeTransaction)
		log := newLog("left", 0).fill(t, 5, 10)
		var once sync.Once
		reached, release := make(chan struct{}), make(chan struct{})
		c.fake.ControlKey(int16(kmsg.TxnOffsetCommit), func(kmsg.Request) (kmsg.Response, error, bool) {
			c.fake.KeepControl()
			once.Do(func() {
				close(reached)
				c.fake.SleepControl(func() { <-release })
			})
			return nil, nil, false
		})
		var stopping atomic.Bool
		aborting := make(chan struct{}) // closed when the gateway requests a new epoch after the stop
		releaseCommit, setAborting := sync.OnceFunc(func() { close(release) }), sync.OnceFunc(func() { close(aborting) })
		t.Cleanup(releaseCommit) // otherwise the cluster does not stop
		s := setupFor(ModeTransaction, nil)
		s.wrap = onRequest(kmsg.InitProducerID, func() {
			if stopping.Load() {
				setAborting()
				releaseCommit()
			}
		})
		g := c.gateway(s, log)
		<-reached
		fenced := c.count(kmsg.InitProducerID)
		stopping.Store(true)
		g.stop()
		releaseCommit()
		select {
		case <-aborting: // the broker may handle the request after the gateway has stopped
			g.waitUntil("fenced", func(drain.Status) bool { return fenced.Hits() > 0 })
		default:
			t.Error("the transaction was left open")
		}
		g = c.gateway(setupFor(ModeTransaction, g.state), log)
		g.awaitDrained(log)
		g.stop()
		c.expect("left", 0, log.id, offsets(0, 50))
	})
}

// onRequest wraps connections so that report is called after each sent request of a type.
func onRequest(key kmsg.Key, report func()) func(net.Conn) net.Conn {
	return func(nc net.Conn) net.Conn { return &reportingConn{nc, key, report} }
}

// reportingConn relies on one Write for each request.
type reportingConn struct {
	net.Conn
	key    kmsg.Key
	report func()
}

func (c *reportingConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	if err == nil && isRequest(b, c.key) {
		c.report()
	}
	return n, err
}

// The next transaction gets the size that the uplink can send in a third of TxnTimeout.
func TestTransactionSize(t *testing.T) {
	for _, c := range []struct {
		bytes int
		took  time.Duration
		want  int
	}{
		{1 << 20, time.Second, TxnBytesMax},
		{100_000, 20 * time.Second, 100_000},
		{100_000, time.Minute, TxnBytesMin},
		{10_000, 0, TxnBytesMax},
	} {
		s := &txnSender{}
		s.adaptSize(c.bytes, c.took)
		if s.bytesMax != c.want {
			t.Errorf("after %d bytes in %v: got size limit %d, want %d", c.bytes, c.took, s.bytesMax, c.want)
		}
	}
	if got := nextSequence(1<<31-10, 25); got != 15 {
		t.Errorf("nextSequence(2^31-10, 25) = %d, want 15", got)
	}
}

// After a change of the mode, the drain continues at its position, also after a crash.
func TestModeChanges(t *testing.T) {
	t.Parallel()
	for _, from := range modes {
		for _, to := range modes {
			for _, crashed := range []bool{false, true} {
				if crashed && from == ModeAtLeastOnce {
					continue // records in doubt are sent again
				}
				run(t, fmt.Sprintf("%s to %s, crashed %v", from, to, crashed), func(t *testing.T) {
					c := fakeCentre(t, kfake.SeedTopics(1, "change")).forMode(ModeTransaction)
					log := newLog("change", 0).fill(t, 30, 10)
					g := c.gateway(setupFor(from, nil), log)
					g.awaitDrained(log)
					state := g.state
					if crashed {
						state = state.afterCrash(unsyncedLost)
					}
					g.stop()
					for _, mode := range []Mode{to, from} {
						log.fill(t, 5, 10)
						g = c.gateway(setupFor(mode, state), log)
						g.awaitDrained(log)
						g.stop()
					}
					c.expect("change", 0, log.id, offsets(0, 400))
				})
			}
		}
	}
}

// If batches in doubt of the last mode can't be looked up,
// the partition stops. Only at_least_once mode continues.
func TestModeChangeWithoutLookup(t *testing.T) {
	t.Parallel()
	for _, to := range []Mode{ModeSequence, ModeAtLeastOnce} {
		run(t, to.String(), func(t *testing.T) {
			c := fakeCentre(t, kfake.SeedTopics(1, "doubt")).forMode(to)
			log := newLog("doubt", 0).fill(t, 30, 10)
			g := c.gateway(setupFor(ModeTransaction, nil), log)
			g.awaitDrained(log)
			state := g.state.afterCrash(unsyncedLost)
			g.stop()
			fault := c.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.FindCoordinator}, Err: kerr.TransactionalIDAuthorizationFailed, Count: -1})
			log.fill(t, 5, 10)
			g = c.gateway(setupFor(to, state), log)
			if to == ModeSequence {
				g.waitUntil("the partition is stopped", func(s drain.Status) bool {
					return s.Partitions[0].State == drain.StateStopped && strings.Contains(s.Partitions[0].Reason, `"transaction" left batches in doubt`)
				})
				fault.Remove()
				g.drainer.RetryNow()
			}
			g.awaitDrained(log)
			g.stop()
			c.expect("doubt", 0, log.id, offsets(0, 350))
		})
	}
}
