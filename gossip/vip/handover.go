package vip

import (
	"fmt"
	"time"
)

// Fitness says how well a gateway can acknowledge the messages of its devices. Lower is better. Only faults of the gateway
// itself or of its links count: a move does not help against one that stops all gateways, such as a partition without a leader.
type Fitness uint8

// The values are sent to other gateways.
const (
	Fit      Fitness = iota
	Impaired         // some of its devices may get no acknowledgment
	Isolated         // it is cut off from the quorum or from most gateways; for a moment, an election looks the same
	Unfit            // it is fenced, or its disk does not work
)

const (
	// handoverAfter is how long another gateway must be fitter than the holder, without a break. Gateways notice an election
	// or the failure of a third gateway at different times, and that must not move the address.
	handoverAfter = 3 * time.Second
	offerLifetime = 3 * renewInterval // so an offer survives the loss of two packets
	headStart     = time.Second       // of the successor over all others, and of all others over an Unfit gateway
	// handoverPause is the time between two handovers if no other gateway has taken the address after the first. Each attempt
	// leaves devices without it for headStart.
	handoverPause = time.Minute
)

// handover is the state with which the address moves to a fitter gateway.
type handover struct {
	// At the holder.
	fitness  Fitness // at the last renewal
	fault    string  // the reason for fitness
	offers   map[string]offerSeries
	notUntil time.Time // see handoverPause

	// At the others.
	askAfter  time.Time // end of another gateway's head start
	hasWaited bool      // this gateway is Unfit, and has given the others their head start
}

// offerSeries is an unbroken series of offers from one gateway.
type offerSeries struct {
	fitness     Fitness
	first, last time.Time
	isTentative bool // the last offer was
}

// offerIfFitter answers a renewal with an offer if this gateway would serve devices better than the holder, and could take the address now.
func (l *lease) offerIfFitter(renewal message, now time.Time) {
	if renewal.Fitness == Fit {
		return
	}
	isResting := now.Before(l.sendAt) // after a failed attempt
	if isResting || l.checkAble() != nil {
		return
	}
	if own, _ := l.site.Fitness(); own < renewal.Fitness {
		// Raft's heartbeats are rare, so a leader may notice the loss of its quorum more than handoverAfter before its followers.
		isTentative := renewal.Fitness == Isolated && renewal.From == l.site.RaftLeader()
		l.send(renewal.From, message{Kind: offer, From: l.name, Process: renewal.Process, Fitness: own, IsTentative: isTentative})
	}
}

func (h *handover) noteOffer(m message, now time.Time) {
	series := h.offers[m.From]
	if now.Sub(series.last) > offerLifetime {
		series.first = now
	}
	series.fitness, series.isTentative, series.last = m.Fitness, m.IsTentative, now
	if h.offers == nil {
		h.offers = map[string]offerSeries{}
	}
	h.offers[m.From] = series
}

// successor returns the fittest of the gateways that have been fitter than the holder for handoverAfter, or "".
func (h *handover) successor(now time.Time) (name string) {
	if now.Before(h.notUntil) {
		return ""
	}
	best := h.fitness
	for from, series := range h.offers {
		isSteady := now.Sub(series.last) <= offerLifetime && series.last.Sub(series.first) >= handoverAfter
		isBetter := series.fitness < best || series.fitness == best && from < name
		if isSteady && isBetter && !series.isTentative {
			name, best = from, series.fitness
		}
	}
	return name
}

// handOverIfDue is called at the holder before each renewal. It reports whether it has given the address up.
func (l *lease) handOverIfDue(now time.Time) bool {
	h := &l.handover
	if h.fitness, h.fault = l.site.Fitness(); h.fitness == Fit {
		h.offers = nil
	}
	successor := h.successor(now)
	if successor == "" {
		return false
	}
	h.offers, h.notUntil = nil, now.Add(handoverPause)
	l.giveUpTo(successor, fmt.Sprintf("%s, so %s takes over", h.fault, successor), headStart)
	return true
}

// waitsForFitter is called before a gateway asks for the vacant address. It reports whether others get a head start first.
func (l *lease) waitsForFitter(now time.Time) bool {
	if own, _ := l.site.Fitness(); own < Unfit || l.handover.hasWaited {
		return false
	}
	l.handover.hasWaited, l.handover.askAfter = true, now.Add(headStart)
	return true
}
