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
	if s.Site == "" && s.Leader == "" && len(s.Voters) > 1 { // bootstrap_expect no longer matters; raft is waiting for its first election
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
