package lease

import (
	"context"
	"errors"
	"sync"
	"time"
)

// Times of the protocol. They must be the same on all gateways. See the package's comment.
const (
	RenewInterval = 2 * time.Second
	HoldTime      = 20 * time.Second
	ArriveTime    = 10 * time.Second
	TakeTime      = 40 * time.Second
	WriteTime     = 2 * time.Second
	SettleTime    = 3 * time.Second
	// KeepTime is the time for which an unused lease is kept, so that a flow can open its sender again without a wait.
	KeepTime = 2 * time.Second
	// releaseTime limits the last write, which frees the entry.
	releaseTime = time.Second
)

// Entry is the state of a flow at the centre.
type Entry struct {
	Holder string // random name of the gateway that has the lease; empty: none
	Count  int64  // number of writes, so that all entries differ
	Mark
}

// Mark is the position of a flow at the centre.
type Mark struct {
	Position     int64 // offset behind the last acknowledged record; -1: not known
	CentreOffset int64 // the target's offset at Position; later records are behind it
	Anchored     bool  // the batch before CentreOffset belongs to the flow
}

// None is the entry of a flow that has no entry yet.
var None = Entry{Mark: Mark{Position: -1}}

// Register reads and writes one entry at the centre.
type Register interface {
	Read(ctx context.Context) (Entry, error)
	// Write fails if the responsible server has changed since the last Read. Otherwise a server that was replaced,
	// and has not noticed yet, could give the lease to a second gateway.
	Write(ctx context.Context, e Entry) error
}

// Lease is the right to send. Its methods may be called from any goroutine.
type Lease struct {
	register Register
	// writing is a semaphore that keeps the order of writes. A mutex that is held for a round trip would stop the
	// virtual time of tests.
	writing chan struct{}

	mu          sync.Mutex
	entry       Entry
	since       time.Time // when the last successful renewal began
	inFlight    int       // requests in flight
	lateUntil   time.Time // until then, requests whose answers were lost may arrive
	used        bool      // a sender sends under the lease
	unusedSince time.Time // when the last sender was closed
	onLost      func()    // notifies the sender; nil: no sender
	ended       bool      // no request may be sent any more
}

// errLost is the result of a renewal that came too late.
var errLost = errors.New("the lease has ended")

// Until returns the time until which requests may be sent.
func (l *Lease) Until() time.Time {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.until()
}

func (l *Lease) until() time.Time {
	if l.ended {
		return time.Time{}
	}
	return l.since.Add(HoldTime)
}

// IsValid reports whether a request may be sent now.
func (l *Lease) IsValid() bool { return time.Now().Before(l.Until()) }

// Sent is called before a request is sent.
func (l *Lease) Sent() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.inFlight++
}

// Answered is called after the answer to a request. m is the new position of the flow.
func (l *Lease) Answered(m Mark) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.inFlight--
	if m.CentreOffset < 0 { // the centre does not report the offset of a repeated batch
		m.CentreOffset, m.Anchored = l.entry.CentreOffset, l.entry.Anchored
	}
	l.entry.Mark = m
}

// Refused is called when a request was not executed.
func (l *Lease) Refused() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.inFlight--
}

// Unanswered is called when the answer to a request was lost.
func (l *Lease) Unanswered() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.inFlight--
	l.lateUntil = time.Now().Add(ArriveTime)
}

// Save stores the position of the flow at the centre.
func (l *Lease) Save(ctx context.Context, m Mark) error {
	l.mu.Lock()
	l.entry.Mark = m
	l.mu.Unlock()
	return l.renew(ctx)
}

// Watch sets a function that is called if the lease ends before Leave, perhaps from another goroutine.
func (l *Lease) Watch(lost func()) {
	l.mu.Lock()
	l.onLost = lost
	ended := l.ended
	l.mu.Unlock()
	if ended {
		lost()
	}
}

// Leave ends the use by a sender. After KeepTime the lease is released, unless another sender uses it.
func (l *Lease) Leave() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.used, l.unusedSince, l.onLost = false, time.Now(), nil
}

// renew writes the entry. It returns an error if the lease ends before the answer, since another gateway may have
// taken it.
func (l *Lease) renew(ctx context.Context) error {
	l.writing <- struct{}{}
	defer func() { <-l.writing }()
	began := time.Now()
	l.mu.Lock()
	l.entry.Count++
	e, end := l.entry, l.until()
	l.mu.Unlock()
	ctx, cancel := context.WithDeadlineCause(ctx, end, errLost)
	defer cancel()
	if ctx.Err() != nil {
		return context.Cause(ctx)
	}
	if err := l.register.Write(ctx, e); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if !time.Now().Before(l.until()) {
		return errLost
	}
	l.since = began
	return nil
}

// keep renews the lease until it has ended, or is not used any more, or ctx ends.
func (l *Lease) keep(ctx context.Context) {
	ticker := time.NewTicker(checkInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ticker.C:
		case <-ctx.Done():
		}
		if l.end(ctx.Err() != nil) {
			l.release(context.WithoutCancel(ctx))
			return
		}
		if ctx.Err() != nil {
			return // requests are in flight: the next gateway has to wait for TakeTime
		}
		l.mu.Lock()
		due := time.Since(l.since) >= RenewInterval
		l.mu.Unlock()
		if due {
			_ = l.renew(ctx) // after a failure the next tick tries again
		}
		if !l.IsValid() {
			l.lose()
			return
		}
	}
}

// end ends the lease if no sender has used it for KeepTime, and no request may still arrive. With now it does not wait
// for KeepTime.
func (l *Lease) end(now bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.ended = !l.used && l.inFlight == 0 && time.Now().After(l.lateUntil) && time.Now().Before(l.until()) && (now || time.Since(l.unusedSince) >= KeepTime)
	return l.ended
}

// release frees the entry. It tries only once: a second write could arrive late, and free the entry of the next
// holder.
func (l *Lease) release(ctx context.Context) {
	l.writing <- struct{}{}
	defer func() { <-l.writing }()
	l.mu.Lock()
	e := l.entry
	l.mu.Unlock()
	e.Holder, e.Count = "", e.Count+1
	ctx, cancel := context.WithTimeout(ctx, releaseTime)
	defer cancel()
	_ = l.register.Write(ctx, e) // if it fails, the next gateway waits for TakeTime
}

// lose ends the lease, and notifies the sender that uses it.
func (l *Lease) lose() {
	l.mu.Lock()
	l.ended = true
	lost := l.onLost
	l.mu.Unlock()
	if lost != nil {
		lost()
	}
}
