package share

import (
	"context"
	"maps"
	"math"
	"sync"
	"sync/atomic"
	"time"
)

// Flash shares the room for records. A confirmed record can't give way, so Flash refuses before the limit is reached:
//
//   - When less than half of the room is free, it counts how much each holder and each client takes.
//   - When less than an eighth is free, it refuses each client that has taken more than is free.
//   - When less than a sixteenth is free, it refuses each holder that has taken more than is free.
//
// So a greedy client leaves room for the others, also for those of its own holder. The next greedy one, or the same after a
// restart, gets half of that. A nil Flash refuses nothing.
type Flash struct {
	max    int64
	report func(Shortage)

	due        chan struct{} // has a value when Run has to measure
	isCounting atomic.Bool
	unmeasured atomic.Int64 // bytes that were taken since the last measurement began

	mu         sync.Mutex
	room       int64 // at the last measurement, at most half of max
	measuredAt time.Time
	refusedAt  time.Time
	accounts   map[group]*account // of holders, and of their clients
}

// account has the bytes of a holder or of a client.
type account struct {
	stored  float64 // its part of the room that was used up
	pending float64 // taken, and not in stored yet
	recent  float64 // taken in the last moments, so perhaps not on flash yet
}

const (
	countedPart = 2
	clientPart  = 8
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
	return &Flash{max: max, report: report, due: make(chan struct{}, 1), room: max / countedPart, accounts: map[group]*account{}}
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
	own := group{h, client, true}
	if g, isRefused := f.refuses(own); isRefused {
		f.refusedAt = time.Now()
		f.report(Shortage{"records on flash, which is nearly full", h, g.prefix})
		return false
	}
	ofClient, ofHolder, bytes := f.account(own), f.account(group{holder: h}), float64(size)
	ofClient.pending += bytes
	ofHolder.pending += bytes
	ofClient.recent += bytes
	if ofClient.recent < float64(f.max/holderPart/2) { // the burst of one client stops that client, not all of its holder
		ofHolder.recent += bytes
	}
	return true
}

func (f *Flash) account(g group) *account {
	if f.accounts[g] == nil {
		f.accounts[g] = &account{}
	}
	return f.accounts[g]
}

// refuses reports whether a client is refused, and returns the client or its holder as the reason. mu is held.
func (f *Flash) refuses(client group) (g group, isRefused bool) {
	exceeds := func(g group, part int64) bool {
		a := f.accounts[g]
		if a == nil {
			return false
		}
		free := float64(f.room) - min(a.recent, float64(f.max/4)) // the limit is for records that shrink much
		return free < float64(f.max/part) && a.stored+a.pending > free
	}
	if holder := (group{holder: client.holder}); exceeds(holder, holderPart) {
		return holder, true
	}
	return client, exceeds(client, clientPart)
}

// IsFull reports whether Flash refuses records, and knows no client whose records it would take.
func (f *Flash) IsFull() bool {
	if f == nil {
		return false
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for g := range f.accounts {
		if _, isRefused := f.refuses(g); g.isWhole && !isRefused {
			return false
		}
	}
	return len(f.accounts) > 0 && time.Since(f.refusedAt) < fullFor
}

// Measure makes Run measure the room. Take calls it, too. The owner calls it every few seconds, since the room also changes
// without Take.
func (f *Flash) Measure() {
	select {
	case f.due <- struct{}{}:
	default:
	}
}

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
	pending := 1.0
	for g, a := range f.accounts {
		if g.isWhole {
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
		small := 4 * (float64(counted-room) + pending) / accountsMax // half of accountsMax are larger at most
		maps.DeleteFunc(f.accounts, func(_ group, a *account) bool { return a.stored+a.pending < small })
	}
}
