package board

import (
	"time"

	"periph.io/x/conn/v3/gpio"
)

const (
	// readInterval is how often a line is read even if no edge is reported.
	readInterval = 200 * time.Millisecond
	// unstableMax is how long a line may keep changing before that is a problem.
	unstableMax = 4 * time.Second
	// edgePause bounds the CPU time for a line that changes all the time.
	edgePause = time.Millisecond
	// releaseTime is how long a button must be up to count as released.
	releaseTime = 50 * time.Millisecond
)

// input is a GPIO line that the board reads.
type input struct {
	*Board
	prefix string // of its problems
	line   Line
	pin    gpio.PinIO
}

func (in *input) isActive() bool { return bool(in.pin.Read()) != in.line.ActiveLow }

// await returns when the line has had the wanted level for the time hold, without an
// edge. since is when that time began. At Close, await returns early.
func (in *input) await(wantActive bool, hold time.Duration) (since time.Time) {
	const unstable = "it changes all the time: is it connected? Does it need a pull resistor?"
	since = time.Now()
	lastStable := since // the last end of a wait without an edge
	for in.ctx.Err() == nil {
		wait, isReached := readInterval, in.isActive() == wantActive
		if isReached {
			left := hold - time.Since(since)
			if left <= 0 {
				break
			}
			wait = min(wait, left)
		}
		hadEdge := in.awaitEdge(wait)
		if hadEdge || !isReached {
			since = time.Now()
		}
		if !hadEdge {
			lastStable = time.Now()
		}
		in.setProblem(in.prefix+unstable, time.Since(lastStable) > unstableMax)
	}
	return since
}

// awaitEdge waits for an edge, at most for the time wait. A driver with an error returns
// at once; awaitEdge then sleeps, so that its caller does not loop without a pause.
func (in *input) awaitEdge(wait time.Duration) (hadEdge bool) {
	began := time.Now()
	if in.pin.WaitForEdge(wait) {
		time.Sleep(edgePause)
		return true
	}
	time.Sleep(wait - time.Since(began))
	return false
}

// watchPower sends an event for each change of the power-fail line, and at the start if
// there is no power.
func (in *input) watchPower(settle time.Duration) {
	for hasFailed := true; ; hasFailed = !hasFailed {
		at := in.await(hasFailed, settle)
		kind := PowerBack
		if hasFailed {
			kind = PowerFailed
		}
		if !in.send(Event{kind, at}) {
			return
		}
	}
}

// watchButton sends an event when the button was held. A button that is pressed at the
// start must first be released. It may be stuck, or ActiveLow may be wrong, and each
// start would end with a shutdown.
func (in *input) watchButton(hold time.Duration) {
	const stuck = "it is pressed since the start, and is ignored until it is released: is `active` right?"
	in.setProblem(in.prefix+stuck, in.isActive())
	for {
		in.await(false, releaseTime)
		in.setProblem(in.prefix+stuck, false)
		if at := in.await(true, hold); !in.send(Event{ButtonHeld, at}) {
			return
		}
	}
}

// send sends an event. It returns false after Close.
func (b *Board) send(e Event) bool {
	if b.ctx.Err() != nil {
		return false
	}
	select {
	case b.Events <- e:
		return true
	case <-b.ctx.Done():
		return false
	}
}
