package ingest

import (
	"strconv"
	"sync"
	"time"

	"cistern/segstore"
)

// Budget sets the commit window of streams with commit_window = "auto", so that a store keeps to a daily write budget.
// A nil Budget is no budget: the window is 0.
//
// It is a token bucket for all bytes that the store writes, also as a follower. Its content is the allowance. While
// allowance is left, no commit waits. After that a commit waits until the budget has made up for the commits before it,
// for the stream's commit_latency_max at most. So under a steady load either the writes stay within the budget, or the
// window is at its maximum.
//
// The allowance is stored in the padding of commits, so a restart does not renew it. Price: it does not grow while the
// gateway is off. A load that is always above the budget leaves none for a burst.
//
// A rate.Limiter would not do: it can neither save and restore its tokens, nor limit its debt.
type Budget struct {
	store     *segstore.Store
	perSecond float64 // bytes
	capacity  float64 // bytes

	mu      sync.Mutex
	spent   float64   // bytes; above capacity, commits wait
	saved   float64   // spent, as the store has it
	written int64     // Stats.BytesWritten at the last update
	updated time.Time // of the last update
	waited  time.Time // when a commit last had to wait
}

const (
	// allowanceDays is the capacity of the bucket, in daily budgets. With the default budget of a card of 16 GB, that is an
	// hour of 1,000 commits a second.
	allowanceDays = 4

	budgetStep  = 10 * time.Millisecond // between updates
	excessMax   = time.Minute           // writes beyond the allowance count up to the budget of this time
	waitsRecent = time.Minute           // see Budget.Status

	spentKey   = "budget/spent" // in the store's State: bytes, as a decimal number
	spentSteps = 10_000         // spent is saved when it has changed by the capacity divided by this
)

// NewBudget returns a budget of daily bytes, or nil if daily is 0. A new store has the whole allowance.
func NewBudget(store *segstore.Store, daily int64) *Budget {
	if daily == 0 {
		return nil
	}
	spent, _ := strconv.ParseInt(string(store.State().Get(spentKey)), 10, 64) // 0 in a new store
	return &Budget{
		store: store, perSecond: float64(daily) / (24 * time.Hour).Seconds(), capacity: allowanceDays * float64(daily),
		spent: float64(spent), saved: float64(spent), updated: time.Now(),
	}
}

// Status returns the bytes that may be written without waiting, and whether a commit had to wait in the last minute.
func (b *Budget) Status() (allowance int64, waits bool) {
	if b == nil {
		return 0, false
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.update()
	return int64(max(b.capacity-b.spent, 0)), time.Since(b.waited) < waitsRecent
}

// window returns the commit window of a stream. latencyMax is its commit_latency_max.
func (b *Budget) window(latencyMax time.Duration) time.Duration {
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
	return time.Duration(min((b.spent-b.capacity)/b.perSecond*float64(time.Second), float64(latencyMax)))
}

// update adds the bytes that were written since the last update, and subtracts the budget of that time.
func (b *Budget) update() {
	now, written := time.Now(), b.store.Stats().BytesWritten
	b.spent += float64(written-b.written) - now.Sub(b.updated).Seconds()*b.perSecond
	b.spent = min(max(b.spent, 0), b.capacity+excessMax.Seconds()*b.perSecond)
	b.written, b.updated = written, now
	if max(b.spent-b.saved, b.saved-b.spent) > b.capacity/spentSteps {
		b.saved = b.spent
		b.store.State().Put(spentKey, strconv.AppendInt(nil, int64(b.spent), 10))
	}
}
