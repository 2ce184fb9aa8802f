package process

import (
	"context"
	"errors"
	"log/slog"
	"os"
	"strconv"
	"sync"
	"time"

	"cistern/firmware/watchdog"
	"cistern/gossip/retry"
)

// Time limits without progress. After them the agent feeds its watchdogs no more, and is killed.
//
// A healthy card may need 10 to 20 s for a flush. A restart would not help then, and disconnects devices. So
// StuckAfter is four times as long. A latched journal does not count as stuck, since it recovers by itself.
//
// Feeding a watchdog does not write to flash. It may still have to wait until a slow card has loaded pages of the
// program. So a service manager should wait for at least a minute.
const (
	StuckAfter = 80 * time.Second
	OpenMax    = 10 * time.Minute // for a start; after a power cut it reads the whole journal
	StopMax    = 90 * time.Second // for a stop; see also stopLimits

	journalInterval = 5 * time.Second
	feedsPerPeriod  = 3 // within the time that a watchdog waits, so two may be late
)

// The parts that have to report progress. The watch part takes the locks of the journal, the site, the drain and the
// listeners in turn. So it is stuck if one of these is.
const (
	PartJournal = "the journal's committer"
	PartWatch   = "the status of all parts"
)

// Heartbeat feeds watchdogs until a part of the agent is stuck.
type Heartbeat struct {
	mu  sync.Mutex
	due map[string]time.Time // deadline of each part for its next progress
}

// Expect replaces the parts whose progress is checked. Each has to report its first progress within limit.
func (h *Heartbeat) Expect(limit time.Duration, parts ...string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.due = map[string]time.Time{}
	for _, part := range parts {
		h.due[part] = time.Now().Add(limit)
	}
}

// Progress reports progress of a part.
func (h *Heartbeat) Progress(part string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if _, isChecked := h.due[part]; isChecked {
		h.due[part] = time.Now().Add(StuckAfter)
	}
}

// stuck returns the name of a part that has missed its deadline, or "".
func (h *Heartbeat) stuck() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	for part, due := range h.due {
		if time.Now().After(due) {
			return part
		}
	}
	return ""
}

// feed feeds the watchdogs at an interval until ctx ends, but not while a part is stuck.
func (h *Heartbeat) feed(ctx context.Context, log *slog.Logger, interval time.Duration, watchdogs []func() error) {
	before, isFed := "", true
	for ; ctx.Err() == nil; _ = retry.Sleep(ctx, interval) {
		stuck := h.stuck()
		switch {
		case stuck != "" && before == "":
			log.Error("a part is stuck: watchdogs are not fed until it goes on", "part", stuck)
		case stuck == "" && before != "":
			log.Warn("no longer stuck", "part", before)
		}
		before = stuck
		if stuck != "" {
			continue
		}
		var err error
		for _, feed := range watchdogs {
			err = errors.Join(err, feed())
		}
		if err != nil && isFed { // log it once, since logs wear flash
			log.Error("a watchdog can't be fed", "error", err)
		}
		isFed = err == nil
	}
}

// CheckJournal calls check, which returns when each committer of the journal has answered, at an interval until ctx
// ends.
func (h *Heartbeat) CheckJournal(ctx context.Context, check func(context.Context) error) error {
	for {
		if err := check(ctx); err != nil {
			return err
		}
		h.Progress(PartJournal)
		if retry.Sleep(ctx, retry.UntilNext(journalInterval)) != nil {
			return nil
		}
	}
}

// Start feeds the service manager's watchdog, as in sd_notify(3), and the hardware watchdog chip, until end is called. chip
// may be nil.
func (h *Heartbeat) Start(chip *watchdog.Watchdog, log *slog.Logger) (end func()) {
	period := managerPeriod()
	var watchdogs []func() error
	if period > 0 {
		watchdogs = append(watchdogs, func() error { return Notify("WATCHDOG=1") })
	}
	if chip != nil {
		watchdogs = append(watchdogs, chip.Feed)
		if period == 0 || chip.Timeout() < period {
			period = chip.Timeout()
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	var sending sync.WaitGroup
	if len(watchdogs) > 0 {
		sending.Go(func() { h.feed(ctx, log, period/feedsPerPeriod, watchdogs) })
	}
	return func() {
		cancel()
		sending.Wait()
		if chip == nil {
			return
		}
		if err := chip.Close(); err != nil { // else it would reset the computer later
			log.Warn("the hardware watchdog can't be stopped", "error", err)
		}
	}
}

// managerPeriod returns the timeout of the service manager's watchdog, or 0 if it has none. See sd_watchdog_enabled(3).
func managerPeriod() time.Duration {
	pid := os.Getenv("WATCHDOG_PID")
	if os.Getenv("NOTIFY_SOCKET") == "" || pid != "" && pid != strconv.Itoa(os.Getpid()) {
		return 0 // the variables are for another process
	}
	n, err := strconv.ParseUint(os.Getenv("WATCHDOG_USEC"), 10, 48)
	if err != nil {
		return 0
	}
	return time.Duration(n) * time.Microsecond
}
