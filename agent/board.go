package agent

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"time"

	"cistern/agent/host/process"
	"cistern/firmware/board"
	"cistern/gossip/base/atomicfile"
)

// offRetry is the interval between attempts to power off the host.
const offRetry = 10 * time.Second

// stopReasons tracks the board conditions that keep a gateway stopped.
type stopReasons struct {
	noPower bool
	heldOff bool // by the button
}

func (r *stopReasons) any() bool { return r.noPower || r.heldOff }

func (r *stopReasons) String() string {
	if r.heldOff {
		return "the button was held; hold it again to start"
	}
	return "power failure"
}

// update applies a board event to r.
func (r *stopReasons) update(e board.Event, log *slog.Logger) {
	log.Info("board", "event", string(e.Kind), "ago", time.Since(e.At).Round(time.Millisecond).String())
	switch e.Kind {
	case board.PowerFailed:
		r.noPower = true
	case board.PowerBack:
		r.noPower = false
	case board.ButtonHeld:
		r.heldOff = !r.heldOff
	}
}

// runWithBoard runs the agent and stops it when the power fails or the button is held. In that case it
// returns process.ErrRestart as soon as the gateway may start again.
func (a *Agent) runWithBoard(ctx context.Context) error {
	running, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	ended := make(chan error, 1)
	go func() { ended <- a.run(running) }()
	var reasons stopReasons
	for {
		select {
		case e := <-a.board.Events:
			reasons.update(e, a.log)
			if reasons.any() {
				stop(boardStop{e})
			}
		case err := <-ended:
			if _, byBoard := errors.AsType[boardStop](context.Cause(running)); !byBoard {
				return err
			}
			if err != nil {
				a.log.Warn("not all parts stopped in time", "error", err)
			}
			return a.awaitRestart(ctx, &reasons)
		}
	}
}

// awaitRestart waits until power is back and the gateway is not switched off by the button, then returns
// process.ErrRestart. While waiting, it powers off the host if allowed to: immediately for the button, and
// after off_after for a power failure. The delay is needed because a UPS that still has charge when power
// returns would not turn the host back on.
func (a *Agent) awaitRestart(ctx context.Context, reasons *stopReasons) error {
	a.heartbeat.Expect(0) // no part is running
	// If there was no power at startup, READY=1 has not been sent yet, and the service manager kills a
	// service that does not become ready in time.
	a.notifyManager("READY=1\nSTATUS=stopped: " + reasons.String())
	offTimer := func() <-chan time.Time {
		switch {
		case a.poweroff == nil:
			return nil
		case reasons.heldOff:
			return time.After(0)
		}
		return time.After(a.config.Board.PowerFail.OffAfter)
	}
	for off := offTimer(); reasons.any(); {
		select {
		case <-ctx.Done():
			return nil
		case e := <-a.board.Events:
			reasons.update(e, a.log)
			off = offTimer()
		case <-off:
			if err := a.poweroff(ctx); err != nil {
				a.log.Warn("the gateway can't be switched off; it is safe to cut its power", "error", err)
			}
			off = time.After(offRetry)
		}
	}
	a.log.Info("starting again")
	a.notifyManager("STATUS=")
	return process.ErrRestart
}

// poweroffEnv names the environment variable that holds the path of a trigger file. systemd powers off the
// host once that file exists; see cross/packaging/deb/gpio.conf.
const poweroffEnv = "CISTERN_POWEROFF"

// findPoweroff returns the value for Agent.poweroff.
func findPoweroff() func(context.Context) error {
	file := os.Getenv(poweroffEnv)
	if file == "" {
		return nil
	}
	return func(context.Context) error { return atomicfile.WriteBytes(file, nil) }
}
