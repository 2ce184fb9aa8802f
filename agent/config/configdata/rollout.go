package configdata

import (
	"cmp"
	"errors"
	"maps"
	"slices"
)

// Phase is a gateway's progress in rolling out a document.
type Phase string

// The phases, in order. Their values are part of the on-disk format.
const (
	Ready    Phase = "ready"    // the gateway has validated the document and is waiting for its turn
	Starting Phase = "starting" // it is applying the document and has not rejoined its site yet
	Running  Phase = "running"
	Rejected Phase = "rejected" // it rolled back to its previous config, or never started the rollout
)

// Report is the state of one gateway. Each gateway writes its own to the site's table.
//
// Its JSON is stored in the site's table.
type Report struct {
	Revision int64  `json:"revision"` // 0 for a gateway without a site config
	Phase    Phase  `json:"phase"`
	Reason   string `json:"reason,omitempty"` // why the gateway rejected the document or is not healthy yet

	// The gateway's State.Current. It tells a gateway that can't verify this document that it lacks one.
	CurrentSite     string `json:"current_site,omitempty"`
	CurrentRevision int64  `json:"current_revision,omitempty"`
}

// Site is the content of the site's table.
type Site struct {
	ID        string    `json:"id,omitempty"` // "" for a standalone gateway
	Committed *Document `json:"committed,omitempty"`
	Proposed  *Document `json:"proposed,omitempty"` // newer than Committed, or nil
	// Inherited is the site config that the responding gateway had before it joined its site, if the site has
	// none yet. The first change replaces it and therefore starts from it.
	Inherited *Document         `json:"inherited,omitempty"`
	Canceled  Cancellation      `json:"canceled,omitzero"`
	Reports   map[string]Report `json:"reports"` // by gateway name
	Alive     []string          `json:"alive"`   // the gateways that are up

	// LacksInherited is set if the site has no site config yet, and another gateway has or had an inherited one.
	LacksInherited bool `json:"lacks_inherited,omitempty"`
}

// ErrLacksInherited explains Site.LacksInherited.
var ErrLacksInherited = errors.New("another gateway has a site config from before the site: run `cistern config edit` against the one that " +
	"shows CONFIG_INVALID, and save; if it is gone, write its options and ACL again, and run `cistern config apply FILE`")

// Cancellation aborts the rollout of a revision at an operator's request.
//
// Its JSON is stored in the site's table.
type Cancellation struct {
	Revision int64  `json:"revision"`
	Reason   string `json:"reason,omitempty"`
}

// Next returns the document that a gateway in the given state should run next, or nil.
func (s *Site) Next(state *State) *Document {
	if s.Committed.IsNewer(state.Current) && !state.Rejected.isFinal(s.Committed) {
		return s.Committed
	}
	if p := s.Pending(); p.IsNewer(state.Current) && !state.Rejected.isFinal(p) {
		return p
	}
	return nil
}

// Latest returns the highest revision that a gateway reports as committed under a site ID, and that gateway.
// It is 0 if there is none.
func (s *Site) Latest(siteID string) (revision int64, gateway string) {
	for _, name := range slices.Sorted(maps.Keys(s.Reports)) {
		if r := s.Reports[name]; r.CurrentSite == siteID && r.CurrentRevision > revision {
			revision = r.CurrentRevision
			gateway = name
		}
	}
	return revision, gateway
}

// Pending returns the proposed document, or nil if it has been committed or canceled.
func (s *Site) Pending() *Document {
	if p := s.Proposed; p.IsNewer(s.Committed) && s.Canceled.Revision != p.Revision {
		return p
	}
	return nil
}

// StateOf returns the [Outcome.State] of a revision that was proposed, and the reason for a rollback. The state is "" if the
// table no longer tells, because a later proposal has replaced the revision.
func (s *Site) StateOf(revision int64) (state, reason string) {
	p := s.Proposed
	switch {
	case s.Committed.includes(revision):
		return Committed, ""
	case !p.includes(revision):
		return "", ""
	case s.Canceled.Revision == p.Revision:
		return RolledBack, s.Canceled.Reason
	case s.RejectionOf(p) != "": // the operator's command has ended without canceling it
		return RolledBack, s.RejectionOf(p)
	}
	return RollingOut, ""
}

// RejectionOf returns the name and reason of a gateway that rejected d, or "".
func (s *Site) RejectionOf(d *Document) string {
	for _, name := range slices.Sorted(maps.Keys(s.Reports)) {
		if r := s.Reports[name]; r.Revision == d.Revision && r.Phase == Rejected {
			return name + ": " + r.Reason
		}
	}
	return ""
}

// isFinal reports whether the gateway has stopped retrying d. A committed document is tried several times,
// because an unrelated fault may have caused the first attempt to fail.
func (r *Rejection) isFinal(d *Document) bool {
	if r == nil || r.Site != d.Site || r.Revision != d.Revision {
		return false
	}
	return r.Committed == d.Committed && (!d.Committed || r.Tries >= MaxTries)
}

