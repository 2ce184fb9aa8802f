package quorum

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"cistern/gossip/retry"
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
func (t *notifier) committed(l *raft.Log) {
	t.mu.Lock()
	t.last = entryID{l.Index, l.Term}
	t.mu.Unlock()
	retry.Wake(t.event)
}

// run starts notify for each follower after each commit, until ctx ends.
func (t *notifier) run(ctx context.Context) {
	for {
		select {
		case <-t.event:
		case <-ctx.Done():
			return
		}
		if t.q.raft.State() != raft.Leader {
			continue
		}
		for _, s := range t.q.Servers() {
			if s.Name != t.q.c.Name && t.begin(s.Name) {
				if !t.q.tasks.spawn(func() { t.notify(s) }) {
					return
				}
			}
		}
	}
}

func (t *notifier) begin(name string) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.busy[name] {
		return false // notify is running, and sends the latest entry before it ends
	}
	t.busy[name] = true
	return true
}

// notify sends the commit index to a follower, until it has sent the latest one.
func (t *notifier) notify(to Server) {
	refusals := 0
	for sent := (entryID{}); ; {
		t.mu.Lock()
		next := t.last
		if next == sent || !t.leads(next.term) {
			delete(t.busy, to.Name)
			t.mu.Unlock()
			return
		}
		t.mu.Unlock()
		trans, id := t.q.trans, raft.ServerID(to.Name)
		self := trans.EncodePeer(raft.ServerID(t.q.c.Name), trans.LocalAddr())
		request := raft.AppendEntriesRequest{
			RPCHeader: raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(t.q.c.Name), Addr: self},
			Term:      next.term, PrevLogEntry: next.index, PrevLogTerm: next.term, LeaderCommitIndex: next.index}
		var response raft.AppendEntriesResponse
		addr := raft.ServerAddress(joinPeer(to.Name, to.Address))
		err := trans.AppendEntries(id, addr, &request, &response)
		switch {
		case err != nil:
			next = t.latest() // no retry: raft's own messages have the commit index
		case !response.Success && refusals < notifyAgainMax && t.pause(notifyAgain<<refusals):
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
func (t *notifier) pause(d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-t.q.stopped:
		return false
	}
}

func (t *notifier) latest() entryID {
	t.mu.Lock()
	defer t.mu.Unlock()
	return t.last
}

// leads reports whether this gateway is the raft leader in a term. The state has to
// be read before the term: the term only rises, and never while this gateway leads.
func (t *notifier) leads(term uint64) bool {
	return t.q.raft.State() == raft.Leader && t.q.raft.CurrentTerm() == term
}
