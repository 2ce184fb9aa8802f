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

	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
)

// ErrDiverged means that the site's log contradicts entries that this gateway has applied, because one side
// was restored from an older disk image. The gateway has deleted its log. After a restart it gets everything
// from the raft leader, just like a gateway with a new disk.
var ErrDiverged = errors.New("the changes that the site committed differ from those that this gateway applied")

// termsPerGeneration is the number of raft terms in a cluster generation. A site is assumed to hold fewer than half
// that many elections between the time a disk image is taken and the time it is restored.
const termsPerGeneration = 1 << 16

// maxGeneration is the last cluster generation that raises the partitions' epochs, which are 31 bits wide. It
// leaves at least 99 million epochs for ordinary elections.
const maxGeneration = 25_000

const (
	longestLogWindow = 10 * time.Second       // for this long after startup, vote only for a candidate with the longest reachable log
	queryTimeout     = 300 * time.Millisecond // for responses from other gateways
)

// restoreGuard tracks whether this gateway's log, term and vote are known to be current. After a restart they
// may be stale, because restoring a disk from an image leaves no trace. A restored gateway may have voted in
// terms that it does not remember and acknowledged entries that it no longer has.
type restoreGuard struct {
	startedAt time.Time
	// firstTerm is the first term in which this gateway has definitely not voted. Zero means that any term is
	// safe, because the log is empty or was found to match a raft leader's.
	firstTerm atomic.Uint64
	// spread is a random offset that is added to firstTerm for a candidate that has to begin the generation.
	// Restored gateways may begin a generation that a newer copy has already been through. If they used the
	// same terms, raft would mistake different entries for the same one.
	spread uint64

	longest     atomic.Pointer[ballot] // the last candidate found to have the longest reachable log
	campaigning atomic.Bool            // whether a goroutine started by mayCampaign is running

	once     sync.Once
	diverged chan struct{} // closed on the first ErrDiverged
}

// load loads the state from the store. It is called before raft starts.
func (r *restoreGuard) load(s *store) error {
	r.startedAt = time.Now()
	r.spread = rand.Uint64N(termsPerGeneration / 2)
	last, err := s.LastIndex()
	stored, listErr := snapshots{s}.List()
	term, termErr := s.GetUint64(keyTerm)
	if last > 0 || len(stored) > 0 {
		r.firstTerm.Store((term/termsPerGeneration + 1) * termsPerGeneration)
	}
	return errors.Join(err, listErr, termErr)
}

// ballot is a vote request.
type ballot struct {
	candidate string
	term      uint64
	last      entryID // last entry in the candidate's log
	pre       bool    // whether this is a pre-vote (Raft thesis, section 9.6)
}

// mayVote implements rpcFilter. While its log is empty, this gateway votes only for gateways with which it
// has promised to form a site.
func (q *Quorum) mayVote(b ballot) (ok bool, term uint64) {
	first := q.restored.firstTerm.Load()
	switch {
	case q.raft.LastIndex() == 0:
		return q.promise.includes(b.candidate), 0
	case b.pre && q.isBusyElecting(b.last):
		return false, 0
	case first == 0:
		return true, 0
	case !b.pre && b.term < first:
		return false, first + q.restored.spread
	}
	return time.Since(q.restored.startedAt) > longestLogWindow || q.hasLongestLog(b), 0
}

// hasLongestLog reports whether no reachable voter has a longer log than the candidate. This ensures that if all
// gateways of a site were restored, the one with the newest disk image becomes the leader. An unresponsive
// voter delays the vote by queryTimeout, once per candidate.
func (q *Quorum) hasLongestLog(b ballot) bool {
	known := q.restored.longest.Load()
	checked := known != nil && known.candidate == b.candidate && known.last == b.last
	if checked && !b.pre {
		return true
	}
	others := slices.DeleteFunc(voterNames(q.Servers()), func(name string) bool { return name == q.c.Name || name == b.candidate })
	if slices.ContainsFunc(q.queryAll(others), func(resp response) bool { return b.last.isBefore(entryID{resp.Last, resp.LastTerm}) }) {
		return false
	}
	q.restored.longest.Store(&b)
	return true
}

