package quorum

import (
	"context"
	"errors"
	"io"
	"sync"

	"cistern/gossip/base/retry"

	"github.com/hashicorp/raft"
)

// raftTransport wraps raft's transport. It checks incoming requests before they reach
// raft's main loop, and can make this gateway's raft stand for election.
type raftTransport struct {
	*raft.NetworkTransport
	in     chan raft.RPC
	done   chan struct{}
	wg     sync.WaitGroup
	filter rpcFilter

	heartbeats heartbeats
}

// rpcFilter decides which requests reach raft. Quorum implements it.
type rpcFilter interface {
	// mayVote reports whether raft may decide about a vote. If not, term is the first term in which the
	// candidate may request it again, or 0.
	mayVote(ballot) (yes bool, term uint64)
	// mayStand reports whether this gateway may stand for election in a term. first is the first term in
	// which it may.
	mayStand(term uint64) (yes bool, first uint64)
	compareEntries(*raft.AppendEntriesRequest) error
	compareSnapshot(*raft.InstallSnapshotRequest) error
	diverge(why error)
	// follows reports whether this gateway's raft is a follower in a term.
	follows(term uint64) bool
	// hasPassed reports whether this gateway's raft has reached a later term.
	hasPassed(term uint64) bool
}

// rpcsInFlight is 1, which disables raft's pipelining. With pipelining, raft 1.8
// deadlocks if a follower refuses one request while others are in flight
// (hashicorp/raft#612). The leader then still sends heartbeats but commits nothing,
// and can't be shut down.
const rpcsInFlight = 1

func newTransport(c *Config, s *streamLayer, book *addressBook, filter rpcFilter) *raftTransport {
	t := &raftTransport{filter: filter, in: make(chan raft.RPC), done: make(chan struct{}), heartbeats: newHeartbeats(c)}
	s.closed = t.heartbeats.noteClosed
	t.NetworkTransport = raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		ServerAddressProvider: book, Logger: newRaftLog(c.Logger), Stream: s, MaxPool: 3, MaxRPCsInFlight: rpcsInFlight, Timeout: c.Profile.RPC})
	return t
}

// start starts the goroutines that pass requests and repeat heartbeats.
func (t *raftTransport) start() {
	t.wg.Go(t.repeatHeartbeats)
	t.wg.Go(func() {
		for {
			select {
			case rpc := <-t.NetworkTransport.Consumer():
				t.pass(rpc)
			case <-t.done:
				return
			}
		}
	})
}

// pass gives a request to raft, unless the rpcFilter refuses it.
func (t *raftTransport) pass(rpc raft.RPC) {
	if b, ok := ballotOf(&rpc); ok { // in a goroutine: mayVote may send requests to other gateways
		t.heartbeats.resume(raft.ServerID(b.candidate)) // the candidate misses its leader, which may be this gateway
		t.wg.Go(func() {
			if !t.refusesVote(&rpc, b) {
				t.hand(rpc)
			}
		})
		return
	}
	if t.refuses(&rpc) {
		return
	}
	if r, ok := rpc.Command.(*raft.AppendEntriesRequest); ok {
		t.heartbeats.noteLeader(r)
	}
	t.hand(rpc)
}

func (t *raftTransport) hand(rpc raft.RPC) {
	select {
	case t.in <- rpc:
	case <-t.done:
	}
}

// RequestVote implements raft.Transport. It prevents this gateway from standing in a term in which it may
// have voted. In this case it answers with the first term that is safe, and raft continues from there.
func (t *raftTransport) RequestVote(id raft.ServerID, to raft.ServerAddress, r *raft.RequestVoteRequest, a *raft.RequestVoteResponse) error {
	if yes, term := t.filter.mayStand(r.Term); !yes {
		*a = raft.RequestVoteResponse{RPCHeader: rpcHeader, Term: term}
		return nil
	}
	err := t.NetworkTransport.RequestVote(id, to, r, a)
	if err == nil && a.Granted {
		t.heartbeats.noteAnswer(id, r.Term) // the first answer of a distant follower would come after the end of the lease
	}
	return err
}

// errFormerTerm ends a request that raft has made for a term in which this gateway led. Such a request has the present
// commit index, so its receiver would take it for a contradiction: see compareFormer.
var errFormerTerm = errors.New("this gateway is in a later term")

// InstallSnapshot implements raft.Transport.
func (t *raftTransport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, r *raft.InstallSnapshotRequest, a *raft.InstallSnapshotResponse, data io.Reader) error {
	if t.filter.hasPassed(r.Term) {
		return errFormerTerm
	}
	return t.NetworkTransport.InstallSnapshot(id, to, r, a, data)
}

// startElection makes this gateway's raft stand for election at once, like the target of a
// leadership transfer. The other voters then vote although they know a leader.
func (t *raftTransport) startElection(ctx context.Context) error {
	return t.callOwn(ctx, &raft.TimeoutNowRequest{RPCHeader: rpcHeader})
}

// callOwn gives a request to this gateway's raft, and waits for the answer.
func (t *raftTransport) callOwn(ctx context.Context, request any) error {
	answered := make(chan raft.RPCResponse, 1)
	select {
	case t.in <- raft.RPC{Command: request, RespChan: answered}:
	case <-ctx.Done():
		return ctx.Err()
	case <-t.done:
		return ErrStopped
	}
	select {
	case r := <-answered:
		return r.Error
	case <-ctx.Done():
		return ctx.Err()
	case <-t.done:
		return ErrStopped
	}
}

// Consumer implements raft.Transport.
func (t *raftTransport) Consumer() <-chan raft.RPC { return t.in }

// Close implements raft.WithClose.
func (t *raftTransport) Close() error {
	if retry.IsReady(t.done) {
		return nil
	}
	close(t.done)
	err := t.NetworkTransport.Close()
	t.CloseStreams()
	t.wg.Wait()
	return err
}
