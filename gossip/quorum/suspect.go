package quorum

import (
	"context"
	"slices"
	"time"

	"github.com/hashicorp/raft"
)

// Suspect tells the quorum that the named gateway's process has probably exited. If that gateway is the raft
// leader, a successor is elected immediately instead of after Profile.Heartbeat of silence. A false report
// costs only an election. Suspect does not block.
//
// Voters reject votes and pre-votes while they know of a leader (Raft thesis, section 4.2.3), so the
// candidate sets the leadership transfer flag, which makes them vote anyway.
//
// To avoid a split vote, candidates start their elections in name order, Profile.Rank apart. A gateway that
// has voted for an earlier candidate does not start one.
func (q *Quorum) Suspect(name string) {
	r, ok := q.running()
	if !ok || name == q.c.Name || !q.suspecting.CompareAndSwap(false, true) {
		return
	}
	q.tasks.spawn(func() {
		defer q.suspecting.Store(false)
		q.replaceLeader(r, name)
	})
}

// replaceLeader starts an election to replace the named leader, unless another gateway does so first.
func (q *Quorum) replaceLeader(r *raft.Raft, name string) {
	rank := q.rank(name)
	if _, leader := r.LeaderWithID(); rank < 0 || (leader != "" && string(leader) != name) {
		return
	}
	select {
	case <-time.After(time.Duration(rank) * q.c.Profile.Rank):
	case <-q.stopping:
		return
	}
	if !q.couldWin(name) || !q.isNext(r, name) {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), q.c.Profile.Heartbeat)
	defer cancel()
	q.c.Logger.Info("starting an election to replace the raft leader", "leader", name, "term", r.CurrentTerm())
	if err := q.trans.startElection(ctx); err != nil {
		q.c.Logger.Warn("failed to start an election", "error", err)
	}
}

// isNext reports whether no other candidate is about to replace the named leader. If this gateway rejected a
// candidate for having a shorter log, others may reject it too, so only a granted vote is a reason to wait.
func (q *Quorum) isNext(r *raft.Raft, name string) bool {
	_, leader := r.LeaderWithID()
	switch {
	case q.store.isVoting():
		return false
	case leader != "": // even as a candidate, which then forgets that leader
		return string(leader) == name
	case r.State() != raft.Follower:
		return false
	}
	voted, err := q.store.GetUint64(keyLastVoteTerm)
	return err == nil && voted < r.CurrentTerm()
}

// couldWin reports whether a majority responds, without the suspect and the voters that are busy with another election.
// It stands in for the pre-vote that this kind of election skips:
//
//   - A gateway that is cut off must not raise its term, or it would depose a healthy leader when it returns.
//   - A candidate asks for votes only after it has written its term, which on a slow disk takes far longer than Profile.Rank.
func (q *Quorum) couldWin(suspect string) bool {
	voters := voterNames(q.Servers())
	others := slices.DeleteFunc(slices.Clone(voters), func(v string) bool { return v == suspect || v == q.c.Name })
	free := 1
	own := q.lastEntry()
	for _, resp := range q.queryAll(others) {
		if !resp.Voting || (entryID{resp.Last, resp.LastTerm}).isBefore(own) {
			free++
		}
	}
	return free > len(voters)/2
}

// isBusyElecting reports whether this gateway is writing for an election that another candidate, whose log ends at last,
// should leave alone. Raft would grant it a pre-vote, and the two would split the vote.
func (q *Quorum) isBusyElecting(last entryID) bool {
	return q.store.isVoting() && !q.lastEntry().isBefore(last)
}

// lastEntry returns the end of this gateway's log. Its term is 0 if it can't be read.
func (q *Quorum) lastEntry() entryID {
	index := q.raft.LastIndex()
	term, _ := q.store.termOf(index)
	return entryID{index, term}
}

// rank returns this gateway's position among the voters, not counting the given one, or -1 if this gateway is
// not a voter.
func (q *Quorum) rank(suspect string) int {
	voters := voterNames(q.Servers())
	slices.Sort(voters)
	voters = slices.DeleteFunc(voters, func(v string) bool { return v == suspect })
	return slices.Index(voters, q.c.Name)
}
