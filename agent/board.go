package agent

import (
	"context"
	"encoding/json"
	"errors"
	"log/slog"
	"time"

	"cistern/agent/config"
	"cistern/agent/listen"
	"cistern/agent/process"
	"cistern/agent/settings"
	"cistern/agent/status"
	"cistern/firmware/board"
	"cistern/firmware/watchdog"
	"cistern/gossip/retry"
)

// offRetry is the interval between attempts to switch the computer off.
const offRetry = 10 * time.Second

// Run runs a gateway and watches its board. It returns nil after a clean stop when ctx ends, or the error of a part
// that failed.
//
// After process.ErrRestart it executes the program again in the same process, so that the service manager keeps watching it.
// Faults of the board are only warnings.
func Run(ctx context.Context, c config.Config, folder *settings.Folder, version string, log *slog.Logger) error {
	a := New(c, version, log)
	if err := a.checkDataFolder(); err != nil {
		return err
	}
	a.folder = folder
	a.board = board.Open(c.Board.Config) // before any other file; see board.Open
	stopHeartbeat := a.heartbeat.Start(a.openWatchdog(), a.log)
	err := listen.Guard(&a.config, func() error { return a.runWithBoard(ctx) })
	stopHeartbeat()
	a.board.Close()
	if trial := folder.State().Trial; err != nil && trial != nil && !errors.Is(err, process.ErrRestart) && ctx.Err() == nil {
		log.Error("the gateway does not run with the site's new settings, and returns to the former ones", "revision", trial.Revision, "error", err)
		if _, refuseErr := folder.Refuse(trial, err.Error()); refuseErr == nil {
			err = process.ErrRestart
		}
	}
	if !errors.Is(err, process.ErrRestart) {
		return err
	}
	if ctx.Err() != nil { // a signal has ended ctx; the restarted program would not get it
		return nil
	}
	return process.Restart()
}

// stopReasons are the events of the board that keep a gateway stopped.
type stopReasons struct {
	noPower   bool
	isHeldOff bool // by the button
}

func (r *stopReasons) any() bool { return r.noPower || r.isHeldOff }

func (r *stopReasons) String() string {
	if r.isHeldOff {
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
		r.isHeldOff = !r.isHeldOff
	}
}

// runWithBoard runs the agent, and stops it when the power fails or the button is held. Then it returns process.ErrRestart as
// soon as the gateway may start again.
func (a *Agent) runWithBoard(ctx context.Context) error {
	running, stop := context.WithCancelCause(ctx)
	defer stop(nil)
	ended := make(chan error, 1)
	go func() { ended <- a.Run(running) }()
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
		case reasons.isHeldOff:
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

// inspectBoard updates the board's report at each interval until ctx ends.
func (a *Agent) inspectBoard(ctx context.Context) error {
	dataDisk, powerFail := a.dataDisk.Device, lastPowerFail(a.config.Gateway.Data)
	journal, wasUnderVoltage := int64(0), false
	for {
		r, written := board.ReadReport("/"), a.store.Stats().BytesWritten
		for i := range r.Disks {
			own := int64(0)
			if r.Disks[i].Device == dataDisk {
				own = written - journal
			}
			a.countWear(&r.Disks[i], r, own)
		}
		journal = written
		if r.Supply != nil {
			wasUnderVoltage = wasUnderVoltage || r.Supply.UnderVoltage
			r.Supply.UnderVoltageOnce = wasUnderVoltage
		}
		a.lastBoard.Store(&status.Board{Report: *r, DataOn: dataDisk, PowerFail: powerFail})
		if retry.Sleep(ctx, a.config.Board.InspectInterval) != nil {
			return nil
		}
	}
}

// countWear adds the bytes that were written to a disk since the last report; journal is the journal's share. The sum
// is stored in the padding of the next commit, so it causes no additional write.
func (a *Agent) countWear(d *board.Disk, r *board.Report, journal int64) {
	if d.ID() == "" {
		return
	}
	key, state := "wear/"+d.ID(), a.store.State()
	var w board.Wear
	_ = json.Unmarshal(state.Get(key), &w) // a new disk has no sum, and begins with 0
	before := w.Bytes
	w.Count(d, r, journal)
	if text, err := json.Marshal(&w); err == nil && w.Bytes != before {
		state.Put(key, text)
	}
}

// describeBoard returns the board's status, or nil before the first report.
func (a *Agent) describeBoard() *status.Board {
	last := a.lastBoard.Load()
	if last == nil {
		return nil
	}
	b := *last
	b.Problems = a.board.Problems()
	if a.config.Board.LED != (board.LED{}) {
		b.Pattern = a.board.Shown().String()
	}
	return &b
}

// warningPatterns are the LED's patterns for warnings. Warnings with severity Failing have board.Failing instead. The
// LED does not show other warnings.
var warningPatterns = map[status.Code]board.Pattern{
	status.UplinkDown:      board.NoUplink,
	status.GatewayDead:     board.Site,
	status.RecordsParked:   board.Site,
	status.UnderReplicated: board.Site,
	status.GatewayFenced:   board.Site,
	status.SiteConflict:    board.Site,
	status.DiskNearlyFull:  board.Card,
	status.CardFailing:     board.Card,
}

// patternOf returns the LED's pattern for the worst active warning.
func patternOf(active []status.ActiveWarning) board.Pattern {
	worst := board.OK
	for _, w := range active {
		p := warningPatterns[w.Code]
		if w.Severity == status.Failing {
			p = board.Failing
		}
		worst = max(worst, p)
	}
	return worst
}

// openWatchdog starts the configured hardware watchdog. It returns nil if none is configured, or if it
// can't be opened.
func (a *Agent) openWatchdog() *watchdog.Watchdog {
	c := &a.config.Board
	if c.Watchdog == "" {
		return nil
	}
	w, err := watchdog.Open(c.Watchdog, c.WatchdogTimeout)
	if err != nil {
		a.board.SetProblem("watchdog: "+err.Error(), true)
		return nil
	}
	a.log.Info("hardware watchdog: running", "device", c.Watchdog, "timeout", w.Timeout().String(), "was_reset", w.WasReset())
	return w
}
