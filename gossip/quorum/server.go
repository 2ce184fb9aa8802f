package quorum

import (
	"bufio"
	"context"
	"errors"
	"net"
	"sync"
	"time"

	"cistern/gossip/transport"
)

// serve accepts connections from other gateways until ctx is canceled. The port limits their number.
func (q *Quorum) serve(ctx context.Context) {
	l := q.c.Port.Listener(ProtocolQuorum)
	defer context.AfterFunc(ctx, func() { l.Close() })()
	var wg sync.WaitGroup
	defer wg.Wait()
	for {
		conn, err := l.Accept()
		if err != nil {
			return // the listener is closed; the port handles all other errors
		}
		wg.Go(func() { q.serveConn(ctx, conn) })
	}
}

// serveConn serves the requests on one connection, up to maxConnRequests at a time.
func (q *Quorum) serveConn(ctx context.Context, conn net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	defer conn.Close()
	var wg sync.WaitGroup
	defer wg.Wait()
	var write sync.Mutex
	peer := transport.PeerName(conn)
	in := bufio.NewReader(conn)
	slots := make(chan struct{}, maxConnRequests)
	for {
		slots <- struct{}{}
		var r request
		conn.SetReadDeadline(time.Now().Add(serverIdleTimeout))
		if err := readFrame(in, &r); err != nil {
			return // closed, idle for too long, or an invalid frame
		}
		wg.Go(func() {
			defer func() { <-slots }()
			resp := q.handle(ctx, peer, &r)
			resp.ID = r.ID
			frame, err := appendFrame(nil, &resp)
			write.Lock()
			defer write.Unlock()
			conn.SetWriteDeadline(time.Now().Add(requestTimeout))
			if err == nil {
				_, err = conn.Write(frame)
			}
			if err != nil {
				conn.Close()
			}
		})
	}
}

func (q *Quorum) handle(ctx context.Context, peer string, r *request) response {
	switch r.Kind {
	case kindPropose:
		ctx, cancel := context.WithTimeout(ctx, r.timeout())
		defer cancel()
		return q.handleProposal(ctx, r.Change)
	case kindInvite:
		if err := q.accept(r.Invite); err != nil {
			return response{Status: statusRejected, Detail: err.Error()}
		}
		return response{}
	case kindStatus:
		last := q.lastEntry()
		resp := response{Applied: q.raft.AppliedIndex(), Last: last.index, LastTerm: last.term, Site: q.Site(), Removed: q.hasRemoved(peer)}
		resp.Voting = q.store.isVoting()
		resp.Complete = resp.Removed && q.Image().IsComplete()
		resp.Diverged = resp.Removed && q.lacks(entryID{r.Index, r.Term})
		return resp
	}
	return response{Status: statusUnknownKind, Detail: "unknown kind of request"}
}

// handleProposal applies a forwarded change if this gateway is the raft leader. It never forwards the change
// again.
func (q *Quorum) handleProposal(ctx context.Context, change []byte) response {
	if _, err := decodeChange(change); err != nil {
		return response{Status: statusNotLeader, Detail: err.Error()}
	}
	result, err := q.applyLocal(ctx, change)
	switch {
	case err == nil:
		return response{Result: &result}
	case errors.Is(err, ErrUnknownOutcome):
		return response{Status: statusUnknownOutcome, Detail: err.Error()}
	}
	return response{Status: statusNotLeader, Detail: err.Error()}
}
