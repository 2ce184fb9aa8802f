package quorum

import (
	"slices"

	"github.com/hashicorp/raft"
)

// Status is the state of the quorum, as `cistern status --json` shows it.
type Status struct {
	Leader    string   `json:"leader"` // the raft leader; "" if this gateway knows none
	Term      uint64   `json:"term"`
	Voters    []string `json:"voters"`
	Self      string   `json:"self"`              // leader, voter, nonvoter
	HasQuorum bool     `json:"has_quorum"`        // a raft leader is in touch with a majority of the voters
	Removed   bool     `json:"removed,omitempty"` // this gateway was removed from the site; set by the agent

	Site     string `json:"-"`
	Behind   string `json:"-"` // why this gateway can't apply further changes; "": it can
	Failure  string `json:"-"` // error of the last write to raft.db; "": none
	Conflict string `json:"-"` // the sites that gossip shows, if there are several
	Forming  string `json:"-"` // why this gateway can't form a site with others; "": it does not try to, or waits for them
}

// Status returns the current state.
func (q *Quorum) Status() Status {
	s := Status{Voters: []string{}, Self: "nonvoter", Site: q.Site(),
		Behind: text(q.machine.behind.Load()), Conflict: text(q.conflict.Load()), Forming: text(q.forming.Load()), Failure: text(q.store.failure.Load())}
	r, ok := q.running()
	if !ok {
		return s
	}
	s.Leader, _ = q.Leader()
	s.HasQuorum = s.Leader != "" // a leader steps down if no majority answers within its lease
	s.Term = r.CurrentTerm()
	s.Voters = append(s.Voters, votersOf(q.Servers())...)
	if slices.Contains(s.Voters, q.c.Name) {
		s.Self = "voter"
	}
	if r.State() == raft.Leader {
		s.Self = "leader"
	}
	if s.Site == "" && s.Leader == "" && len(s.Voters) > 1 { // bootstrap_expect no longer counts: raft waits for a first election
		s.Forming = errPromised(s.Voters).Error()
	}
	return s
}

func text(s *string) string {
	if s == nil {
		return ""
	}
	return *s
}
