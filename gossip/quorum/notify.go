package quorum

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"cistern/gossip/base/retry"
)

// notifier sends the raft leader's commit index to the followers at once. Raft itself
// sends it with its next message, which on a quiet site follows only after
// Profile.Commit. A shorter Profile.Commit would cost more CPU than everything else
// on an idle gateway.
//
// The message is the same as raft's: an AppendEntries without entries. A follower that
// does not have the committed entry yet refuses it, and gets it again a moment later. If
// the message is lost, raft's next one does the same.
type notifier struct {
	q     *Quorum
	event chan struct{}

	mu   sync.Mutex
	last entryID         // the last committed entry
	busy map[string]bool // followers for which notify is running
}

type entryID struct{ index, term uint64 }

func newNotifier(q *Quorum) *notifier {
	return &notifier{q: q, event: make(chan struct{}, 1), busy: map[string]bool{}}
}

// committed notes an entry that was applied here. It does not block.
func (n *notifier) committed(l *raft.Log) {
	n.mu.Lock()
	n.last = entryID{l.Index, l.Term}
	n.mu.Unlock()
	retry.Wake(n.event)
}

// run starts notify for each follower after each commit, until ctx ends.
func (n *notifier) run(ctx context.Context) {
	for {
		select {
		case <-n.event:
		case <-ctx.Done():
			return
		}
		if n.q.raft.State() != raft.Leader {
			continue
		}
		for _, s := range n.q.Servers() {
			if s.Name != n.q.c.Name && n.begin(s.Name) {
				if !n.q.tasks.spawn(func() { n.notify(s) }) {
					return
				}
			}
		}
	}
}

func (n *notifier) begin(name string) bool {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.busy[name] {
		return false // notify is running, and sends the latest entry before it ends
	}
	n.busy[name] = true
	return true
}

// notify sends the commit index to a follower, until it has sent the latest one.
func (n *notifier) notify(to Server) {
	refusals := 0
	for sent := (entryID{}); ; {
		n.mu.Lock()
		next := n.last
		if next == sent || !n.leads(next.term) {
			delete(n.busy, to.Name)
			n.mu.Unlock()
			return
		}
		n.mu.Unlock()
		trans, id := n.q.trans, raft.ServerID(to.Name)
		self := trans.EncodePeer(raft.ServerID(n.q.c.Name), trans.LocalAddr())
		request := raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(n.q.c.Name), Addr: self},
			Term:      next.term, PrevLogEntry: next.index, PrevLogTerm: next.term, LeaderCommitIndex: next.index}
		var response raft.AppendEntriesResponse
		addr := raft.ServerAddress(joinPeer(to.Name, to.Address))
		err := trans.AppendEntries(id, addr, &request, &response)
		switch {
		case err != nil:
			next = n.latest() // no retry: raft's own messages have the commit index
		case !response.Success && refusals < notifyAgainMax && n.pause(notifyAgain<<refusals):
			refusals++
			continue
		}
		sent, refusals = next, 0
	}
}

// After a refusal the message is repeated, first after notifyAgain, then after twice
// that time, and so on, up to notifyAgainMax times.
const (
	notifyAgain    = 2 * time.Millisecond
	notifyAgainMax = 8
)

// pause waits. It returns false if this gateway stops meanwhile.
func (n *notifier) pause(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-n.q.stopped:
		return false
	}
}

func (n *notifier) latest() entryID {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.last
}

// leads reports whether this gateway is the raft leader in a term. The state has to
// be read before the term: the term only rises, and never while this gateway leads.
func (n *notifier) leads(term uint64) bool {
	return n.q.raft.State() == raft.Leader && n.q.raft.CurrentTerm() == term
}
