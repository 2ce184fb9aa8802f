package mqtt

import (
	"slices"

	"cistern/bridge/problem"
)

// denial is one of the filters behind a problem with denied subscriptions. A device often has several.
type denial struct {
	filter    string      // for display
	isAllowed func() bool // may block; nil if the filter is too long to keep
}

// Limits on the memory for the denials of a problem.
const (
	maxDenials          = 32
	maxDenialFilterSize = 1 << 10
)

// addDenial adds t, whose topic is a filter that the ACL denies.
func (p *Problems) addDenial(t problem.Problem, isAllowed func() bool) {
	d := &denial{displayName(t.Topic), isAllowed}
	if len(t.Topic) > maxDenialFilterSize {
		d.isAllowed = nil
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	e := p.addLocked(t)
	others := slices.DeleteFunc(e.denials, func(other *denial) bool { return other.filter == d.filter })
	e.denials = append(slices.Delete(others, 0, max(0, len(others)-maxDenials+1)), d)
}

// dropAllowed removes the problems with denied subscriptions whose filters are all allowed now.
func (p *Problems) dropAllowed() {
	var all []*denial
	p.mu.Lock()
	for _, e := range p.all {
		all = append(all, e.denials...)
	}
	p.mu.Unlock()
	allowed := slices.DeleteFunc(all, func(d *denial) bool { return d.isAllowed == nil || !d.isAllowed() })

	p.mu.Lock()
	defer p.mu.Unlock()
	for key, e := range p.all {
		if len(e.denials) == 0 {
			continue
		}
		e.denials = slices.DeleteFunc(e.denials, func(d *denial) bool { return slices.Contains(allowed, d) })
		switch {
		case !e.Denied: // its last occurrence had another cause
		case len(e.denials) == 0:
			delete(p.all, key)
		default:
			e.Topic = e.denials[len(e.denials)-1].filter
		}
	}
}
