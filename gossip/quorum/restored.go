package quorum

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"cistern/gossip/base/retry"
)

// ErrDiverged means that the site's log contradicts entries that this gateway has applied: one of the two
// was restored from an older image of its card. The gateway has dropped its log. After a restart it gets
// everything from the raft leader, like a gateway with a new card.
var ErrDiverged = errors.New("the site has agreed on other changes than this gateway has applied")

// eraTerms is the number of raft terms in an era. A site has fewer elections than half of that between the day
// when the image of a card is taken and the day when it is restored.
const eraTerms = 1 << 16

// erasMax is the last era that raises the epochs of partitions, which have 31 bits. It leaves at least 99 million
// for ordinary elections.
const erasMax = 25_000

const (
	longestFirst = 10 * time.Second       // after a start, only a candidate with the longest log in reach gets a vote
	queryTimeout = 300 * time.Millisecond // for the answers of other gateways
)

// restoreGuard tracks whether the log, term and vote of this gateway are known to be its latest ones.
// After a start they may be older, because a card may have been restored from an image without a trace.
// Such a gateway may have voted in terms that it does not know, and confirmed entries that it does not have.
type restoreGuard struct {
	began time.Time
	// firstTerm is the first term in which this gateway has certainly not voted. 0: any term is safe, because
	// the log was found equal to a raft leader's, or is empty.
	firstTerm atomic.Uint64
	// spread is added to firstTerm for a candidate that has to begin the era. Restored gateways may begin an era that a newer
	// copy has seen already. With the same terms, raft would take different entries for equal.
	spread uint64

	longest  atomic.Pointer[ballot] // the last candidate that had the longest log in reach
	standing atomic.Bool            // a goroutine of mayStand is running

	once     sync.Once
	diverged chan struct{} // closed with the first ErrDiverged
}

// begin reads the state from the store. It is called before raft runs.
func (r *restoreGuard) begin(s *store) error {
	r.began, r.spread = time.Now(), rand.Uint64N(eraTerms/2)
	last, err := s.LastIndex()
	kept, listErr := snapshots{s}.List()
	term, termErr := s.GetUint64(keyTerm)
	if last > 0 || len(kept) > 0 {
		r.firstTerm.Store((term/eraTerms + 1) * eraTerms)
	}
	return errors.Join(err, listErr, termErr)
}

// ballot is a request for a vote.
type ballot struct {
	candidate string
	term      uint64
	last      entryID // in the candidate's log
	pre       bool    // a pre-vote
}

// mayVote implements rpcFilter. With an empty log, this gateway votes only for gateways with which it has
// promised to form a site.
func (q *Quorum) mayVote(b ballot) (yes bool, term uint64) {
	first := q.restored.firstTerm.Load()
	switch {
	case q.raft.LastIndex() == 0:
		return q.promise.includes(b.candidate), 0
	case first == 0:
		return true, 0
	case !b.pre && b.term < first:
		return false, first + q.restored.spread
	}
	return time.Since(q.restored.began) > longestFirst || q.hasLongest(b), 0
}

// hasLongest reports whether no voter in reach has a longer log than the candidate. So if all gateways of a
// site were restored, the one with the newest image leads. A voter that does not answer delays the vote by
// queryTimeout, once for each candidate.
func (q *Quorum) hasLongest(b ballot) bool {
	if known := q.restored.longest.Load(); !b.pre && known != nil && known.candidate == b.candidate && known.last == b.last {
		return true
	}
	others := slices.DeleteFunc(votersOf(q.Servers()), func(name string) bool { return name == q.c.Name || name == b.candidate })
	if slices.ContainsFunc(q.queryAll(others), func(a answer) bool { return b.last.isBefore(entryID{a.Last, a.LastTerm}) }) {
		return false
	}
	q.restored.longest.Store(&b)
	return true
}

// isBefore compares the ends of two logs like raft: by term, then by index.
func (e entryID) isBefore(o entryID) bool {
	return e.term < o.term || e.term == o.term && e.index < o.index
}

// queryAll returns the answers of the gateways in reach that have a log of this site.
func (q *Quorum) queryAll(names []string) (answers []answer) {
	timeout := queryTimeout
	if r, ok := q.running(); ok { // see Keeper.adaptTimeouts
		timeout += r.ReloadableConfig().ElectionTimeout - q.c.Profile.Election
	}
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	var wg sync.WaitGroup
	all := make([]answer, len(names))
	for i, name := range names {
		wg.Go(func() {
			a, err := q.client.call(ctx, name, request{Kind: kindStatus})
			if err == nil && a.Status == statusOK && a.Site == q.Site() {
				all[i] = a
			}
		})
	}
	wg.Wait()
	return slices.DeleteFunc(all, func(a answer) bool { return a.Last == 0 })
}

// compareEntries returns ErrDiverged if a raft leader's entries contradict those applied here.
func (q *Quorum) compareEntries(a *raft.AppendEntriesRequest) error {
	if a.Term < q.raft.CurrentTerm() {
		return q.compareFormer(a.Term, a.LeaderCommitIndex)
	}
	if leader := string(a.ID); q.hasBegunOtherSite(leader) {
		return fmt.Errorf("%w: this gateway began to form a site without %s, the leader", ErrDiverged, leader)
	}
	if a.PrevLogEntry == 0 {
		return nil // a heartbeat, or the very first entry
	}
	applied := q.raft.AppliedIndex()
	known, err := q.agrees(entryID{a.PrevLogEntry, a.PrevLogTerm}, applied)
	for _, l := range a.Entries {
		if err == nil && l.Index <= applied {
			_, err = q.agrees(entryID{l.Index, l.Term}, applied)
		}
	}
	if err == nil && known && len(a.Entries) == 0 && a.PrevLogEntry >= a.LeaderCommitIndex {
		q.restored.firstTerm.Store(0)
	}
	return err
}

