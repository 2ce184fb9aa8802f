package quorum

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"cistern/gossip/base/await"
)

// pendingFuture is a raft.Future that completes when the channel is closed.
type pendingFuture chan struct{}

func (f pendingFuture) Error() error { <-f; return nil }

// Raft may never complete a future. In that case await returns when its context is canceled or raft shuts
// down.
func TestAwaitWithoutResult(t *testing.T) {
	t.Parallel()
	pending := make(pendingFuture)
	defer close(pending)
	call := func() raft.Future { return pending }
	q := &Quorum{done: make(chan struct{})}
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	if err := q.await(ctx, call); !errors.Is(err, context.Canceled) {
		t.Errorf("after canceling the context: got %v, want Canceled", err)
	}
	close(q.done)
	if err := q.await(context.Background(), call); !errors.Is(err, raft.ErrRaftShutdown) {
		t.Errorf("after raft shut down: got %v, want ErrRaftShutdown", err)
	}
}

// The followers cannot write, so no change is committed, but they still respond, so the leader stays in
// place. The keeper can still be stopped.
func TestKeeperStopsWithoutCommit(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		s := newFormedSite(t, "a", "b", "c")
		leader := s.nodes[s.leader()]
		for _, n := range s.nodes {
			if n != leader {
				n.q.store.db.Close() // writes fail from now on
			}
		}
		ctx, cancel := context.WithCancel(t.Context())
		ended := make(chan error, 1)
		before, term := leader.q.raft.LastIndex(), s.term()
		go func() { ended <- leader.q.change(ctx, step{add, Server{Name: "z", Address: "z:9000"}}) }()
		s.await("the change in the leader's log", func() bool { return leader.q.raft.LastIndex() > before })
		time.Sleep(10 * Wired().Lease)
		if _, leads := leader.q.Leader(); !leads || s.term() != term || len(ended) > 0 {
			t.Fatal("the leader has changed, or the change was committed")
		}
		cancel()
		if err := await.Value(t, ended, "the keeper"); !errors.Is(err, context.Canceled) {
			t.Errorf("the keeper returned %v, want Canceled", err)
		}
	})
}

// blockingLog is a log handler that blocks the first time a given message is logged.
type blockingLog struct {
	slog.Handler
	message  string
	once     sync.Once
	reached  chan struct{} // closed when the message is logged
	released chan struct{} // close to unblock the handler
}

func (b *blockingLog) Handle(_ context.Context, r slog.Record) error {
	if r.Message == b.message {
		b.once.Do(func() { close(b.reached); <-b.released })
	}
	return nil
}

func (b *blockingLog) Enabled(context.Context, slog.Level) bool { return true }

// noFilter accepts all messages.
type noFilter struct{}

func (noFilter) votingID(candidate string) string  { return candidate }
func (noFilter) mayVote(ballot) (bool, uint64)     { return true, 0 }
func (noFilter) hasPassed(uint64) bool             { return false }
func (noFilter) mayCampaign(uint64) (bool, uint64) { return true, 0 }
func (noFilter) onLaterTerm(string, *raft.AppendEntriesRequest, *raft.AppendEntriesResponse) error {
	return nil
}
func (noFilter) compareEntries(r *raft.AppendEntriesRequest) error {
	for _, l := range r.Entries {
		_ = l.Index // Quorum also reads the entries; this lets the race detector check that access
	}
	return nil
}
func (noFilter) compareSnapshot(*raft.InstallSnapshotRequest) error { return nil }
func (noFilter) diverge(error)                                      {}
func (noFilter) follows(uint64) bool                                { return true }

// emptyMachine is a state machine without state.
type emptyMachine struct{}

func (emptyMachine) Apply(*raft.Log) any                 { return nil }
func (emptyMachine) Snapshot() (raft.FSMSnapshot, error) { return nil, io.EOF }
func (emptyMachine) Restore(r io.ReadCloser) error       { return r.Close() }

