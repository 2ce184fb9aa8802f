package vip

import (
	"fmt"
	"time"
)

// Fitness describes how well a gateway can acknowledge its devices' messages. Lower is better. Only faults of
// the gateway itself or its links count, because moving the address does not help with a fault that affects
// all gateways, such as a partition without a leader.
type Fitness uint8

// These values are part of the wire format.
const (
	Fit      Fitness = iota
	Impaired         // some of its devices may get no acknowledgment
	Isolated         // it is cut off from the quorum or from most gateways; an election briefly looks the same
	Unfit            // it is fenced, or its disk has failed
)

const (
	// handoverAfter is how long another gateway must be continuously fitter than the owner. Gateways notice
	// an election or the failure of a third gateway at different times, and that must not move the address.
	handoverAfter = 3 * time.Second
	offerLifetime = 3 * renewInterval // long enough for an offer to survive the loss of two packets
	headStart     = time.Second       // the successor's lead over all others, and their lead over an Unfit gateway
	// handoverBackoff is the backoff between handovers when no other gateway took the address after the
	// previous one. Each attempt leaves devices without the address for headStart.
	handoverBackoff = time.Minute
)

// handover is the state used to move the address to a fitter gateway.
type handover struct {
	// Used on the owner.
	fitness   Fitness // as of the last renewal
	fault     string  // the reason for fitness
	offers    map[string]offerSeries
	notBefore time.Time // see handoverBackoff

	// Used on the other gateways.
	requestAfter time.Time // when another gateway's head start expires
	hasWaited    bool      // this gateway is Unfit and has already given the others their head start
}

// offerSeries is an unbroken series of offers from one gateway.
type offerSeries struct {
	fitness     Fitness
	first, last time.Time
	isTentative bool // whether the last offer was tentative
}

// offerIfFitter responds to a renewal with an offer if this gateway would serve devices better than the owner
// and could take the address now.
func (l *lease) offerIfFitter(renewal message, now time.Time) {
	if renewal.Fitness == Fit {
		return
	}
	backingOff := now.Before(l.sendAt) // backing off after a failed attempt
	if backingOff || l.checkEligible() != nil {
		return
	}
	if own, _ := l.site.Fitness(); own < renewal.Fitness {
		// Raft heartbeats are rare, so a leader may notice that it has lost its quorum more than
		// handoverAfter before its followers do.
		isTentative := renewal.Fitness == Isolated && renewal.From == l.site.RaftLeader()
		l.send(renewal.From, message{Kind: offer, From: l.name, Process: renewal.Process, Fitness: own, IsTentative: isTentative})
	}
}

func (h *handover) recordOffer(m message, now time.Time) {
	series := h.offers[m.From]
	if now.Sub(series.last) > offerLifetime {
		series.first = now
	}
	series.fitness = m.Fitness
	series.isTentative = m.IsTentative
	series.last = now
	if h.offers == nil {
		h.offers = map[string]offerSeries{}
	}
	h.offers[m.From] = series
}

// successor returns the fittest of the gateways that have been fitter than the owner for handoverAfter, or ""
// if there is none.
func (h *handover) successor(now time.Time) (name string) {
	if now.Before(h.notBefore) {
		return ""
	}
	best := h.fitness
	for from, series := range h.offers {
		isSteady := now.Sub(series.last) <= offerLifetime && series.last.Sub(series.first) >= handoverAfter
		isBetter := series.fitness < best || (series.fitness == best && from < name)
		if isSteady && isBetter && !series.isTentative {
			name = from
			best = series.fitness
		}
	}
	return name
}

// handOverIfDue is called on the owner before each renewal. It reports whether it released the address.
func (l *lease) handOverIfDue(now time.Time) bool {
	h := &l.handover
	if h.fitness, h.fault = l.site.Fitness(); h.fitness == Fit {
		h.offers = nil
	}
	successor := h.successor(now)
	if successor == "" {
		return false
	}
	h.offers = nil
	h.notBefore = now.Add(handoverBackoff)
	l.relinquishTo(successor, fmt.Sprintf("%s, so %s takes over", h.fault, successor), headStart)
	return true
}

// waitsForFitter is called before a gateway requests an unassigned address. It reports whether the gateway
// must first give the others a head start.
func (l *lease) waitsForFitter(now time.Time) bool {
	if own, _ := l.site.Fitness(); own < Unfit || l.handover.hasWaited {
		return false
	}
	l.handover.hasWaited = true
	l.handover.requestAfter = now.Add(headStart)
	return true
}
