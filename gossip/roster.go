package gossip

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
)

const (
	// maxAbsent limits the number of dead and departed members in the roster.
	maxAbsent = metadata.MaxMembers
	// maxConflicts and conflictTTL limit the number and age of stored conflicts. memberlist reports a
	// conflict again on every push/pull for as long as it lasts.
	maxConflicts = 16
	conflictTTL  = 3 * time.Minute
)

// roster holds the latest state of every member. memberlist calls its methods while holding its own lock, so
// they never block on anything but the roster's mutex.
type roster struct {
	self     string
	reported chan struct{} // capacity 1; signaled when reports has a new entry

	mu        sync.Mutex
	members   map[string]*Member
	reports   map[string]*deathReport // those that are neither confirmed nor refuted yet
	conflicts map[string]Conflict
	watchers  chans.Watchers
}

func newRoster(self Member) *roster {
	return &roster{self: self.Name, reported: make(chan struct{}, 1), members: map[string]*Member{self.Name: &self},
		reports: map[string]*deathReport{}, conflicts: map[string]Conflict{}}
}

// checkCapacity returns an error if admitting the named gateway would exceed the member limit.
func (r *roster) checkCapacity(name string) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if m := r.members[name]; m != nil && m.State.Present() {
		return nil
	}
	present := 0
	for _, m := range r.members {
		if m.State.Present() {
			present++
		}
	}
	if present >= metadata.MaxMembers {
		return fmt.Errorf("the site already has %d gateways", present)
	}
	return nil
}

// markAlive records that a member joined, returned or has a new Meta.
func (r *roster) markAlive(name, addr string, meta Meta) {
	r.mu.Lock()
	defer r.mu.Unlock()
	m := r.members[name]
	if m == nil {
		m = &Member{Name: name, State: Left}
		r.members[name] = m
	}
	delete(r.reports, name)
	m.Addr = addr
	if meta.Leaving && !m.Meta.Leaving {
		m.Since = time.Now() // it counts as down from now on, not since its start
	}
	m.Meta = meta
	maps.DeleteFunc(r.conflicts, func(_ string, c Conflict) bool { return c.Name != name && (c.Other == addr || c.Addr == addr) }) // it was renamed
	r.setState(m, Alive)
	r.watchers.Wake()
}

// reportDeath records that memberlist considers a member dead. If the member announced its departure, it has left.
// Otherwise it keeps its state until confirmDeath.
func (r *roster) reportDeath(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	switch m := r.members[name]; {
	case m == nil:
	case m.Meta.Leaving:
		r.setAbsent(m)
	default:
		r.reports[name] = &deathReport{member: *m}
		chans.Wake(r.reported)
	}
}

// takeReports returns the reports that it has not returned before.
func (r *roster) takeReports() (fresh []*deathReport) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, report := range r.reports {
		if !report.isChecking {
			report.isChecking = true
			fresh = append(fresh, report)
		}
	}
	return fresh
}

// confirmDeath marks a member as dead, unless it has refuted the report.
func (r *roster) confirmDeath(report *deathReport) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if name := report.member.Name; r.reports[name] == report {
		r.setAbsent(r.members[name])
	}
}

// markAbsent records that a member is dead, or that it has left if it announced its departure.
func (r *roster) markAbsent(name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if m := r.members[name]; m != nil {
		r.setAbsent(m)
	}
}

func (r *roster) setAbsent(m *Member) {
	delete(r.reports, m.Name)
	to := Dead
	if m.Meta.Leaving {
		to = Left
	}
	if m.State != to {
		r.setState(m, to)
		r.forgetOldest()
		r.watchers.Wake()
	}
}

// reached records whether a member responded to a direct probe.
func (r *roster) reached(name string, ok bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	m := r.members[name]
	switch {
	case m == nil || name == r.self:
	case ok && m.State == Suspect:
		r.setState(m, Alive)
		r.watchers.Wake()
	case !ok && m.State == Alive:
		r.setState(m, Suspect)
		r.watchers.Wake()
	}
}

// setState sets a member's state. Since is updated only if the state changes.
func (r *roster) setState(m *Member, to State) {
	if m.State != to || m.Since.IsZero() {
		m.State = to
		m.Since = time.Now()
	}
}

// forgetOldest deletes the longest-absent member if more than maxAbsent are absent.
func (r *roster) forgetOldest() {
	var oldest *Member
	absent := 0
	for _, m := range r.members {
		if m.State.Present() || m.Name == r.self {
			continue
		}
		absent++
		if oldest == nil || m.Since.Before(oldest.Since) {
			oldest = m
		}
	}
	if absent > maxAbsent {
		delete(r.members, oldest.Name)
		delete(r.reports, oldest.Name)
	}
}

// addConflict records that the gateway at other has the same name as the member at addr.
func (r *roster) addConflict(name, addr, other string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	key := name + " " + other
	if _, known := r.conflicts[key]; !known && len(r.conflicts) >= maxConflicts {
		return
	}
	r.conflicts[key] = Conflict{Name: name, Addr: addr, Other: other, At: time.Now()}
	r.watchers.Wake()
}

// listConflicts returns the conflicts seen within the last conflictTTL.
func (r *roster) listConflicts() []Conflict {
	r.mu.Lock()
	defer r.mu.Unlock()
	maps.DeleteFunc(r.conflicts, func(_ string, c Conflict) bool { return time.Since(c.At) > conflictTTL })
	list := slices.Collect(maps.Values(r.conflicts))
	slices.SortFunc(list, func(a, b Conflict) int { return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Other, b.Other)) })
	return list
}

// list returns copies of all members, sorted by name.
func (r *roster) list() []Member {
	r.mu.Lock()
	list := make([]Member, 0, len(r.members))
	for _, m := range r.members {
		list = append(list, *m)
	}
	r.mu.Unlock()
	slices.SortFunc(list, func(a, b Member) int { return cmp.Compare(a.Name, b.Name) })
	return list
}

func (r *roster) get(name string) (Member, bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if m := r.members[name]; m != nil {
		return *m, true
	}
	return Member{}, false
}
