package configdata

import (
	"cmp"
	"slices"
)

// Phase is the progress of a gateway with a document.
type Phase string

// The phases, in their order.
const (
	Ready    Phase = "ready"    // the gateway can use the document, and waits for its turn
	Starting Phase = "starting" // it applies the document, and is not back in its site yet
	Running  Phase = "running"
	Rejected Phase = "refused" // it has returned to its former settings, or never began
)

// Report is the state of one gateway. Each gateway writes its own to the site's table.
//
// Its JSON is stored in the site's table, so the keys and the values of Phase must not change.
type Report struct {
	Revision int64  `json:"revision"` // 0 for a gateway without settings of the site
	Phase    Phase  `json:"phase"`
	Reason   string `json:"reason,omitempty"` // of Refused, or the reason why the gateway does not work yet
}

// Site is the content of the site's table.
type Site struct {
	ID        string    `json:"id,omitempty"` // "" for a gateway on its own
	Committed *Document `json:"committed,omitempty"`
	Proposed  *Document `json:"proposed,omitempty"` // newer than Confirmed, or nil
	// Inherited is the site config that the answering gateway has from before its site, which has none yet. The first change starts
	// from it, since that change replaces it.
	Inherited *Document         `json:"inherited,omitempty"`
	Canceled  Cancellation      `json:"canceled,omitzero"`
	Reports   map[string]Report `json:"reports"` // by the name of the gateway
	Alive     []string          `json:"alive"`   // the gateways that are up
}

// Cancellation ends the trial of a revision, by an operator's order.
//
// Its JSON is stored in the site's table, so the keys must not change.
type Cancellation struct {
	Revision int64  `json:"revision"`
	Reason   string `json:"reason,omitempty"`
}

// Next returns the document that a gateway with this state has to run next, or nil.
func (s *Site) Next(of *State) *Document {
	if s.Committed.IsNewer(of.Current) && !of.Rejected.isFinal(s.Committed) {
		return s.Committed
	}
	if p := s.Pending(); p.IsNewer(of.Current) && !of.Rejected.isFinal(p) {
		return p
	}
	return nil
}

// Pending returns the proposed document, unless it is confirmed or cancelled. Then it returns nil.
func (s *Site) Pending() *Document {
	if p := s.Proposed; p.IsNewer(s.Committed) && s.Canceled.Revision != p.Revision {
		return p
	}
	return nil
}

// Outcome returns the state of the last proposed document if it came through the centre, or else nil.
func (s *Site) Outcome() *Outcome {
	switch p := s.Proposed; {
	case p == nil || p.Derived == nil:
		return nil
	case s.IsConfirmed(p):
		return &Outcome{Revision: p.Revision, State: Committed}
	case s.Pending() != nil:
		return &Outcome{Revision: p.Revision, State: RollingOut}
	}
	return &Outcome{s.Proposed.Revision, RolledBack, s.Canceled.Reason}
}

// isFinal reports whether the gateway does not try a document again. It tries a confirmed one several times, since
// another fault may have ended the first trial.
func (r *Rejection) isFinal(d *Document) bool {
	if r == nil || r.Site != d.Site || r.Revision != d.Revision {
		return false
	}
	return r.Confirmed == d.Confirmed && (!d.Confirmed || r.Tries >= MaxTries)
}

// IsConfirmed reports whether the document that a gateway has on trial is confirmed.
func (s *Site) IsConfirmed(trial *Document) bool {
	c := s.Committed
	return c != nil && c.Site == trial.Site && c.Revision == trial.Revision && c.HasSameSettings(trial)
}

// IsCanceled reports whether a gateway has to end its trial of a document: it was cancelled, or replaced by another one.
func (s *Site) IsCanceled(trial *Document) bool {
	if s.Committed != nil && s.Committed.Site == trial.Site && s.Committed.Revision >= trial.Revision {
		return !s.IsConfirmed(trial)
	}
	return s.Canceled.Revision == trial.Revision || s.Proposed != nil && s.Proposed.Revision > trial.Revision
}

// MayStart reports whether it is the turn of the named gateway to run a document. One gateway starts at a time, in the
// order of their names, and only when all have checked the document. A proposed document also waits until all gateways
// are in sync, and if one has refused it, no other one starts with it.
func (s *Site) MayStart(name string, d *Document) bool {
	for other, r := range s.Reports {
		if other == name || r.Revision != d.Revision {
			continue
		}
		alive := slices.Contains(s.Alive, other)
		if r.Phase == Rejected && !d.Confirmed || r.Phase == Starting && (alive || !d.Confirmed) {
			return false
		}
	}
	for _, other := range s.Alive {
		r := s.Reports[other]
		if r.Revision == d.Revision && r.Reason != "" && !d.Confirmed {
			return false
		}
		if other != name && (r.Revision < d.Revision || r.Phase == Ready && r.Revision == d.Revision && other < name) {
			return false
		}
	}
	return true
}

// Missing returns the gateways that have to run a revision before it can be confirmed: those that are up, and those
// that have begun to start with it.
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

// NextRevision returns the revision for the next document. It is never used twice, also not after a failed trial.
func (s *Site) NextRevision() int64 {
	var last int64
	for _, d := range []*Document{s.Committed, s.Proposed} {
		if d != nil {
			last = max(last, d.Revision)
		}
	}
	return last + 1
}

// ReportOf returns the report of a gateway with this state. missing is the reason why it does not work yet, or "".
func (s *Site) ReportOf(of *State, missing string) Report {
	next, rejected, current := s.Next(of), of.Rejected, of.Current
	if current != nil && current.Site != s.ID {
		current = nil
	}
	switch {
	case of.Trial != nil && missing != "":
		return Report{of.Trial.Revision, Starting, missing}
	case of.Trial != nil:
		return Report{Revision: of.Trial.Revision, Phase: Running}
	case next != nil:
		return Report{next.Revision, Ready, missing}
	case rejected != nil && rejected.Site == s.ID && (current == nil || rejected.Revision > current.Revision):
		return Report{rejected.Revision, Rejected, rejected.Reason}
	case current != nil:
		return Report{Revision: current.Revision, Phase: Running}
	}
	return Report{Phase: Running}
}

// State is what a gateway stores about the site's settings.
//
// Its JSON is stored in settings.json, so the keys must not change.
type State struct {
	Current  *Document  `json:"current,omitempty"` // the last confirmed document that works here; nil: none
	Trial    *Document  `json:"trial,omitempty"`   // on trial instead of Current
	Started  bool       `json:"started,omitempty"` // a process has begun to run Trial
	Rejected *Rejection `json:"refused,omitempty"` // nil after a later document was accepted
}

// Rejection is the reason why a gateway has returned to its former settings.
//
// Its JSON is stored in settings.json, so the keys must not change.
type Rejection struct {
	Site      string `json:"site,omitempty"`
	Revision  int64  `json:"revision"`
	Confirmed bool   `json:"confirmed"` // the other gateways use this revision
	Tries     int    `json:"tries"`
	Reason    string `json:"reason"`
	// Restarts is set from the rollback until the restart that it needs. Any other start may follow a repair.
	Restarts bool `json:"restarts,omitempty"`
}

// InEffect returns the document that the gateway runs, or nil.
func (s State) InEffect() *Document { return cmp.Or(s.Trial, s.Current) }

// MaxTries is how often a gateway tries a committed document that does not work there.
const MaxTries = 3