// IsCommitted reports whether the document that a gateway is rolling out has been committed.
func (s *Site) IsCommitted(candidate *Document) bool {
	c := s.Committed
	sameRevision := c != nil && c.Site == candidate.Site && c.Revision == candidate.Revision
	return sameRevision && c.HasSameContent(candidate)
}

// IsCanceled reports whether a gateway must abort the rollout of a document because it was canceled or
// superseded.
func (s *Site) IsCanceled(candidate *Document) bool {
	if s.Committed != nil && s.Committed.Site == candidate.Site && s.Committed.Revision >= candidate.Revision {
		return !s.IsCommitted(candidate)
	}
	return s.Canceled.Revision == candidate.Revision || (s.Proposed != nil && s.Proposed.Revision > candidate.Revision)
}

// MayStart reports whether it is the named gateway's turn to run d. Gateways start a proposed document one at
// a time in name order, and only after all of them have validated it and are in sync. Once one gateway has
// rejected it, no other starts it. A committed document never waits, since a gateway admits no clients without it.
func (s *Site) MayStart(name string, d *Document) bool {
	if d.Committed {
		return true
	}
	for other, r := range s.Reports {
		if other == name || r.Revision != d.Revision {
			continue
		}
		if r.Phase == Rejected || r.Phase == Starting {
			return false
		}
	}
	for _, other := range s.Alive {
		r := s.Reports[other]
		if r.Revision == d.Revision && r.Reason != "" {
			return false
		}
		notValidated := r.Revision < d.Revision
		goesFirst := r.Phase == Ready && r.Revision == d.Revision && other < name
		if other != name && (notValidated || goesFirst) {
			return false
		}
	}
	return true
}

// Missing returns the gateways that still have to run a revision before it can be committed. It considers
// those that are up and those that have begun to apply the revision.
func (s *Site) Missing(revision int64) (names []string) {
	for _, name := range s.Alive {
		if r := s.Reports[name]; r.Revision != revision || r.Phase != Running {
			names = append(names, name)
		}
	}
	for name, r := range s.Reports {
		if r.Revision == revision && r.Phase == Starting && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	slices.Sort(names)
	return names
}

// NextRevision returns the revision for the next document. Revisions are never reused, even after a failed
// rollout.
func (s *Site) NextRevision() int64 {
	var last int64
	for _, d := range []*Document{s.Committed, s.Proposed} {
		if d != nil {
			last = max(last, d.Revision)
		}
	}
	return last + 1
}

// ReportFor returns the report for a gateway in the given state. missing is the reason it is not healthy yet,
// or "".
func (s *Site) ReportFor(state *State, missing string) Report {
	next := s.Next(state)
	rejected := state.Rejected
	current := state.Current
	if current != nil && current.Site != s.ID {
		current = nil
	}
	rejectedInSite := rejected != nil && rejected.Site == s.ID
	switch {
	case state.Candidate != nil && missing != "":
		return Report{Revision: state.Candidate.Revision, Phase: Starting, Reason: missing}
	case state.Candidate != nil:
		return Report{Revision: state.Candidate.Revision, Phase: Running}
	case next != nil:
		return Report{Revision: next.Revision, Phase: Ready, Reason: missing}
	case rejectedInSite && (current == nil || rejected.Revision > current.Revision):
		return Report{Revision: rejected.Revision, Phase: Rejected, Reason: rejected.Reason}
	case current != nil:
		return Report{Revision: current.Revision, Phase: Running}
	}
	return Report{Phase: Running}
}

// State is what a gateway stores about the site config.
//
// Its JSON is stored in site-config.json.
type State struct {
	Current   *Document  `json:"current,omitempty"`   // the last committed document that works here, or nil
	Candidate *Document  `json:"candidate,omitempty"` // being rolled out in place of Current
	Started   bool       `json:"started,omitempty"`   // a process has started running the document being rolled out
	Rejected  *Rejection `json:"rejected,omitempty"`  // cleared when a later document is committed
}

// Rejection records why a gateway rolled back to its previous site config.
//
// Its JSON is stored in site-config.json.
type Rejection struct {
	Site      string `json:"site,omitempty"`
	Revision  int64  `json:"revision"`
	Committed bool   `json:"committed"` // the other gateways use this revision
	Tries     int    `json:"tries"`
	Reason    string `json:"reason"`
	// Restarts is set between a rollback and the restart that it requires. It tells that restart apart from
	// other starts, which may follow a fix.
	Restarts bool `json:"restarts,omitempty"`
}

// InEffect returns the document that the gateway runs, or nil.
func (s State) InEffect() *Document { return cmp.Or(s.Candidate, s.Current) }

// MaxTries is how many times a gateway tries a committed document that fails on it.
const MaxTries = 3
