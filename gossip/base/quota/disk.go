package quota

import (
	"context"
	"maps"
	"math"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"

	"cistern/gossip/base/retry"
)

// Disk shares the disk space for the backlog among clients. An acknowledged record can't be evicted, so
// [Disk] starts rejecting records before the disk is full:
//
//   - With less than 1/2 of the space free, it tracks how much each principal and each client uses.
//   - With less than 1/8 free, it rejects any client that has used more than is still free.
//   - With less than 1/11 free, it does the same for each group of a principal's clients whose IDs start with
//     the same word.
//   - With less than 1/16 free, it does the same for each principal.
//
// A greedy client therefore leaves space for the others, including those of its own principal. The next
// greedy client, or the same one after a restart, gets half of what is left. A nil [Disk] rejects nothing.
type Disk struct {
	max    int64
	report func(Shortage)

	due        chan struct{} // signaled when Run should measure
	counting   atomic.Bool
	isLow      atomic.Bool
	unmeasured atomic.Int64 // bytes accepted since the last measurement began

	mu         sync.Mutex
	available  int64 // free bytes at the last measurement, capped at half of max
	measuredAt time.Time
	rejectedAt time.Time
	accounts   map[accountKey]*account
}

// accountKey identifies a client, a group of clients whose IDs start with the same word, or a whole
// principal.
type accountKey struct {
	principal Principal
	name      string
	divisor   int64 // the account may be rejected when less than 1/part of the space is free
}

// keysFor returns the accounts that a client is charged to, starting with its own.
func keysFor(h Principal, client string) [3]accountKey {
	word := client[:len(client)-len(strings.TrimLeftFunc(client, unicode.IsLetter))]
	return [...]accountKey{{h, client, clientDivisor}, {h, word, wordDivisor}, {h, "", principalDivisor}}
}

// account holds the bytes charged to an accountKey.
type account struct {
	stored  float64 // its part of the used space
	pending float64 // accepted, but not yet included in stored
	recent  float64 // accepted very recently, so possibly not on disk yet
}

const (
	countedDivisor   = 2
	lowDivisor       = 4
	clientDivisor    = 8
	wordDivisor      = 11
	principalDivisor = 16

	measureInterval = time.Second // while usage is being tracked
	measuredDivisor = 256         // also measure after 1/measuredDivisor of max has been accepted
	maxAccounts     = 1 << 14
	fullPeriod      = time.Minute // see IsFull

	// Padding and compression make records use more or less space than their size, so each measurement
	// divides the newly used space among the pending bytes. Other gateways use space too, so one byte is
	// charged as at most maxPadding.
	maxPadding = 4
	// halfLife is the time after which half of the recent and pending bytes are assumed to be stored or
	// drained.
	halfLife = time.Second
)

// NewDisk returns a [Disk] that shares max bytes. report must not block.
func NewDisk(max int64, report func(Shortage)) *Disk {
	return &Disk{max: max, report: report, due: make(chan struct{}, 1), available: max / countedDivisor, accounts: map[accountKey]*account{}}
}

// Reserve returns the number of free bytes below which records may be rejected.
func (f *Disk) Reserve() int64 {
	if f == nil {
		return 0
	}
	return f.max / clientDivisor
}

// Take charges a record or batch to a client. It returns false if the write must be rejected for now.
func (f *Disk) Take(h Principal, client string, size int) bool {
	if f == nil {
		return true
	}
	if f.unmeasured.Add(int64(size)) > f.max/measuredDivisor {
		f.Measure()
	}
	if !f.counting.Load() {
		return true
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.measuredAt) >= measureInterval {
		f.Measure()
	}
	keys := keysFor(h, client)
	if f.reject(keys) {
		return false
	}
	isBurst := false // one client's burst throttles that client, not its whole principal
	for _, k := range keys {
		a := f.accounts[k]
		if a == nil {
			a = &account{}
			f.accounts[k] = a
		}
		a.pending += float64(size)
		if !isBurst {
			a.recent += float64(size)
			isBurst = a.recent >= float64(f.max/principalDivisor/2)
		}
	}
	return true
}

