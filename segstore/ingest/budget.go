package ingest

import (
	"strconv"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"cistern/segstore"
	"cistern/segstore/segment"
)

// Budget sets the commit window of streams with commit_window = "auto" so that a store stays within a daily
// write budget. A nil Budget imposes no limit, and the window is 0.
//
// It is a token bucket covering all bytes that the store writes, including as a follower. The tokens in the
// bucket are called the allowance. As long as there is allowance left, commits are not delayed. After that, a
// commit waits until the budget has paid for the commits before it, up to maxInterval. Under steady load, therefore,
// the writes stay within the budget unless the records themselves take most of it.
//
// The allowance is stored in the padding of commits, so a restart does not replenish it. The trade-off is
// that it does not grow while the gateway is off. A load that always exceeds the budget leaves no allowance
// for bursts.
//
// rate.Limiter is not suitable for the bucket, because it can neither save and restore its tokens nor cap its debt.
type Budget struct {
	store     *segstore.Store
	gateways  func() int
	alarms    *rate.Limiter // the commits in the alarm lane that are exempt
	perSecond float64       // refill rate, in bytes
	capacity  float64       // bytes

	mu      sync.Mutex
	spent   float64   // bytes; commits wait while this exceeds capacity
	saved   float64   // value of spent last saved to the store
	written int64     // Stats.BytesWritten at the last update
	updated time.Time // time of the last update
	waited  time.Time // when a commit last had to wait

	busy map[any]time.Time // the writers that were throttled within busyPeriod, and when
}

const (
	// allowanceDays is the bucket's capacity, in daily budgets. With the default budget for a 16 GB SD card,
	// it allows 1,000 commits per second for an hour.
	allowanceDays = 4

	// storeShare is the part of the budget that the store may use. The rest is for the file system's journal and the
	// site's metadata.
	storeShare = 0.9

	// Alarms don't wait for the budget, unless they keep coming so fast that they are ordinary traffic.
	alarmBurst    = 100
	alarmInterval = time.Second

	budgetStep  = 10 * time.Millisecond // minimum interval between updates
	maxExcess   = time.Minute           // debt beyond the allowance is capped at the budget for this duration
	waitsRecent = time.Minute           // see Budget.Status
	busyPeriod  = 2 * maxWait           // see Budget.busy

	spentKey   = "budget/spent" // key in the store's State; the value is a decimal number of bytes
	spentSteps = 10_000         // spent is saved when it has changed by 1/spentSteps of the capacity
)

// NewBudget returns a budget of daily bytes per day, or nil if daily is 0. A new store starts with the full
// allowance. gateways returns the number of gateways whose commits reach the store, and must not block.
func NewBudget(store *segstore.Store, daily int64, gateways func() int) *Budget {
	if daily == 0 {
		return nil
	}
	spent, _ := strconv.ParseInt(string(store.State().Get(spentKey)), 10, 64) // 0 in a new store
	return &Budget{
		store: store, gateways: gateways, perSecond: storeShare * float64(daily) / (24 * time.Hour).Seconds(), capacity: allowanceDays * float64(daily),
		spent: float64(spent), saved: float64(spent), updated: time.Now(), busy: map[any]time.Time{},
		alarms: rate.NewLimiter(rate.Every(alarmInterval), alarmBurst),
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

// Interval returns the time that must pass between two commits of a writer, which any pointer can identify. It is at most a
// second, and 0 while there is allowance left or if b is nil.
func (b *Budget) Interval(writer any) time.Duration {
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
	b.busy[writer] = b.updated
	return min(b.timeToEarn(b.spent-b.capacity), b.maxInterval())
}

// maxInterval returns the interval at which commits of one page take half of the budget. A longer one would slow
// everybody down and save little, since the records take the rest.
//
// A writer is a lane or a gateway's sessions. In the worst case, a replica writes a lane's shared commit once for each
// leader, and the sessions of each gateway.
func (b *Budget) maxInterval() time.Duration {
	writers := len(b.busy) * b.gateways()
	return min(b.timeToEarn(float64(2*writers*segment.PageSize)), maxWait)
}

// timeToEarn returns how long the budget takes to pay for bytes.
func (b *Budget) timeToEarn(bytes float64) time.Duration {
	return time.Duration(bytes / b.perSecond * float64(time.Second))
}

// update charges the bytes written since the last update and credits the budget for the elapsed time.
func (b *Budget) update() {
	now := time.Now()
	written := b.store.Stats().BytesWritten
	b.spent += float64(written-b.written) - now.Sub(b.updated).Seconds()*b.perSecond
	b.spent = min(max(b.spent, 0), b.capacity+maxExcess.Seconds()*b.perSecond)
	b.written = written
	b.updated = now
	for writer, at := range b.busy {
		if now.Sub(at) > busyPeriod {
			delete(b.busy, writer)
		}
	}
	if max(b.spent-b.saved, b.saved-b.spent) > b.capacity/spentSteps {
		b.saved = b.spent
		b.store.State().Put(spentKey, strconv.AppendInt(nil, int64(b.spent), 10))
	}
}
