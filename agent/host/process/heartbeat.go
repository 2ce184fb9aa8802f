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

// Time limits without progress. After them the agent stops feeding the service manager's watchdog, and is killed.
//
// A healthy card may need 10 to 20 s for a flush. A restart would not help then, and disconnects devices. So
// StuckAfter is four times as long. A latched journal does not count as stuck, since it recovers by itself.
//
// Feeding a watchdog does not write to flash. It may still have to wait until a slow card has loaded pages of the
// program. So a service manager should wait for at least a minute.
const (
	StuckAfter = 80 * time.Second
	MaxOpen    = 10 * time.Minute // for a start; after a power cut it reads the whole journal
	MaxStop    = 90 * time.Second // for a stop; see also stopLimits

	journalInterval = 5 * time.Second
	feedsPerPeriod  = 3 // within the time that a watchdog waits, so two may be late
)

// The parts that have to report progress. The watch part takes the locks of the journal, the site, the drain and the
// listeners in turn. So it is stuck if one of these is.
const (
	PartJournal = "the journal's committer"
	PartWatch   = "the status of all parts"
)

// Heartbeat feeds the service manager's watchdog until a part of the agent is stuck.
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
	if _, checked := h.due[part]; checked {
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

// feed calls notify at an interval until ctx ends, but not while a part is stuck.
func (h *Heartbeat) feed(ctx context.Context, log *slog.Logger, interval time.Duration, notify func() error) {
	before, fed := "", true
	for ; ctx.Err() == nil; _ = retry.Sleep(ctx, interval) {
		stuck := h.stuck()
		switch {
		case stuck != "" && before == "":
			log.Error("a part is stuck: the watchdog is not fed until it goes on", "component", stuck)
		case stuck == "" && before != "":
			log.Warn("no longer stuck", "component", before)
		}
		before = stuck
		if stuck != "" {
			continue
		}
		err := notify()
		if err != nil && fed { // log it once, since logs wear flash
			log.Error("the watchdog can't be fed", "error", err)
		}
		fed = err == nil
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

// Start feeds the service manager's watchdog, as in sd_notify(3), until end is called. It does nothing if there is none.
func (h *Heartbeat) Start(log *slog.Logger) (end func()) {
	ctx, cancel := context.WithCancel(context.Background())
	var sending sync.WaitGroup
	if period := managerPeriod(); period > 0 {
		sending.Go(func() { h.feed(ctx, log, period/feedsPerPeriod, func() error { return Notify("WATCHDOG=1") }) })
	}
	return func() {
		cancel()
		sending.Wait()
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
