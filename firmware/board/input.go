package board

import (
	"time"

	"periph.io/x/conn/v3/gpio"
)

const (
	// readInterval is how often a line is polled when no edge is reported.
	readInterval = 200 * time.Millisecond
	// maxUnstable is how long a line may keep toggling before it is reported as a problem.
	maxUnstable = 4 * time.Second
	// edgeDelay is slept after each edge, to limit the CPU used by a line that toggles constantly.
	edgeDelay = time.Millisecond
	// releaseTime is how long a button must be up to count as released.
	releaseTime = 50 * time.Millisecond
)

// input is a GPIO line that the board reads.
type input struct {
	*Board
	prefix string // prefix of its problem messages
	line   Line
	pin    gpio.PinIO
}

func (in *input) isActive() bool { return bool(in.pin.Read()) != in.line.ActiveLow }

// await blocks until the line has been at the wanted level for the duration hold without an edge, and returns
// the time at which that period began. It returns early if the board is closed.
func (in *input) await(wantActive bool, hold time.Duration) (since time.Time) {
	const unstable = "the level keeps changing: is it connected? Does it need a pull resistor?"
	since = time.Now()
	lastStable := since // when a wait last ended without an edge
	for in.ctx.Err() == nil {
		wait := readInterval
		atLevel := in.isActive() == wantActive
		if atLevel {
			remaining := hold - time.Since(since)
			if remaining <= 0 {
				break
			}
			wait = min(wait, remaining)
		}
		hadEdge := in.awaitEdge(wait)
		if hadEdge || !atLevel {
			since = time.Now()
		}
		if !hadEdge {
			lastStable = time.Now()
		}
		in.setProblem(in.prefix+unstable, time.Since(lastStable) > maxUnstable)
	}
	return since
}

// awaitEdge waits up to wait for an edge. A failing driver returns immediately, in which case awaitEdge
// sleeps for the remaining time so that its caller does not spin.
func (in *input) awaitEdge(wait time.Duration) (hadEdge bool) {
	start := time.Now()
	if in.pin.WaitForEdge(wait) {
		time.Sleep(edgeDelay)
		return true
	}
	time.Sleep(wait - time.Since(start))
	return false
}

// watchPower sends an event whenever the power-fail line changes, and at startup if the power is already out.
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

// watchButton sends an event each time the button is held down. A button that is already pressed at startup
// must be released first: it may be stuck, or ActiveLow may be wrong, and the gateway would then shut down
// after every start.
func (in *input) watchButton(hold time.Duration) {
	const stuck = "it has been pressed since startup and is ignored until it is released: is `active` set correctly?"
	in.setProblem(in.prefix+stuck, in.isActive())
	for {
		in.await(false, releaseTime)
		in.setProblem(in.prefix+stuck, false)
		if at := in.await(true, hold); !in.send(Event{ButtonHeld, at}) {
			return
		}
	}
}

// send delivers an event. It returns false if the board has been closed.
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
