package quorum

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"cistern/gossip/base/chans"
)

// notifier sends the raft leader's commit index to the followers as soon as it advances. Raft only piggybacks
// the index on its next message, which on a quiet site is not sent until Profile.Commit has passed. A shorter
// Profile.Commit would use more CPU than everything else on an idle gateway combined.
//
// The message is the one that raft would send: an AppendEntries with no entries. A follower that does not
// have the committed entry yet rejects it, and it is resent shortly afterward. If the message is lost, raft's
// next message has the same effect.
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

// committed records that an entry was applied locally. It does not block.
func (n *notifier) committed(l *raft.Log) {
	n.mu.Lock()
	n.last = entryID{l.Index, l.Term}
	n.mu.Unlock()
	chans.Wake(n.event)
}

// run starts notify for every follower after each commit, until ctx is canceled.
func (n *notifier) run(ctx context.Context) {
	for chans.Await(ctx, n.event) == nil {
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
		return false // notify is already running and will send the latest entry before it returns
	}
	n.busy[name] = true
	return true
}

// notify sends the commit index to a follower, repeating until it has sent the latest one.
func (n *notifier) notify(to Server) {
	rejections := 0
	for sent := (entryID{}); ; {
		n.mu.Lock()
		next := n.last
		if next == sent || !n.leads(next.term) {
			delete(n.busy, to.Name)
			n.mu.Unlock()
			return
		}
		n.mu.Unlock()
		trans := n.q.trans
		id := raft.ServerID(to.Name)
		self := trans.EncodePeer(raft.ServerID(n.q.c.Name), trans.LocalAddr())
		request := raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(n.q.c.Name), Addr: self},
			Term:      next.term, PrevLogEntry: next.index, PrevLogTerm: next.term, LeaderCommitIndex: next.index}
		var response raft.AppendEntriesResponse
		addr := raft.ServerAddress(joinPeer(to.Name, to.Address))
		err := trans.AppendEntries(id, addr, &request, &response)
		switch {
		case err != nil:
			next = n.latest() // do not retry; raft's own messages also carry the commit index
		case !response.Success && rejections < maxNotifyRetries && n.sleep(notifyBackoff<<rejections):
			rejections++
			continue
		}
		sent = next
		rejections = 0
	}
}

// A rejected message is resent up to maxNotifyRetries times. The backoff starts at notifyBackoff and doubles each
// time.
const (
	notifyBackoff    = 2 * time.Millisecond
	maxNotifyRetries = 8
)

// sleep sleeps for d. It returns false if this gateway shuts down in the meantime.
func (n *notifier) sleep(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-n.q.stopping:
		return false
	}
}

func (n *notifier) latest() entryID {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.last
}

// leads reports whether this gateway is the raft leader in the given term. The state must be read before the
// term, because the term only increases and never does so while this gateway is the leader.
func (n *notifier) leads(term uint64) bool {
	return n.q.raft.State() == raft.Leader && n.q.raft.CurrentTerm() == term
}