// isBefore compares the last entries of two logs the way raft does: by term, then by index.
func (e entryID) isBefore(o entryID) bool {
	return e.term < o.term || (e.term == o.term && e.index < o.index)
}

// queryAll requests the status of the named gateways. It returns the responses of those that are reachable
// and have a log of this site.
func (q *Quorum) queryAll(names []string) (responses []response) {
	ctx, cancel := context.WithTimeout(context.Background(), queryTimeout+time.Duration(q.distance.Load()))
	defer cancel()
	var wg sync.WaitGroup
	all := make([]response, len(names))
	for i, name := range names {
		wg.Go(func() {
			resp, err := q.client.call(ctx, name, request{Kind: kindStatus})
			if err == nil && resp.Status == statusOK && resp.Site == q.Site() {
				all[i] = resp
			}
		})
	}
	wg.Wait()
	return slices.DeleteFunc(all, func(resp response) bool { return resp.Last == 0 })
}

// compareEntries returns ErrDiverged if a raft leader's entries contradict those that this gateway has
// applied.
func (q *Quorum) compareEntries(req *raft.AppendEntriesRequest) error {
	if req.Term < q.raft.CurrentTerm() {
		return q.compareStaleLeader(req.Term, req.LeaderCommitIndex)
	}
	if leader := string(req.ID); q.startedOtherSite(leader) {
		return fmt.Errorf("%w: this gateway started forming a site that does not include the leader %s", ErrDiverged, leader)
	}
	if req.PrevLogEntry == 0 {
		return nil // a heartbeat, or the very first entry
	}
	applied := q.raft.AppliedIndex()
	known, err := q.hasEntry(entryID{req.PrevLogEntry, req.PrevLogTerm}, applied)
	for _, l := range req.Entries {
		if err == nil && l.Index <= applied {
			_, err = q.hasEntry(entryID{l.Index, l.Term}, applied)
		}
	}
	upToDate := len(req.Entries) == 0 && req.PrevLogEntry >= req.LeaderCommitIndex
	if err == nil && known && upToDate {
		q.restored.firstTerm.Store(0)
	}
	return err
}

// startedOtherSite reports whether the log that this gateway started with belongs to a site that was never
// formed and did not include the leader. The first entry of every site has term 1, so raft would keep that
// entry, and with it the wrong set of voters.
func (q *Quorum) startedOtherSite(leader string) bool {
	if q.restored.firstTerm.Load() == 0 || q.Site() != "" {
		return false
	}
	return !slices.ContainsFunc(q.Servers(), func(s Server) bool { return s.Name == leader })
}

// compareStaleLeader checks a request from the leader of an earlier term, which raft will reject. Entries of later
// terms should always come after the ones that this leader committed. If they do not, restored gateways have
// carried on without this one, and it must not depose their leader.
func (q *Quorum) compareStaleLeader(term, committed uint64) error {
	index := min(committed, q.raft.LastIndex())
	localTerm, err := q.store.termOf(index)
	if err == nil && localTerm > term {
		return fmt.Errorf("%w: its leader of term %d has committed %d entries, but entry %d here is of term %d", ErrDiverged, term, committed, index, localTerm)
	}
	return err
}

// hasEntry reports whether this gateway has the same entry as a raft leader. It returns ErrDiverged if it
// applied a different entry at that index.
func (q *Quorum) hasEntry(theirs entryID, applied uint64) (bool, error) {
	term, err := q.store.termOf(theirs.index)
	switch {
	case err != nil:
		return false, err
	case term == theirs.term:
		return true, nil
	case theirs.index <= applied && (term > 0 || theirs.index+trailingLogs < applied):
		return false, fmt.Errorf("%w: entry %d has term %d instead of %d; this gateway has applied %d entries", ErrDiverged, theirs.index, theirs.term, term, applied)
	}
	return false, nil
}

// compareSnapshot returns ErrDiverged if a snapshot ends before this gateway's log does, because raft cannot
// move backward.
func (q *Quorum) compareSnapshot(r *raft.InstallSnapshotRequest) error {
	if r.Term < q.raft.CurrentTerm() {
		return q.compareStaleLeader(r.Term, r.LastLogIndex)
	}
	if last := q.raft.LastIndex(); r.LastLogIndex < last {
		return fmt.Errorf("%w: its snapshot ends at %d, but this gateway's log ends at %d", ErrDiverged, r.LastLogIndex, last)
	}
	return nil
}