// IsLow reports whether less than a quarter of the space is free. It never blocks.
func (f *Disk) IsLow() bool { return f != nil && f.isLow.Load() }

// Rejects reports whether Take would return false for a client. If so, it reports the shortage as Take does,
// because a client that is waiting for space sends nothing.
func (f *Disk) Rejects(h Principal, client string) bool {
	if f == nil || !f.counting.Load() {
		return false
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.reject(keysFor(h, client))
}

// reject reports whether any of a client's accounts is over quota, and reports the shortage if so. f.mu must
// be held.
func (f *Disk) reject(keys [3]accountKey) bool {
	k, rejected := f.overQuota(keys)
	if rejected {
		f.rejectedAt = time.Now()
		f.report(Shortage{"records on a nearly full disk", k.principal, k.name})
	}
	return rejected
}

// overQuota reports whether any of a client's accounts is over quota, and returns the broadest such account.
// f.mu must be held.
func (f *Disk) overQuota(keys [3]accountKey) (k accountKey, rejected bool) {
	for _, k := range slices.Backward(keys[:]) {
		a := f.accounts[k]
		if a == nil {
			continue
		}
		free := float64(f.available) - min(a.recent, float64(f.max/4)) // the cap is for records that compress very well
		if free < float64(f.max/k.divisor) && a.stored+a.pending > free {
			return k, true
		}
	}
	return k, false
}

// IsFull reports whether records are being rejected and there is no known client whose records would be
// accepted.
func (f *Disk) IsFull() bool {
	if f == nil {
		return false
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for k := range f.accounts {
		if _, rejected := f.overQuota(keysFor(k.principal, k.name)); k.divisor == clientDivisor && !rejected {
			return false
		}
	}
	return f.available < f.max/clientDivisor && time.Since(f.rejectedAt) < fullPeriod
}

// Measure asks Run to measure the free space. Take calls it as needed, but the owner must also call it every
// few seconds, because free space changes for other reasons too.
func (f *Disk) Measure() { retry.Wake(f.due) }

// Run measures the free space on demand until ctx is canceled, and then returns nil. The callback returns the
// number of free bytes, or any larger number if that exceeds atMost. It may be slow.
func (f *Disk) Run(ctx context.Context, freeSpace func(ctx context.Context, atMost int64) int64) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-f.due:
			f.unmeasured.Store(0)
			f.update(min(freeSpace(ctx, f.max/countedDivisor), f.max/countedDivisor))
		}
	}
}

// update charges the accounts for the space used since the last measurement, or credits them for the space
// freed.
func (f *Disk) update(available int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	counted := f.max / countedDivisor
	before := f.available
	since := time.Since(f.measuredAt)
	f.available = available
	f.measuredAt = time.Now()
	if available == counted {
		clear(f.accounts)
	}
	f.counting.Store(available < counted)
	f.isLow.Store(available < f.max/lowDivisor)
	pending := 1.0
	for k, a := range f.accounts {
		if k.divisor == principalDivisor {
			pending += a.pending
		}
	}
	used := min(float64(max(0, before-available))/pending, maxPadding)         // space used per pending byte
	kept := min(1, float64(counted-available)/float64(max(1, counted-before))) // fraction of the stored bytes that remains
	decay := math.Exp2(-since.Seconds() / halfLife.Seconds())
	for _, a := range f.accounts {
		a.stored = a.stored*kept + a.pending*used
		a.pending *= max(0, 1-used) * decay
		a.recent *= decay
	}
	if len(f.accounts) > maxAccounts {
		small := 6 * (float64(counted-available) + pending) / maxAccounts // at most half of maxAccounts accounts can be larger
		maps.DeleteFunc(f.accounts, func(_ accountKey, a *account) bool { return a.stored+a.pending < small })
	}
}
