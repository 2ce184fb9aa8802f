package quorum

import (
	"context"
	"errors"
	"io"
	"sync"

	"cistern/gossip/base/chans"

	"github.com/hashicorp/raft"
)

// raftTransport wraps raft's transport. It checks incoming requests before they reach raft's main loop, and
// it can make the local raft start an election.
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
	// mayVote reports whether raft may decide on a vote request. If not, term is the first term in which the
	// candidate may ask again, or 0.
	mayVote(ballot) (yes bool, term uint64)
	// votingID returns the ID under which raft gets a candidate's vote request.
	votingID(candidate string) string
	// mayCampaign reports whether this gateway may be a candidate in the given term. first is the first term in
	// which it may.
	mayCampaign(term uint64) (yes bool, first uint64)
	compareEntries(*raft.AppendEntriesRequest) error
	compareSnapshot(*raft.InstallSnapshotRequest) error
	diverge(reason error)
	// follows reports whether the local raft is a follower in the given term.
	follows(term uint64) bool
	// hasPassed reports whether the local raft has moved on to a later term.
	hasPassed(term uint64) bool
	// onLaterTerm is called when a follower in a later term has rejected a request. If it returns an error, raft gets
	// that instead of the response.
	onLaterTerm(follower string, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error
}

// rpcsInFlight is 1 to disable raft's pipelining. With pipelining, raft 1.8 deadlocks if a follower rejects
// one request while others are in flight (hashicorp/raft#612). The leader then keeps sending heartbeats but
// commits nothing and cannot be shut down.
const rpcsInFlight = 1

func newTransport(c *Config, s *streamLayer, book *addressBook, filter rpcFilter) *raftTransport {
	t := &raftTransport{filter: filter, in: make(chan raft.RPC), done: make(chan struct{}), heartbeats: newHeartbeats(c)}
	s.closed = t.heartbeats.recordClose
	t.NetworkTransport = raft.NewNetworkTransportWithConfig(&raft.NetworkTransportConfig{
		ServerAddressProvider: book, Logger: newRaftLog(c.Logger), Stream: s, MaxPool: 3, MaxRPCsInFlight: rpcsInFlight, Timeout: diskTimeout})
	return t
}

// start starts the goroutines that relay requests and replay heartbeats.
func (t *raftTransport) start() {
	t.wg.Go(t.replayHeartbeats)
	t.wg.Go(func() {
		for {
			select {
			case rpc := <-t.NetworkTransport.Consumer():
				t.relay(rpc)
			case <-t.done:
				return
			}
		}
	})
}

// relay relays a request to raft unless the rpcFilter rejects it.
func (t *raftTransport) relay(rpc raft.RPC) {
	if b, ok := ballotFromRPC(&rpc); ok { // handled in a goroutine because mayVote may query other gateways
		t.heartbeats.resume(raft.ServerID(b.candidate)) // the candidate has not heard from its leader, which may be this gateway
		t.wg.Go(func() {
			if !t.rejectsVote(&rpc, b) {
				setCandidateID(&rpc, t.filter.votingID(b.candidate))
				t.deliver(rpc)
			}
		})
		return
	}
	if t.rejects(&rpc) {
		return
	}
	if r, ok := rpc.Command.(*raft.AppendEntriesRequest); ok {
		t.heartbeats.recordLeader(r)
	}
	t.deliver(rpc)
}

func (t *raftTransport) deliver(rpc raft.RPC) {
	select {
	case t.in <- rpc:
	case <-t.done:
	}
}

// RequestVote implements raft.Transport. It keeps this gateway from being a candidate in a term in which it
// may already have voted. In that case it responds locally with the first safe term, and raft continues from
// there.
func (t *raftTransport) RequestVote(id raft.ServerID, to raft.ServerAddress, r *raft.RequestVoteRequest, resp *raft.RequestVoteResponse) error {
	if ok, term := t.filter.mayCampaign(r.Term); !ok {
		*resp = raft.RequestVoteResponse{RPCHeader: rpcHeader, Term: term}
		return nil
	}
	err := t.NetworkTransport.RequestVote(id, to, r, resp)
	if err == nil && resp.Granted {
		t.heartbeats.recordResponse(id, r.Term) // a distant follower's first response would otherwise arrive after the lease has expired
	}
	return err
}

// errStaleTerm aborts a request that raft issued for an earlier term in which this gateway was the leader.
// Such a request carries the current commit index, so the receiver would mistake it for a diverged log; see
// compareStaleLeader.
var errStaleTerm = errors.New("this gateway is in a later term")

// InstallSnapshot implements raft.Transport.
func (t *raftTransport) InstallSnapshot(id raft.ServerID, to raft.ServerAddress, r *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	if t.filter.hasPassed(r.Term) {
		return errStaleTerm
	}
	return t.NetworkTransport.InstallSnapshot(id, to, r, resp, data)
}

// startElection makes the local raft start an election immediately, as if it were the target of a leadership
// transfer (Raft thesis, section 3.10). The other voters then vote even though they know of a leader.
func (t *raftTransport) startElection(ctx context.Context) error {
	return t.callLocal(ctx, &raft.TimeoutNowRequest{RPCHeader: rpcHeader})
}

// callLocal sends a request to the local raft and waits for the response.
func (t *raftTransport) callLocal(ctx context.Context, request any) error {
	responded := make(chan raft.RPCResponse, 1)
	select {
	case t.in <- raft.RPC{Command: request, RespChan: responded}:
	case <-ctx.Done():
		return ctx.Err()
	case <-t.done:
		return ErrStopped
	}
	select {
	case r := <-responded:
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
	if chans.IsReady(t.done) {
		return nil
	}
	close(t.done)
	err := t.NetworkTransport.Close()
	t.CloseStreams()
	t.wg.Wait()
	return err
}
