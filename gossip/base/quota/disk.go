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

	"cistern/gossip/base/chans"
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
func (d *Disk) Reserve() int64 {
	if d == nil {
		return 0
	}
	return d.max / clientDivisor
}

// Take charges a record or batch to a client. It returns false if the write must be rejected for now.
func (d *Disk) Take(h Principal, client string, size int) bool {
	if d == nil {
		return true
	}
	if d.unmeasured.Add(int64(size)) > d.max/measuredDivisor {
		d.Measure()
	}
	if !d.counting.Load() {
		return true
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	if time.Since(d.measuredAt) >= measureInterval {
		d.Measure()
	}
	keys := keysFor(h, client)
	if d.reject(keys) {
		return false
	}
	isBurst := false // one client's burst throttles that client, not its whole principal
	for _, k := range keys {
		a := d.accounts[k]
		if a == nil {
			a = &account{}
			d.accounts[k] = a
		}
		a.pending += float64(size)
		if !isBurst {
			a.recent += float64(size)
			isBurst = a.recent >= float64(d.max/principalDivisor/2)
		}
	}
	return true
}

// IsLow reports whether less than a quarter of the space is free. It never blocks.
func (d *Disk) IsLow() bool { return d != nil && d.isLow.Load() }

// Rejects reports whether Take would return false for a client. If so, it reports the shortage as Take does,
// because a client that is waiting for space sends nothing.
func (d *Disk) Rejects(h Principal, client string) bool {
	if d == nil || !d.counting.Load() {
		return false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	return d.reject(keysFor(h, client))
}

// reject reports whether any of a client's accounts is over quota, and reports the shortage if so. d.mu must
// be held.
func (d *Disk) reject(keys [3]accountKey) bool {
	k, rejected := d.overQuota(keys)
	if rejected {
		d.rejectedAt = time.Now()
		d.report(Shortage{"records on a nearly full disk", k.principal, k.name})
	}
	return rejected
}

// overQuota reports whether any of a client's accounts is over quota, and returns the broadest such account.
// d.mu must be held.
func (d *Disk) overQuota(keys [3]accountKey) (k accountKey, rejected bool) {
	for _, k := range slices.Backward(keys[:]) {
		a := d.accounts[k]
		if a == nil {
			continue
		}
		free := float64(d.available) - min(a.recent, float64(d.max/4)) // the cap is for records that compress very well
		if free < float64(d.max/k.divisor) && a.stored+a.pending > free {
			return k, true
		}
	}
	return k, false
}

// IsFull reports whether records are being rejected and there is no known client whose records would be
// accepted.
func (d *Disk) IsFull() bool {
	if d == nil {
		return false
	}
	d.mu.Lock()
	defer d.mu.Unlock()
	for k := range d.accounts {
		if _, rejected := d.overQuota(keysFor(k.principal, k.name)); k.divisor == clientDivisor && !rejected {
			return false
		}
	}
	return d.available < d.max/clientDivisor && time.Since(d.rejectedAt) < fullPeriod
}

// Measure asks Run to measure the free space. Take calls it as needed, but the owner must also call it every
// few seconds, because free space changes for other reasons too.
func (d *Disk) Measure() { chans.Wake(d.due) }

// Run measures the free space on demand until ctx is canceled, and then returns nil. The callback returns the
// number of free bytes, or any larger number if that exceeds atMost. It may be slow.
func (d *Disk) Run(ctx context.Context, freeSpace func(ctx context.Context, atMost int64) int64) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-d.due:
			d.unmeasured.Store(0)
			d.update(min(freeSpace(ctx, d.max/countedDivisor), d.max/countedDivisor))
		}
	}
}

// update charges the accounts for the space used since the last measurement, or credits them for the space
// freed.
func (d *Disk) update(available int64) {
	d.mu.Lock()
	defer d.mu.Unlock()
	counted := d.max / countedDivisor
	before := d.available
	since := time.Since(d.measuredAt)
	d.available = available
	d.measuredAt = time.Now()
	if available == counted {
		clear(d.accounts)
	}
	d.counting.Store(available < counted)
	d.isLow.Store(available < d.max/lowDivisor)
	pending := 1.0
	for k, a := range d.accounts {
		if k.divisor == principalDivisor {
			pending += a.pending
		}
	}
	used := min(float64(max(0, before-available))/pending, maxPadding)         // space used per pending byte
	kept := min(1, float64(counted-available)/float64(max(1, counted-before))) // fraction of the stored bytes that remains
	decay := math.Exp2(-since.Seconds() / halfLife.Seconds())
	for _, a := range d.accounts {
		a.stored = a.stored*kept + a.pending*used
		a.pending *= max(0, 1-used) * decay
		a.recent *= decay
	}
	if len(d.accounts) > maxAccounts {
		small := 6 * (float64(counted-available) + pending) / maxAccounts // at most half of maxAccounts accounts can be larger
		maps.DeleteFunc(d.accounts, func(_ accountKey, a *account) bool { return a.stored+a.pending < small })
	}
}
