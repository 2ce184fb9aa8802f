package vip

import (
	"slices"
	"time"
)

const (
	conflictProbeInterval = 5 * time.Second        // between probes for a second host that has the address
	probeResponseWindow   = 700 * time.Millisecond // how long to collect responses to a probe; the kernel retransmits after a second without one
	// minConflictDuration is the minimum time between two sightings for them to count as a conflict. A previous
	// owner's kernel is never that late.
	minConflictDuration = 4 * time.Second
	// sightingTTL is how long a sighting remains valid. It spans three more probes because broadcasts get
	// lost on WiFi.
	sightingTTL = 3*conflictProbeInterval + 2*time.Second
)

// conflict is the state of the search for a second host that has the address.
type conflict struct {
	probedAt  time.Time
	listening bool // waiting for responses to the last probe

	// The current unbroken series of sightings. Used only on the owner.
	hardware    string // hardware address of the host that was seen last
	first, last time.Time
}

// otherHost returns the hardware address of the other host, or "" if there is no conflict.
func (c *conflict) otherHost(now time.Time) string {
	if now.Sub(c.last) > sightingTTL || c.last.Sub(c.first) < minConflictDuration {
		return ""
	}
	return c.hardware
}

// detectConflict is called for each renewal that this gateway sends or accepts. It sends a probe or reads the
// responses, whichever is due.
func (l *lease) detectConflict(owner string, process uint64, now time.Time) {
	if l.holds() != l.network.hearsWhileHolding() {
		return
	}
	switch c := &l.conflict; {
	case c.listening && now.Sub(c.probedAt) >= probeResponseWindow:
		c.listening = false
		// A gateway that does not have the address also hears the owner. For that gateway a single response
		// proves nothing, whatever its hardware address, because a WiFi repeater or a router with proxy ARP
		// rewrites it.
		responses := l.network.responses()
		if len(responses) > 1 || (l.holds() && len(responses) > 0) {
			l.deliver(owner, message{Kind: sighting, From: l.name, Process: process, Responses: responses})
		}
	case now.Sub(c.probedAt) >= conflictProbeInterval:
		// A gateway that fails here cannot hold the address either, and reports the error at that point.
		c.probedAt = now
		c.listening = l.network.check() == nil && l.network.listen() == nil
	}
}

// resetConflict discards the sightings and responses that were meant for the previous owner.
func (l *lease) resetConflict() {
	if l.conflict.listening {
		l.network.responses()
	}
	l.conflict = conflict{}
}

// recordSighting is called on the owner with the hardware addresses that responded to a probe.
func (l *lease) recordSighting(responses []string, now time.Time) {
	others := slices.DeleteFunc(slices.Clone(responses), l.network.isOwn)
	if len(others) == 0 {
		return
	}
	c := &l.conflict
	if now.Sub(c.last) > sightingTTL {
		c.first = now
	}
	c.hardware = slices.Min(others)
	c.last = now
}
