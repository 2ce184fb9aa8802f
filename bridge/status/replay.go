package status

import (
	"cmp"
	"time"
)

// ReplayProgress is the state of a replay. All counts are in records. When a replay has finished, Records is the
// sum of Sent, Rejected and Missing.
type ReplayProgress struct {
	Records  int64 `json:"records"`  // total to replay; grows while the search is running
	Sent     int64 `json:"sent"`     // acknowledged by the upstream
	Rejected int64 `json:"rejected"` // rejected by the upstream
	Missing  int64 `json:"missing"`  // deleted or lost after they were found but before they were sent

	Unreadable int64 `json:"unreadable"` // could not be searched, so they may be in the range
	Backlog    int64 `json:"backlog"`    // in the range, but left for the live drain to send
	Undated    int64 `json:"undated"`    // skipped based on a timestamp from a clock that was not set
	Orphaned   int64 `json:"orphaned"`   // the subset of Records from orphaned logs, which may overlap
	Restamped  int64 `json:"restamped"`  // the subset of Sent that got a new timestamp because the topic would not keep the original

	// PossibleDuplicates is set if records were resent without proof that the upstream did not have them.
	PossibleDuplicates bool `json:"possible_duplicates"`

	Searching  bool     `json:"searching,omitempty"`   // Records is not final yet
	WaitReason string   `json:"wait_reason,omitempty"` // human-readable reason why it is not making progress
	Problems   []string `json:"problems,omitempty"`    // human-readable reasons why records were not sent, if any
}

// Add adds the progress of another part of the same replay.
func (p *ReplayProgress) Add(o ReplayProgress) {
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

// ReplayableRange describes the time range that can be replayed from one or more logs. A time is zero if there is no
// such record, or if the record is unreadable or has no valid timestamp.
type ReplayableRange struct {
	HasRecords bool `json:"has_records"`

	Oldest time.Time `json:"oldest,omitzero"` // time of the first record
	Newest time.Time `json:"newest,omitzero"` // time of the last batch
	// CompleteFrom is the time since which no record has been deleted. It is zero if none has ever been
	// deleted.
	CompleteFrom time.Time `json:"complete_from,omitzero"`
}

// Add merges the range of another log into s.
func (r *ReplayableRange) Add(o ReplayableRange) {
	r.HasRecords = r.HasRecords || o.HasRecords
	r.Oldest = Earlier(r.Oldest, o.Oldest)
	r.Newest = later(r.Newest, o.Newest)
	r.CompleteFrom = later(r.CompleteFrom, o.CompleteFrom)
}

// Earlier returns the earlier of two times, ignoring zero values.
func Earlier(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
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