// mayCampaign implements rpcFilter. If the term is too low, this gateway starts another election as soon as raft
// has advanced to the first allowed term.
func (q *Quorum) mayCampaign(term uint64) (ok bool, next uint64) {
	first := q.restored.firstTerm.Load()
	if term < first && q.restored.campaigning.CompareAndSwap(false, true) {
		q.tasks.spawn(func() {
			defer q.restored.campaigning.Store(false)
			ctx, cancel := context.WithTimeout(context.Background(), q.c.Profile.Heartbeat)
			defer cancel()
			for q.raft.CurrentTerm() < first {
				if retry.Sleep(ctx, time.Millisecond) != nil {
					return
				}
			}
			_ = q.trans.startElection(ctx) // if this fails, raft soon starts an election anyway
		})
	}
	return term >= first, first + q.restored.spread
}

// diverge stops Run, which then deletes the log and returns ErrDiverged.
func (q *Quorum) diverge(reason error) {
	q.restored.once.Do(func() {
		q.c.Logger.Error("deleting this gateway's raft log because it contradicts the site's", "error", reason)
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

func (q *Quorum) hasDiverged() bool { return chans.IsReady(q.restored.diverged) }

// leadsTooEarly reports whether this gateway is the leader in a term in which it may have been the leader
// before. This happens to a sole voter, which requests no votes, so mayCampaign is never consulted.
func (q *Quorum) leadsTooEarly() bool {
	return q.raft.CurrentTerm() < q.restored.firstTerm.Load()
}

// leadInNextGeneration makes a sole voter start another election, in a term that it has never seen.
func (q *Quorum) leadInNextGeneration(ctx context.Context) error {
	if err := q.adoptTerm(ctx, q.restored.firstTerm.Load()+q.restored.spread); err != nil {
		return err
	}
	return q.trans.startElection(ctx)
}

// adoptTerm makes the local raft a follower in a later term. Raft has no API for that, but it adopts the term of a vote
// request.
func (q *Quorum) adoptTerm(ctx context.Context, term uint64) error {
	self := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(q.c.Name), Addr: []byte(q.trans.LocalAddr())}
	return q.trans.callLocal(ctx, &raft.RequestVoteRequest{RPCHeader: self, Term: term, LastLogTerm: math.MaxUint64, LeadershipTransfer: true})
}

// errNonvoterAhead hides a non-voter's later term from raft.
var errNonvoterAhead = errors.New("this non-voter is in a later term")

// onLaterTerm implements rpcFilter. Raft's leader steps down when a follower has a later term, but does not adopt it.
// The next election reveals a voter's term. A non-voter is not asked, so it would depose every leader until the
// elections have caught up with it, and it may be a whole generation ahead.
//
// The leader therefore adopts that term, but only once its commit index covers the non-voter's whole log. Until then,
// compareStaleLeader may still find that the logs have diverged.
func (q *Quorum) onLaterTerm(follower string, req *raft.AppendEntriesRequest, resp *raft.AppendEntriesResponse) error {
	switch {
	case slices.Contains(voterNames(q.Servers()), follower):
		return nil
	case req.LeaderCommitIndex == 0: // if it stepped down now, it might never commit anything
		return errNonvoterAhead
	case req.LeaderCommitIndex < resp.LastLog: // it steps down, and the next leader commits another entry
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), diskTimeout)
	defer cancel()
	return q.adoptTerm(ctx, resp.Term)
}

// dueGeneration returns the cluster generation of the current raft term if the image has an older one, and 0
// otherwise.
func (q *Quorum) dueGeneration() uint64 {
	if generation := q.raft.CurrentTerm() / termsPerGeneration; generation > q.Image().Generation && generation <= maxGeneration {
		return generation
	}
	return 0
}

// awaitsGeneration reports whether the raft leader has yet to begin a cluster generation. A change applied before
// then could reuse an epoch.
func (q *Quorum) awaitsGeneration() bool { return q.leadsTooEarly() || q.dueGeneration() > 0 }
