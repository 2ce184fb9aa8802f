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

// Flash shares the room for the backlog. A confirmed record can't give way, so Flash refuses before the limit is reached:
//
//   - When less than half of the room is free, it counts how much each holder and each client takes.
//   - When less than an eighth is free, it refuses each client that has taken more than is free.
//   - When less than an eleventh is free, it does so for a holder's clients whose ids begin with the same word.
//   - When less than a sixteenth is free, it refuses each holder that has taken more than is free.
//
// So a greedy client leaves room for the others, also for those of its own holder. The next greedy one, or the same after a
// restart, gets half of that. A nil Flash refuses nothing.
type Flash struct {
	max    int64
	report func(Shortage)

	due        chan struct{} // has a value when Run has to measure
	isCounting atomic.Bool
	isLow      atomic.Bool
	unmeasured atomic.Int64 // bytes that were taken since the last measurement began

	mu         sync.Mutex
	room       int64 // at the last measurement, at most half of max
	measuredAt time.Time
	refusedAt  time.Time
	accounts   map[accountKey]*account
}

// accountKey names a client, the clients whose ids begin with a word, or a whole holder.
type accountKey struct {
	holder Holder
	name   string
	part   int64 // the account may be refused when less than 1/part is free
}

// keysOf returns the accounts of a client, its own first.
func keysOf(h Holder, client string) [3]accountKey {
	word := client[:len(client)-len(strings.TrimLeftFunc(client, unicode.IsLetter))]
	return [...]accountKey{{h, client, clientPart}, {h, word, wordPart}, {h, "", holderPart}}
}

// account has the bytes that were taken for an accountKey.
type account struct {
	stored  float64 // its part of the room that was used up
	pending float64 // taken, and not in stored yet
	recent  float64 // taken in the last moments, so perhaps not on flash yet
}

const (
	countedPart = 2
	lowPart     = 4
	clientPart  = 8
	wordPart    = 11
	holderPart  = 16

	measureInterval = time.Second // while Flash counts
	measuredPart    = 256         // the room is also measured after this part of max was taken
	accountsMax     = 1 << 14
	fullFor         = time.Minute // see IsFull

	// Records take more or less room than their size, by padding and compression. So each measurement divides the used room
	// among the pending bytes. Other gateways use room, too: that is why a byte counts as paddingMax at most.
	paddingMax = 4
	// halfLife is the time after which half of the recent and pending bytes count as stored, or as drained.
	halfLife = time.Second
)

// NewFlash returns a Flash for max bytes. report must not block.
func NewFlash(max int64, report func(Shortage)) *Flash {
	return &Flash{max: max, report: report, due: make(chan struct{}, 1), room: max / countedPart, accounts: map[accountKey]*account{}}
}

// Reserve returns the free bytes below which Flash may begin to reject records.
func (f *Flash) Reserve() int64 {
	if f == nil {
		return 0
	}
	return f.max / clientPart
}

// Take counts a record or a batch of a client. It returns false if it has to be refused for now.
func (f *Flash) Take(h Holder, client string, size int) bool {
	if f == nil {
		return true
	}
	if f.unmeasured.Add(int64(size)) > f.max/measuredPart {
		f.Measure()
	}
	if !f.isCounting.Load() {
		return true
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if time.Since(f.measuredAt) >= measureInterval {
		f.Measure()
	}
	keys := keysOf(h, client)
	if f.reject(keys) {
		return false
	}
	isBurst := false // the burst of one client stops that client, not all of its holder
	for _, k := range keys {
		a := f.accounts[k]
		if a == nil {
			a = &account{}
			f.accounts[k] = a
		}
		a.pending += float64(size)
		if !isBurst {
			a.recent += float64(size)
			isBurst = a.recent >= float64(f.max/holderPart/2)
		}
	}
	return true
}

// IsLow reports whether less than a quarter of the room is free. It never waits.
func (f *Flash) IsLow() bool { return f != nil && f.isLow.Load() }

// Rejects reports whether Take would return false for a client. If so, it reports the shortage as Take does, since a client
// that waits for room sends nothing.
func (f *Flash) Rejects(h Holder, client string) bool {
	if f == nil || !f.isCounting.Load() {
		return false
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.reject(keysOf(h, client))
}

// reject reports whether one of a client's accounts is rejected, and reports the shortage if so. mu is held.
func (f *Flash) reject(keys [3]accountKey) bool {
	k, isRefused := f.refuses(keys)
	if isRefused {
		f.refusedAt = time.Now()
		f.report(Shortage{"records on flash, which is nearly full", k.holder, k.name})
	}
	return isRefused
}

// refuses reports whether one of a client's accounts is refused, and returns the widest one. mu is held.
func (f *Flash) refuses(keys [3]accountKey) (k accountKey, isRefused bool) {
	for _, k := range slices.Backward(keys[:]) {
		a := f.accounts[k]
		if a == nil {
			continue
		}
		free := float64(f.room) - min(a.recent, float64(f.max/4)) // the limit is for records that shrink much
		if free < float64(f.max/k.part) && a.stored+a.pending > free {
			return k, true
		}
	}
	return k, false
}

// IsFull reports whether Flash refuses records, and knows no client whose records it would take.
func (f *Flash) IsFull() bool {
	if f == nil {
		return false
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for k := range f.accounts {
		if _, isRefused := f.refuses(keysOf(k.holder, k.name)); k.part == clientPart && !isRefused {
			return false
		}
	}
	return f.room < f.max/clientPart && time.Since(f.refusedAt) < fullFor
}

// Measure makes Run measure the room. Take calls it, too. The owner calls it every few seconds, since the room also changes
// without Take.
func (f *Flash) Measure() { retry.Wake(f.due) }

// Run measures the room until ctx ends. room returns the free bytes, or any number above atMost. It may take long.
func (f *Flash) Run(ctx context.Context, room func(ctx context.Context, atMost int64) int64) error {
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-f.due:
			f.unmeasured.Store(0)
			f.update(min(room(ctx, f.max/countedPart), f.max/countedPart))
		}
	}
}

// update charges the room that was used since the last measurement to the accounts, or credits the room that was freed.
func (f *Flash) update(room int64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	counted, before, since := f.max/countedPart, f.room, time.Since(f.measuredAt)
	f.room, f.measuredAt = room, time.Now()
	if room == counted {
		clear(f.accounts)
	}
	f.isCounting.Store(room < counted)
	f.isLow.Store(room < f.max/lowPart)
	pending := 1.0
	for k, a := range f.accounts {
		if k.part == holderPart {
			pending += a.pending
		}
	}
	used := min(float64(max(0, before-room))/pending, paddingMax)         // for each pending byte
	kept := min(1, float64(counted-room)/float64(max(1, counted-before))) // of each stored byte
	decay := math.Exp2(-since.Seconds() / halfLife.Seconds())
	for _, a := range f.accounts {
		a.stored = a.stored*kept + a.pending*used
		a.pending *= max(0, 1-used) * decay
		a.recent *= decay
	}
	if len(f.accounts) > accountsMax {
		small := 6 * (float64(counted-room) + pending) / accountsMax // half of accountsMax are larger at most
		maps.DeleteFunc(f.accounts, func(_ accountKey, a *account) bool { return a.stored+a.pending < small })
	}
}
