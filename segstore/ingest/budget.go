package ingest

import (
	"strconv"
	"sync"
	"time"

	"cistern/segstore"
)

// Budget sets the commit window of streams with commit_window = "auto" so that a store stays within a daily
// write budget. A nil Budget imposes no limit, and the window is 0.
//
// It is a token bucket covering all bytes that the store writes, including as a follower. The tokens in the
// bucket are called the allowance. As long as there is allowance left, commits are not delayed. After that, a
// commit waits until the budget has paid for the commits before it, up to maxAutoWindow.
// Under steady load, therefore, either the writes stay within the budget or the window is at its maximum.
//
// The allowance is stored in the padding of commits, so a restart does not replenish it. The trade-off is
// that it does not grow while the gateway is off. A load that always exceeds the budget leaves no allowance
// for bursts.
//
// rate.Limiter is not suitable here, because it can neither save and restore its tokens nor cap its debt.
type Budget struct {
	store     *segstore.Store
	perSecond float64       // refill rate, in bytes
	maxWindow time.Duration // maxAutoWindow, except in tests
	capacity  float64       // bytes

	mu      sync.Mutex
	spent   float64   // bytes; commits wait while this exceeds capacity
	saved   float64   // value of spent last saved to the store
	written int64     // Stats.BytesWritten at the last update
	updated time.Time // time of the last update
	waited  time.Time // when a commit last had to wait
}

const (
	// allowanceDays is the bucket's capacity, in daily budgets. With the default budget for a 16 GB SD card,
	// it allows 1,000 commits per second for an hour.
	allowanceDays = 4

	budgetStep  = 10 * time.Millisecond // minimum interval between updates
	maxExcess   = time.Minute           // debt beyond the allowance is capped at the budget for this duration
	waitsRecent = time.Minute           // see Budget.Status

	spentKey   = "budget/spent" // key in the store's State; the value is a decimal number of bytes
	spentSteps = 10_000         // spent is saved when it has changed by 1/spentSteps of the capacity
)

// maxAutoWindow is the longest that the budget delays a commit.
const maxAutoWindow = 50 * time.Millisecond

// NewBudget returns a budget of daily bytes per day, or nil if daily is 0. A new store starts with the full
// allowance.
func NewBudget(store *segstore.Store, daily int64) *Budget {
	if daily == 0 {
		return nil
	}
	spent, _ := strconv.ParseInt(string(store.State().Get(spentKey)), 10, 64) // 0 in a new store
	return &Budget{maxWindow: maxAutoWindow,
		store: store, perSecond: float64(daily) / (24 * time.Hour).Seconds(), capacity: allowanceDays * float64(daily),
		spent: float64(spent), saved: float64(spent), updated: time.Now(),
	}
}

// Status returns the number of bytes that can be written without waiting, and whether any commit had to wait
// in the last minute.
func (b *Budget) Status() (allowance int64, waits bool) {
	if b == nil {
		return 0, false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.update()
	return int64(max(b.capacity-b.spent, 0)), time.Since(b.waited) < waitsRecent
}

// window returns the commit window for a stream with metadata.WindowAuto.
func (b *Budget) window() time.Duration {
	if b == nil {
		return 0
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if time.Since(b.updated) >= budgetStep {
		b.update()
	}
	if b.spent <= b.capacity {
		return 0
	}
	b.waited = b.updated
	return time.Duration(min((b.spent-b.capacity)/b.perSecond*float64(time.Second), float64(b.maxWindow)))
}

// update charges the bytes written since the last update and credits the budget for the elapsed time.
func (b *Budget) update() {
	now := time.Now()
	written := b.store.Stats().BytesWritten
	b.spent += float64(written-b.written) - now.Sub(b.updated).Seconds()*b.perSecond
	b.spent = min(max(b.spent, 0), b.capacity+maxExcess.Seconds()*b.perSecond)
	b.written = written
	b.updated = now
	if max(b.spent-b.saved, b.saved-b.spent) > b.capacity/spentSteps {
		b.saved = b.spent
		b.store.State().Put(spentKey, strconv.AppendInt(nil, int64(b.spent), 10))
	}
}
