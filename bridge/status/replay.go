package status

import (
	"cmp"
	"time"
)

// Progress is the state of a replay. Its counts are records. When a replay has finished, Records is the sum of Sent, Rejected
// and Missing.
type Progress struct {
	Records  int64 `json:"records"`  // to replay; it rises during the search
	Sent     int64 `json:"sent"`     // acknowledged by the upstream
	Rejected int64 `json:"rejected"` // by the upstream
	Missing  int64 `json:"missing"`  // deleted or lost between the search and their turn

	Unreadable int64 `json:"unreadable"` // could not be searched, and may be in the range
	Backlog    int64 `json:"backlog"`    // in the range, and left to the live drain
	Undated    int64 `json:"undated"`    // passed over by their timestamp, which is from a clock that was not set
	Orphaned   int64 `json:"orphaned"`   // of Records, from orphaned logs. Several of these may have the same records
	Restamped  int64 `json:"restamped"`  // of Sent, with a new timestamp since the topic would not keep the original

	// PossibleDuplicates is set if records were sent again without proof that the upstream lacked them.
	PossibleDuplicates bool `json:"possible_duplicates"`

	Searching  bool     `json:"searching,omitempty"`   // Records is not final yet
	WaitReason string   `json:"wait_reason,omitempty"` // why it makes no progress, for people
	Problems   []string `json:"problems,omitempty"`    // why records were not sent, for people; empty: all were, so far
}

// Add adds the progress of another part of the same replay.
func (p *Progress) Add(o Progress) {
	p.Records += o.Records
	p.Sent += o.Sent
	p.Rejected += o.Rejected
	p.Missing += o.Missing
	p.Unreadable += o.Unreadable
	p.Backlog += o.Backlog
	p.Undated += o.Undated
	p.Orphaned += o.Orphaned
	p.Restamped += o.Restamped
	p.PossibleDuplicates = p.PossibleDuplicates || o.PossibleDuplicates
	p.Searching = p.Searching || o.Searching
	p.WaitReason = cmp.Or(p.WaitReason, o.WaitReason)
	p.Problems = append(p.Problems, o.Problems...)
}

// Stored describes the time range that a log, or several, can replay. A time is zero if there is no such record, or if it
// can't be read or has no valid time.
type Stored struct {
	HasRecords bool `json:"has_records"`

	Oldest time.Time `json:"oldest,omitzero"` // of the first record
	Newest time.Time `json:"newest,omitzero"` // of the last batch
	// CompleteFrom is the time from which on no record was deleted; zero: none ever was.
	CompleteFrom time.Time `json:"complete_from,omitzero"`
}

// Add adds another log.
func (s *Stored) Add(o Stored) {
	s.HasRecords = s.HasRecords || o.HasRecords
	s.Oldest, s.Newest, s.CompleteFrom = earlier(s.Oldest, o.Oldest), later(s.Newest, o.Newest), later(s.CompleteFrom, o.CompleteFrom)
}

// earlier returns the earlier of two times, ignoring a zero one.
func earlier(a, b time.Time) time.Time {
	if a.IsZero() || !b.IsZero() && b.Before(a) {
		return b
	}
	return a
}

func later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}
