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

// offRetry is the interval between attempts to switch the computer off.
const offRetry = 10 * time.Second

// stopReasons are the events of the board that keep a gateway stopped.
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

// update changes the reasons after an event of the board.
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

// runWithBoard runs the agent, and stops it when the power fails or the button is held. Then it returns process.ErrRestart as
// soon as the gateway may start again.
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
				stop(stopOrder{e})
			}
		case err := <-ended:
			if _, isForBoard := errors.AsType[stopOrder](context.Cause(running)); !isForBoard {
				return err
			}
			if err != nil {
				a.log.Warn("not all parts stopped in time", "error", err)
			}
			return a.awaitRestart(ctx, &reasons)
		}
	}
}

// awaitRestart waits until the power is back, and the button has not switched the gateway off. Then it returns
// process.ErrRestart. Meanwhile it switches the computer off if it may: at once for the button, and
// after off_after for a power failure. A UPS that still has energy when the power is back would not switch the
// computer on again.
func (a *Agent) awaitRestart(ctx context.Context, reasons *stopReasons) error {
	a.heartbeat.Expect(0) // no part runs
	// Without power at the start, the service manager has not got READY=1 yet. It kills a service that is not ready in
	// time.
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

// poweroffEnv is the environment variable with the path of a file. When it exists, systemd switches the computer off: see
// cross/packaging/deb/gpio.conf.
const poweroffEnv = "CISTERN_POWEROFF"

// findPoweroff sets a.poweroff if the gateway may switch the computer off.
func (a *Agent) findPoweroff() error {
	if file := os.Getenv(poweroffEnv); file != "" {
		a.poweroff = func(context.Context) error { return atomicfile.WriteBytes(file, nil) }
	}
	return nil
}
