package vip

import (
	"slices"
	"time"
)

const (
	searchInterval = 5 * time.Second        // between two probes for a second machine with the address
	answerTime     = 700 * time.Millisecond // for the answers to one; the kernel repeats an unanswered probe after a second
	// conflictAfter is the least time between two sightings that make a conflict. The kernel of a previous holder is not that late.
	conflictAfter = 4 * time.Second
	// conflictMemory is how long a sighting counts: for three more probes, since broadcasts get lost on WiFi.
	conflictMemory = 3*searchInterval + 2*time.Second
)

// conflict is the state of the search for a second machine with the address.
type conflict struct {
	probedAt    time.Time
	isListening bool // for the answers to the last probe

	// At the holder: an unbroken series of sightings.
	hardware    string // of the machine that was seen last
	first, last time.Time
}

// confirmed returns the hardware address of the other machine, or "" if there is no conflict.
func (c *conflict) confirmed(now time.Time) string {
	if now.Sub(c.last) > conflictMemory || c.last.Sub(c.first) < conflictAfter {
		return ""
	}
	return c.hardware
}

// search is called for each renewal that this gateway sends or accepts. It sends a probe or reads the answers, whichever is due.
func (l *lease) search(holder string, process uint64, now time.Time) {
	if l.holds() != l.network.hearsWhileHolding() {
		return
	}
	switch c := &l.conflict; {
	case c.isListening && now.Sub(c.probedAt) >= answerTime:
		c.isListening = false
		// Without the address, this gateway also hears the holder. One answer proves nothing then, whatever its hardware
		// address: a WiFi repeater or a router with proxy ARP replaces it.
		answers := l.network.answers()
		if len(answers) > 1 || l.holds() && len(answers) > 0 {
			l.deliver(holder, message{Kind: sighting, From: l.name, Process: process, Answers: answers})
		}
	case now.Sub(c.probedAt) >= searchInterval:
		// A gateway that fails here can't hold the address either, and reports that.
		c.probedAt, c.isListening = now, l.network.check() == nil && l.network.listen() == nil
	}
}

// endSearch discards the sightings and the answers that were meant for the previous holder.
func (l *lease) endSearch() {
	if l.conflict.isListening {
		l.network.answers()
	}
	l.conflict = conflict{}
}

// noteSighting is called at the holder with the hardware addresses that have answered a probe.
func (l *lease) noteSighting(answers []string, now time.Time) {
	others := slices.DeleteFunc(slices.Clone(answers), l.network.isOwn)
	if len(others) == 0 {
		return
	}
	c := &l.conflict
	if now.Sub(c.last) > conflictMemory {
		c.first = now
	}
	c.hardware, c.last = slices.Min(others), now
}