// fakeVoter stands in for a gateway and accepts all requests. While delaying is set, it queues requests that
// carry entries instead.
type fakeVoter struct {
	delaying atomic.Bool
	delayed  chan raft.RPC
}

func (v *fakeVoter) run(ctx context.Context, requests <-chan raft.RPC) {
	for {
		select {
		case rpc := <-requests:
			if c, ok := rpc.Command.(*raft.AppendEntriesRequest); ok && v.delaying.Load() && len(c.Entries) > 0 {
				v.delayed <- rpc
				continue
			}
			v.respond(rpc, 0)
		case <-ctx.Done():
			return
		}
	}
}

// respond accepts a request. If newer is not 0, it instead rejects entries and responds with a term that is
// higher by newer.
func (v *fakeVoter) respond(rpc raft.RPC, newer uint64) {
	head := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax}
	switch c := rpc.Command.(type) {
	case *raft.RequestVoteRequest:
		rpc.Respond(&raft.RequestVoteResponse{RPCHeader: head, Term: c.Term, Granted: true}, nil)
	case *raft.AppendEntriesRequest:
		rpc.Respond(&raft.AppendEntriesResponse{RPCHeader: head, Term: c.Term + newer, LastLog: c.PrevLogEntry, Success: newer == 0}, nil)
	}
}

// While a leader was suspended, another gateway was elected in a newer term. The old leader learns of that
// term from a response while other requests are in flight. It must then shut down without blocking.
func TestReplacedLeaderStops(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		h := &blockingLog{message: "raft: peer has newer term, stopping replication", reached: make(chan struct{}), released: make(chan struct{})}
		net := newNetwork()
		open := func(name string, log *slog.Logger) (*Config, *raftTransport) {
			c := &Config{Name: name, Address: name + ":9000", Port: net.listen(t, name, name+":9000"), Profile: Wired(), Logger: log}
			book := &addressBook{self: name, addrs: map[string]string{"a": "a:9000", "b": "b:9000"}}
			tr := newTransport(c, newStreamLayer(c, func() string { return "" }), book, noFilter{})
			t.Cleanup(func() { tr.Close() })
			return c, tr
		}
		ca, ta := open("a", slog.New(h))
		_, tb := open("b", slog.New(slog.DiscardHandler))
		b := &fakeVoter{delayed: make(chan raft.RPC, 100)}
		go b.run(t.Context(), tb.NetworkTransport.Consumer())

		logs, snaps := raft.NewInmemStore(), raft.NewInmemSnapshotStore()
		config := raftConfig(ca)
		config.PreVoteDisabled = true
		both := toRaftConfiguration([]Server{{Name: "a", Address: "a:9000", Voter: true}, {Name: "b", Address: "b:9000", Voter: true}})
		if err := raft.BootstrapCluster(config, logs, logs, snaps, ta, both); err != nil {
			t.Fatal(err)
		}
		r, err := raft.NewRaft(config, emptyMachine{}, logs, logs, snaps, ta)
		if err != nil {
			t.Fatal(err)
		}
		ta.start()
		await.True(t, func() bool { return r.Apply(nil, 0).Error() == nil }, "a leader")
		synctest.Wait()

		b.delaying.Store(true)
		for range 3 { // the first is sent, the others may be queued
			r.Apply([]byte("more"), 0)
			synctest.Wait()
		}
		b.respond(await.Value(t, b.delayed, "the first request"), 1)
		await.Value(t, h.reached, "the leader to get the newer term")
		synctest.Wait()
		close(h.released)
		synctest.Wait()
		for len(b.delayed) > 0 {
			b.respond(<-b.delayed, 1)
			synctest.Wait()
		}

		stopping, ended := r.Shutdown(), make(chan struct{})
		ta.Close()
		go func() { stopping.Error(); close(ended) }()
		await.Value(t, ended, "raft to shut down")
	})
}
