package clock

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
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
	reportInterval = 2 * time.Second // between attempts to report a boot to the site
	askInterval    = time.Minute     // between requests for the other gateways' boots

	// tolerance is the difference below which a new measurement does not change the time of the current boot.
	tolerance = time.Second
	// confirmAfter is how long measurements must keep showing an earlier time before it is used. A single one may be
	// early because its response was slow.
	confirmAfter = 5 * time.Minute
)

// learningTime is how long it may take to learn the time of a boot once the uplink has come up or a gateway has
// started.
const learningTime = 15 * time.Second

// BootTimes stores when this host was booted. A record received before the clock was set carries only the
// time since boot. When it is drained, perhaps many boots later and by another gateway, its real time is
// computed from the boot time.
//
// The time comes from the clock once that is set, or else from the upstream, or else from another gateway. While
// there is none, the site stores how far apart the boots of its gateways are. Whichever gateway learns the time
// first thereby dates the others' boots, even if they have died since.
type BootTimes struct {
	clock    *Clock
	upstream func() (time.Time, bool)
	state    State
	site     Site // nil on a standalone gateway
	log      *slog.Logger

	current atomic.Int64 // time of the current boot in Unix ms, whether or not it is stored; 0 until measured

	mu    sync.Mutex
	boots []boot // oldest first

	// These are only used by Run.
	lastError  string
	nextReport time.Time
	nextAsk    time.Time
	earlySince time.Time // since when all measurements were earlier than current; zero if the last one was not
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
	// PutBoot stores the time of a boot, in milliseconds after the boot base, or after the Unix epoch if base is "".
	PutBoot(ctx context.Context, name, base string, at int64) error
	// PeerBoots returns the current boots of the other gateways that respond. uptime is that of this host.
	PeerBoots(ctx context.Context, uptime func() time.Duration) []PeerBoot
	// LastArrival returns when a gateway last registered with the site.
	LastArrival() time.Time
}

// PeerBoot is the current boot of another gateway.
type PeerBoot struct {
	Name    string
	At      int64 // the result of that gateway's [BootTimes.Measure]
	Earlier int64 // how many milliseconds before this host it booted
}

// boot is one boot of this host.
type boot struct {
	name     string
	at       int64 // Unix ms; 0 until it is known
	reported bool  // to the site
}

// newBootTimes loads the stored boots. upstream returns the upstream's time, if it is known. site is nil on a
// standalone gateway.
func newBootTimes(c *Clock, upstream func() (time.Time, bool), state State, site Site, log *slog.Logger) *BootTimes {
	return &BootTimes{clock: c, upstream: upstream, state: state, site: site, log: log, boots: decodeBoots(state.Get(bootsKey))}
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

// update measures the time of the current boot, saves it, and reports it to the site.
func (t *BootTimes) update(ctx context.Context) (err error) {
	at := t.Measure()
	if at == 0 && t.site != nil {
		at, err = t.askPeers(ctx)
	}
	if at != 0 {
		t.observe(at)
	}
	if err := t.save(); err != nil {
		return err
	}
	return cmp.Or(t.report(ctx), err)
}

// Measure returns the time of the current boot in Unix milliseconds, according to the clock if it is trusted, or
// else to the upstream. It returns 0 if neither knows the time.
func (t *BootTimes) Measure() int64 {
	if t.clock.IsTrusted() {
		return t.clock.bootAt()
	}
	if now, ok := t.upstream(); ok {
		return now.Add(-t.clock.source.Uptime()).UnixMilli()
	}
	return 0
}

// askPeers returns the time of the current boot according to another gateway. If none knows the time, it returns 0
// and tells the site how far apart the boots are.
func (t *BootTimes) askPeers(ctx context.Context) (int64, error) {
	urgent := t.current.Load() == 0 && time.Since(t.site.LastArrival()) < learningTime
	if !urgent && time.Now().Before(t.nextAsk) {
		return 0, nil
	}
	t.nextAsk = time.Now().Add(askInterval)
	peers := t.site.PeerBoots(ctx, t.clock.source.Uptime)
	for _, p := range peers {
		if p.At != 0 {
			return p.At + p.Earlier, nil
		}
	}
	for _, p := range peers {
		if err := t.site.PutBoot(ctx, t.clock.source.Boot, p.Name, p.Earlier); err != nil {
			return 0, err
		}
	}
	return 0, nil
}

// observe updates the time of the current boot from a measurement. The first one is not final, because without a
// time service the uptime drifts by seconds per day.
func (t *BootTimes) observe(measured int64) {
	at, known := t.BootAt(t.clock.source.Boot)
	if !known {
		at = t.clock.bootAt() // if the clock turns out to be right, timestamps stay as they are
	}
	at = cmp.Or(t.current.Load(), at)
	later := measured > at+tolerance.Milliseconds()
	earlier := measured < at-tolerance.Milliseconds()
	if earlier && known && !t.clock.IsTrusted() {
		t.earlySince = cmp.Or(t.earlySince, time.Now())
		if time.Since(t.earlySince) < confirmAfter {
			return
		}
	}
	t.earlySince = time.Time{}
	if earlier || later {
		at = measured
	}
	t.current.Store(at)
}

// save stores the current boot if records may depend on it. In a site they may be another gateway's. A boot is
// stored even without its time, so that the next process in the same boot adds that.
func (t *BootTimes) save() error {
	this := boot{name: t.clock.source.Boot, at: t.current.Load()}
	stored, isStored := t.find(this.name)
	needed := t.clock.marked.Load() || (t.site != nil && !t.clock.IsTrusted())
	if !isStored && !needed {
		return nil
	}
	if isStored && (this.at == 0 || this.at == stored.at) {
		return nil
	}
	if err := t.put(this); err != nil {
		return err
	}
	if this.at != 0 {
		t.log.Info("the time is known: records are drained with corrected timestamps", "boot", this.name,
			"started", time.UnixMilli(this.at).UTC().Format(time.RFC3339))
	}
	return nil
}

// report reports each boot to the site once. The site deletes old ones later, so a boot that still marks records is
// reported again if it is missing.
func (t *BootTimes) report(ctx context.Context) error {
	if t.site == nil || time.Now().Before(t.nextReport) {
		return nil
	}
	t.mu.Lock()
	all := slices.Clone(t.boots)
	t.mu.Unlock()
	for _, b := range all {
		at, ok := t.site.BootAt(b.name)
		missing := !ok && b.name == t.clock.source.Boot && !t.clock.IsTrusted()
		if b.at == 0 || (b.reported && !missing) {
			continue
		}
		if !ok || at != b.at {
			if err := t.site.PutBoot(ctx, b.name, "", b.at); err != nil {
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
	isCurrent := name == t.clock.source.Boot
	if t.site != nil {
		if at, ok := t.site.BootAt(name); ok {
			return at, true
		}
		if isCurrent && !t.clock.IsTrusted() {
			return 0, false // the next drainer must know the time too, to look the records up by their timestamps
		}
	}
	if at := t.current.Load(); isCurrent && at != 0 {
		return at, true
	}
	if b, ok := t.find(name); ok && b.at != 0 {
		return b.at, true
	}
	if isCurrent && t.clock.IsTrusted() {
		return t.clock.bootAt(), true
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
