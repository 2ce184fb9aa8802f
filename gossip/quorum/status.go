package quorum

import (
	"slices"

	"github.com/hashicorp/raft"

	"cistern/gossip/sitestatus"
)

// Status is the state of the quorum, as shown by `cistern status --json`.
type Status = sitestatus.Quorum

// Status returns the current state.
func (q *Quorum) Status() Status {
	s := Status{Voters: []string{}, Self: "nonvoter", Site: q.Site(),
		Behind: stringOrEmpty(q.fsm.behind.Load()), Conflict: stringOrEmpty(q.conflict.Load()), Forming: stringOrEmpty(q.forming.Load()), Failure: stringOrEmpty(q.store.failure.Load())}
	s.PendingFlush = q.PendingFlush()
	r, ok := q.running()
	if !ok {
		return s
	}
	s.Leader, _ = q.Leader()
	s.HasQuorum = s.Leader != "" // a leader steps down unless a majority responds within its lease
	s.Term = r.CurrentTerm()
	s.Voters = append(s.Voters, voterNames(q.Servers())...)
	if slices.Contains(s.Voters, q.c.Name) {
		s.Self = "voter"
	}
	if r.State() == raft.Leader {
		s.Self = "leader"
	}
	// Once there is a log, bootstrap_expect no longer matters: only its voters can finish forming the site.
	needsOthers := slices.ContainsFunc(s.Voters, func(name string) bool { return name != q.c.Name })
	if s.Site == "" && s.Leader == "" && needsOthers {
		s.Forming = errPromised(s.Voters).Error()
	}
	return s
}

func stringOrEmpty(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}
