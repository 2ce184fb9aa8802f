package process

import (
	"context"
	"log/slog"
	"os"
	"strconv"
	"sync"
	"time"

	"cistern/gossip/base/retry"
)

// Limits on the time without progress. Once one is exceeded, the agent stops feeding the service manager's
// watchdog, and is killed.
//
// A healthy SD card may need 10 to 20 s for a flush. A restart would not help with that, and would disconnect
// devices, so StuckAfter is four times as long. A failed journal does not count as stuck, because it recovers
// automatically.
//
// Feeding the watchdog does not write to disk, but it may still have to wait for a slow disk to page in the
// binary. The service manager's timeout should therefore be at least a minute.
const (
	StuckAfter = 80 * time.Second
	MaxOpen    = 10 * time.Minute // for startup, which reads the whole journal after a power cut
	MaxStop    = 90 * time.Second // for shutdown; see also stopLimits

	journalInterval = 5 * time.Second
	feedsPerPeriod  = 3 // feeds per watchdog timeout, so that two may be late
)

// The components that must report progress. The watch component acquires the locks of the journal, the site,
// the drain and the listeners in turn, so it gets stuck if any of them does.
const (
	PartJournal = "the journal's committer"
	PartWatch   = "the status of all parts"
)

// Heartbeat feeds the service manager's watchdog for as long as no component of the agent is stuck.
type Heartbeat struct {
	mu  sync.Mutex
	due map[string]time.Time // each component's deadline for its next progress
}

// Expect replaces the set of components whose progress is checked. Each must report its first progress within
// limit.
func (h *Heartbeat) Expect(limit time.Duration, parts ...string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.due = map[string]time.Time{}
	for _, part := range parts {
		h.due[part] = time.Now().Add(limit)
	}
}

// Progress records that a component has made progress.
func (h *Heartbeat) Progress(part string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if _, checked := h.due[part]; checked {
		h.due[part] = time.Now().Add(StuckAfter)
	}
}

// stuck returns the name of a component that has missed its deadline, or "".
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

// feed calls notify periodically until ctx is canceled, except while a component is stuck.
func (h *Heartbeat) feed(ctx context.Context, log *slog.Logger, interval time.Duration, notify func() error) {
	before := ""
	fed := true
	for ; ctx.Err() == nil; _ = retry.Sleep(ctx, interval) {
		stuck := h.stuck()
		switch {
		case stuck != "" && before == "":
			log.Error("a component is stuck: the watchdog is not fed until it recovers", "component", stuck)
		case stuck == "" && before != "":
			log.Warn("no longer stuck", "component", before)
		}
		before = stuck
		if stuck != "" {
			continue
		}
		err := notify()
		if err != nil && fed { // log only once, to limit flash wear
			log.Error("the watchdog can't be fed", "error", err)
		}
		fed = err == nil
	}
}

// CheckJournal calls check periodically until ctx is canceled. check must return once every committer of the
// journal has responded.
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

// Start feeds the service manager's watchdog, as described in sd_notify(3), until the returned function is
// called. It does nothing if there is no watchdog.
func (h *Heartbeat) Start(log *slog.Logger) (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var sending sync.WaitGroup
	if period := watchdogPeriod(); period > 0 {
		sending.Go(func() { h.feed(ctx, log, period/feedsPerPeriod, func() error { return Notify("WATCHDOG=1") }) })
	}
	return func() {
		cancel()
		sending.Wait()
	}
}

// watchdogPeriod returns the timeout of the service manager's watchdog, or 0 if it has none. See
// sd_watchdog_enabled(3).
func watchdogPeriod() time.Duration {
	pid := os.Getenv("WATCHDOG_PID")
	if os.Getenv("NOTIFY_SOCKET") == "" || (pid != "" && pid != strconv.Itoa(os.Getpid())) {
		return 0 // the variables are for another process
	}
	n, err := strconv.ParseUint(os.Getenv("WATCHDOG_USEC"), 10, 48)
	if err != nil {
		return 0
	}
	return time.Duration(n) * time.Microsecond
}
