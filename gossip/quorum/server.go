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

// serveConn serves the requests on one connection, up to connRequestsMax at a time.
func (q *Quorum) serveConn(ctx context.Context, conn net.Conn) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	defer conn.Close()
	var wg sync.WaitGroup
	defer wg.Wait()
	var write sync.Mutex
	peer := transport.PeerName(conn)
	in, slots := bufio.NewReader(conn), make(chan struct{}, connRequestsMax)
	for {
		slots <- struct{}{}
		var r request
		conn.SetReadDeadline(time.Now().Add(connIdleServer))
		if err := readFrame(in, &r); err != nil {
			return // closed, idle for too long, or an invalid frame
		}
		wg.Go(func() {
			defer func() { <-slots }()
			a := q.answer(ctx, peer, &r)
			a.ID = r.ID
			frame, err := appendFrame(nil, &a)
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

func (q *Quorum) answer(ctx context.Context, peer string, r *request) answer {
	switch r.Kind {
	case kindPropose:
		ctx, cancel := context.WithTimeout(ctx, r.wait())
		defer cancel()
		return q.answerProposal(ctx, r.Change)
	case kindInvite:
		if err := q.accept(r.Invite); err != nil {
			return answer{Status: statusRefused, Detail: err.Error()}
		}
		return answer{}
	case kindStatus:
		last := q.raft.LastIndex()
		term, _ := q.store.termOf(last) // 0 if unreadable
		a := answer{Applied: q.raft.AppliedIndex(), Last: last, LastTerm: term, Site: q.Site(), Removed: q.hasRemoved(peer)}
		a.Complete = a.Removed && q.Image().IsComplete()
		a.Diverged = a.Removed && q.lacks(entryID{r.Index, r.Term})
		return a
	}
	return answer{Status: statusUnknownKind, Detail: "unknown kind of request"}
}

// answerProposal applies a forwarded change if this gateway is the raft leader. It never forwards the change
// again.
func (q *Quorum) answerProposal(ctx context.Context, change []byte) answer {
	if _, err := decodeChange(change); err != nil {
		return answer{Status: statusNotLeader, Detail: err.Error()}
	}
	result, err := q.applyHere(ctx, change)
	switch {
	case err == nil:
		return answer{Result: &result}
	case errors.Is(err, ErrUnknownOutcome):
		return answer{Status: statusUnknownOutcome, Detail: err.Error()}
	}
	return answer{Status: statusNotLeader, Detail: err.Error()}
}
