package clock

import (
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"time"

	"cistern/gossip/base/retry"
)

const (
	maxBoots    = 32            // number of stored boots
	bootNameLen = 32            // hexadecimal digits
	bootsKey    = "clock/boots" // in the store's State
)

const (
	clockInterval  = time.Second
	reportInterval = 10 * time.Second // between attempts to report a boot to the site
)

// BootTimes stores when this host was booted. A record received before the clock was set carries only the
// time since boot. When it is drained, perhaps many boots later and by another gateway, its real time is
// computed from the boot time.
//
// Only boots with such records are stored.
type BootTimes struct {
	clock *Clock
	state State
	site  Site // nil on a standalone gateway
	log   *slog.Logger

	mu    sync.Mutex
	boots []boot // oldest first

	// These are only used by Run.
	lastError  string
	nextReport time.Time
}

// State persists the boots. It is implemented by the store's State.
type State interface {
	Get(key string) []byte
	PutSync(key string, value []byte) error
}

// Site stores the boots of all gateways of a site.
type Site interface {
	// BootAt returns the time of a boot, in Unix milliseconds.
	BootAt(name string) (int64, bool)
	// PutBoot stores the time of a boot.
	PutBoot(ctx context.Context, name string, at int64) error
}

// boot is one boot of this host.
type boot struct {
	name     string
	at       int64 // Unix ms; 0 until the clock is set
	reported bool  // to the site
}

// NewBootTimes loads the stored boots. site is nil on a standalone gateway.
func NewBootTimes(c *Clock, state State, site Site, log *slog.Logger) *BootTimes {
	return &BootTimes{clock: c, state: state, site: site, log: log, boots: decodeBoots(state.Get(bootsKey))}
}

// Run checks the clock periodically until ctx is canceled.
func (t *BootTimes) Run(ctx context.Context) error {
	for {
		t.clock.Check()
		if err := t.update(ctx); err != nil && ctx.Err() == nil && err.Error() != t.lastError {
			t.lastError = err.Error()
			t.log.Warn("the time of this boot can't be saved yet; trying again", "error", err)
		}
		if retry.Sleep(ctx, retry.UntilNext(clockInterval)) != nil {
			return nil
		}
	}
}

// update saves the current boot once a record has been marked, and saves its time once the clock is set.
func (t *BootTimes) update(ctx context.Context) error {
	this, known := t.find(t.clock.source.Boot)
	if !known && t.clock.marked.Load() {
		// If this process stops before the clock is set, the next process in the same boot saves the time.
		if err := t.put(boot{name: t.clock.source.Boot}); err != nil {
			return err
		}
		known = true
	}
	if known && this.at == 0 && t.clock.IsTrusted() {
		at := t.clock.bootAt()
		if err := t.put(boot{name: t.clock.source.Boot, at: at}); err != nil {
			return err
		}
		t.log.Info("the clock is set: earlier records are drained with corrected times", "boot", t.clock.source.Boot,
			"started", time.UnixMilli(at).UTC().Format(time.RFC3339))
	}
	return t.report(ctx)
}

// report reports each boot to the site once. The site deletes old ones later.
func (t *BootTimes) report(ctx context.Context) error {
	if t.site == nil || time.Now().Before(t.nextReport) {
		return nil
	}
	t.mu.Lock()
	all := slices.Clone(t.boots)
	t.mu.Unlock()
	for _, b := range all {
		if b.at == 0 || b.reported {
			continue
		}
		if at, ok := t.site.BootAt(b.name); !ok || at != b.at {
			if err := t.site.PutBoot(ctx, b.name, b.at); err != nil {
				t.nextReport = time.Now().Add(reportInterval)
				return err
			}
		}
		b.reported = true
		if err := t.put(b); err != nil {
			return err
		}
	}
	return nil
}

// BootAt returns the time of a boot of this host, or of another gateway in the site, in Unix milliseconds. It
// is called for each batch that was received before the clock was set.
func (t *BootTimes) BootAt(name string) (int64, bool) {
	if b, ok := t.find(name); ok && b.at != 0 {
		return b.at, true
	}
	if name == t.clock.source.Boot && t.clock.IsTrusted() {
		return t.clock.bootAt(), true
	}
	if t.site != nil {
		return t.site.BootAt(name)
	}
	return 0, false
}

func (t *BootTimes) find(name string) (boot, bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, b := range t.boots {
		if b.name == name {
			return b, true
		}
	}
	return boot{}, false
}

// put adds or replaces a boot, and makes it durable.
func (t *BootTimes) put(b boot) error {
	t.mu.Lock()
	boots := slices.Clone(t.boots)
	t.mu.Unlock()
	if i := slices.IndexFunc(boots, func(o boot) bool { return o.name == b.name }); i >= 0 {
		boots[i] = b
	} else {
		boots = append(boots, b)
	}
	if len(boots) > maxBoots {
		boots = boots[len(boots)-maxBoots:]
	}
	if err := t.state.PutSync(bootsKey, encodeBoots(boots)); err != nil {
		return fmt.Errorf("saving the time of the boot: %w", err)
	}
	t.mu.Lock()
	t.boots = boots
	t.mu.Unlock()
	return nil
}

// encodeBoots returns a line for each boot: its name, its time, and whether it was reported.
func encodeBoots(boots []boot) []byte {
	var out []byte
	for _, b := range boots {
		out = fmt.Appendf(out, "%s %d %t\n", b.name, b.at, b.reported)
	}
	return out
}

// decodeBoots parses the output of encodeBoots. It skips invalid lines.
func decodeBoots(stored []byte) (boots []boot) {
	for line := range strings.Lines(string(stored)) {
		var b boot
		if _, err := fmt.Sscan(line, &b.name, &b.at, &b.reported); err == nil && isBootName(b.name) && len(boots) < maxBoots {
			boots = append(boots, b)
		}
	}
	return boots
}

func isBootName(name string) bool {
	return len(name) == bootNameLen && strings.Trim(name, "0123456789abcdef") == ""
}