// hasBegunOtherSite reports whether the log that this gateway started with is of a site that was never formed, and that the leader
// was no part of. The first entry of every site has term 1, so raft would keep it, and with it the wrong voters.
func (q *Quorum) hasBegunOtherSite(leader string) bool {
	if q.restored.firstTerm.Load() == 0 || q.Site() != "" {
		return false
	}
	return !slices.ContainsFunc(q.Servers(), func(s Server) bool { return s.Name == leader })
}

// compareFormer checks a raft leader of an earlier term, which raft refuses. Entries of later terms always follow the ones that
// it has committed. Otherwise restored gateways have continued without this one, which must not replace their leader.
func (q *Quorum) compareFormer(term, committed uint64) error {
	index := min(committed, q.raft.LastIndex())
	here, err := q.store.termOf(index)
	if err == nil && here > term {
		return fmt.Errorf("%w: its leader of term %d has committed %d entries, but entry %d here is of term %d", ErrDiverged, term, committed, index, here)
	}
	return err
}

// agrees reports whether this gateway has the same entry as a raft leader. It returns ErrDiverged if another
// entry was applied in its place.
func (q *Quorum) agrees(theirs entryID, applied uint64) (bool, error) {
	term, err := q.store.termOf(theirs.index)
	switch {
	case err != nil:
		return false, err
	case term == theirs.term:
		return true, nil
	case theirs.index <= applied && (term > 0 || theirs.index+trailingLogs < applied):
		return false, fmt.Errorf("%w: at %d, in term %d instead of %d; %d are applied here", ErrDiverged, theirs.index, theirs.term, term, applied)
	}
	return false, nil
}

// compareSnapshot returns ErrDiverged for a snapshot that ends before this gateway's log. Raft can't go back.
func (q *Quorum) compareSnapshot(r *raft.InstallSnapshotRequest) error {
	if r.Term < q.raft.CurrentTerm() {
		return q.compareFormer(r.Term, r.LastLogIndex)
	}
	if last := q.raft.LastIndex(); r.LastLogIndex < last {
		return fmt.Errorf("%w: its snapshot ends at %d, the log of this gateway at %d", ErrDiverged, r.LastLogIndex, last)
	}
	return nil
}

// mayStand implements rpcFilter. If the term is too low, this gateway stands for election again as soon as
// raft has reached the first term that is allowed.
func (q *Quorum) mayStand(term uint64) (yes bool, next uint64) {
	first := q.restored.firstTerm.Load()
	if term < first && q.restored.standing.CompareAndSwap(false, true) {
		q.tasks.spawn(func() {
			defer q.restored.standing.Store(false)
			ctx, cancel := context.WithTimeout(context.Background(), q.c.Profile.Heartbeat)
			defer cancel()
			for q.raft.CurrentTerm() < first {
				if retry.Sleep(ctx, time.Millisecond) != nil {
					return
				}
			}
			_ = q.trans.startElection(ctx) // if it fails, raft starts an election itself a little later
		})
	}
	return term >= first, first + q.restored.spread
}

// diverge ends Run, which drops the log and returns ErrDiverged.
func (q *Quorum) diverge(why error) {
	q.restored.once.Do(func() {
		q.c.Logger.Error("this gateway drops its raft log, which contradicts the site's", "error", why)
		close(q.restored.diverged)
	})
}

// follows implements rpcFilter.
func (q *Quorum) follows(term uint64) bool {
	return q.raft.State() == raft.Follower && q.raft.CurrentTerm() == term
}

// hasPassed implements rpcFilter.
func (q *Quorum) hasPassed(term uint64) bool {
	r, ok := q.running()
	return ok && r.CurrentTerm() > term
}

func (q *Quorum) hasDiverged() bool { return retry.IsReady(q.restored.diverged) }

// leadsTooEarly reports whether raft leads in a term in which this gateway may have led before. That happens to an only
// voter: it requests no vote, so mayStand is not asked.
func (q *Quorum) leadsTooEarly() bool {
	return q.raft.CurrentTerm() < q.restored.firstTerm.Load()
}

// leadInNextEra makes an only voter stand for election again, in a term that it has never known.
func (q *Quorum) leadInNextEra(ctx context.Context) error {
	self := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(q.c.Name), Addr: []byte(q.trans.LocalAddr())}
	// Raft has no call that sets its term, but takes a later one from a request for a vote.
	vote := &raft.RequestVoteRequest{RPCHeader: self, Term: q.restored.firstTerm.Load() + q.restored.spread,
		LastLogTerm: math.MaxUint64, LeadershipTransfer: true}
	if err := q.trans.callOwn(ctx, vote); err != nil {
		return err
	}
	return q.trans.startElection(ctx)
}

// dueEra returns the era of the current raft term if the image has an older one, and else 0.
func (q *Quorum) dueEra() uint64 {
	if era := q.raft.CurrentTerm() / eraTerms; era > q.Image().Era && era <= erasMax {
		return era
	}
	return 0
}

// awaitsEra reports whether the raft leader has yet to begin an era. A change before that could use an epoch again.
func (q *Quorum) awaitsEra() bool { return q.leadsTooEarly() || q.dueEra() > 0 }
