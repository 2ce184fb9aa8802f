package lease

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"

	"cistern/gossip/base/chans"
)

// Protocol timing, which must be the same on all gateways. See the package documentation.
const (
	RenewInterval = 2 * time.Second
	HoldTime      = 20 * time.Second
	ArriveTime    = 10 * time.Second
	TakeoverTime  = 40 * time.Second
	WriteTime     = 2 * time.Second
	SettleTime    = 3 * time.Second
	// displaceTime is how long a holder whose entry was overwritten may still be heard from.
	displaceTime = HoldTime + ArriveTime
	// restartTime is how long a process waits for the last requests of the previous one.
	restartTime = 2 * ArriveTime
	// KeepTime is how long an unused lease is kept, so that a flow can reopen its sender without waiting.
	KeepTime = 2 * time.Second
	// releaseTimeout is the timeout for the final write, which frees the entry.
	releaseTimeout = time.Second
)

// Entry is the state of a flow that is stored upstream.
//
// Its JSON is stored in Kafka.
type Entry struct {
	Holder string `json:"holder,omitempty"` // random name of the lease holder, or empty if there is none
	Count  int64  `json:"count"`            // number of writes, which makes every entry unique
	// Resumable is true if the holder has come back from an outage, and may do so again without waiting for SettleTime.
	Resumable bool `json:"resumable,omitempty"`
	Mark
}

// Mark is the upstream position of a flow.
type Mark struct {
	Position       int64 `json:"position"`           // offset just past the last acknowledged record, or -1 if unknown
	UpstreamOffset int64 `json:"-"`                  // the upstream offset that corresponds to Position; later records come after it
	Anchored       bool  `json:"anchored,omitempty"` // the batch before UpstreamOffset belongs to the flow
}

// None is the entry of a flow that has no entry yet.
var None = Entry{Mark: Mark{Position: -1}}

// Register reads and writes one entry upstream.
type Register interface {
	// Connect finds the responsible server and connects to it, so that this does not count toward WriteTime.
	Connect(ctx context.Context) error
	Read(ctx context.Context) (Entry, error)
	// Write must fail if the responsible server has changed since the last Read. Otherwise a server that has
	// been replaced but has not noticed yet could grant the lease to a second gateway. If it fails for an
	// entry with a holder, the entry must not arrive later than ArriveTime after that.
	Write(ctx context.Context, e Entry) error
}

// Lease is the permission to send. Its methods are safe for concurrent use.
type Lease struct {
	register Register
	// writing is a semaphore that serializes writes. Holding a mutex for a round trip would stall virtual
	// time in tests.
	writing chan struct{}

	mu          sync.Mutex
	entry       Entry
	inherited   *Entry    // see Inherited
	since       time.Time // when the last successful renewal started
	inFlight    int       // requests in flight
	lateUntil   time.Time // until then, requests whose responses were lost may still arrive
	used        bool      // a sender is using the lease
	unusedSince time.Time // when the last sender was closed
	onLost      func()    // notifies the sender; nil if there is none
	ended       bool      // no more requests may be sent
}

// errLost is the result of a renewal that came too late.
var errLost = errors.New("the lease has expired")

// Holder returns the name under which this gateway holds the lease.
func (l *Lease) Holder() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.entry.Holder
}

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

// Sent must be called before a request is sent.
func (l *Lease) Sent() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.inFlight++
}

// Acked must be called when a request has succeeded. m is the new position of the flow.
func (l *Lease) Acked(m Mark) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.inFlight--
	if m.UpstreamOffset < 0 { // the upstream does not report the offset of a duplicate batch
		m.UpstreamOffset = l.entry.UpstreamOffset
		m.Anchored = l.entry.Anchored
	}
	l.entry.Mark = m
}

// Rejected must be called when a request was rejected without taking effect.
func (l *Lease) Rejected() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.inFlight--
}

// ResponseLost must be called when the response to a request was lost.
func (l *Lease) ResponseLost() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.inFlight--
	l.lateUntil = time.Now().Add(ArriveTime)
}

// Inherited returns the entry that this gateway has taken over, until Save shows that a lookup has accounted for it.
// After that it returns the current entry without its holder, since nobody else has sent anything.
func (l *Lease) Inherited() Entry {
	l.mu.Lock()
	defer l.mu.Unlock()
	return *cmp.Or(l.inherited, &Entry{Count: l.entry.Count, Mark: l.entry.Mark})
}

// Save sets the flow's position after a lookup. The next renewal stores it upstream, unless it has moved back: then
// Save does, and returns the error from the register's Write, or an error if ctx is canceled or the lease has expired.
func (l *Lease) Save(ctx context.Context, m Mark) error {
	l.mu.Lock()
	movedBack := m.Position < l.entry.Position
	l.entry.Mark = m
	l.inherited = nil
	l.mu.Unlock()
	if !movedBack {
		return nil
	}
	return l.renew(ctx)
}

// Watch registers a function that is called, possibly from another goroutine, if the lease is lost before
// Leave.
func (l *Lease) Watch(lost func()) {
	l.mu.Lock()
	l.onLost = lost
	ended := l.ended
	l.mu.Unlock()
	if ended {
		lost()
	}
}

// Leave marks the lease as no longer used by its sender. It is released after KeepTime unless another sender
// picks it up.
func (l *Lease) Leave() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.used = false
	l.unusedSince = time.Now()
	l.onLost = nil
}

// renew writes the entry. It returns an error if the lease expires before the response arrives, because
// another gateway may have acquired it by then.
func (l *Lease) renew(ctx context.Context) error {
	l.writing <- struct{}{}
	defer func() { <-l.writing }()
	began := time.Now()
	l.mu.Lock()
	l.entry.Count++
	e := l.entry
	deadline := l.until()
	l.mu.Unlock()
	ctx, cancel := context.WithDeadlineCause(ctx, deadline, errLost)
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

// keepAlive renews the lease until it is lost or no longer used, or until ctx is canceled. It reports whether
// it has freed the entry.
func (l *Lease) keepAlive(ctx context.Context) (released bool) {
	ticker := time.NewTicker(checkInterval)
	defer ticker.Stop()
	var failure error // of the last renewal
	for {
		_ = chans.Await(ctx, ticker.C)
		mayRelease := failure == nil || ctx.Err() != nil // in an outage, it is cheaper to let it expire
		if mayRelease && l.endIfUnused(ctx.Err() != nil) {
			return l.release(context.WithoutCancel(ctx)) == nil
		}
		if ctx.Err() != nil {
			return false // requests are in flight, so the next gateway has to wait for TakeoverTime
		}
		l.mu.Lock()
		due := time.Since(l.since) >= RenewInterval
		l.mu.Unlock()
		if due {
			failure = l.renew(ctx) // it is retried on the next tick
		}
		if !l.IsValid() {
			l.lose()
			return false
		}
	}
}

// endIfUnused ends the lease if no sender has used it for KeepTime and no request can still arrive, and reports
// whether it did. If now is set, it does not wait for KeepTime.
func (l *Lease) endIfUnused(now bool) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	idle := !l.used && l.isQuiet(time.Now())
	valid := time.Now().Before(l.until())
	due := now || time.Since(l.unusedSince) >= KeepTime
	l.ended = idle && valid && due
	return l.ended
}

// release frees the entry. It makes only one attempt, because a second write could arrive late and free the
// next holder's entry.
func (l *Lease) release(ctx context.Context) error {
	l.writing <- struct{}{}
	defer func() { <-l.writing }()
	l.mu.Lock()
	e := l.entry
	l.lateUntil = time.Now().Add(TakeoverTime) // if the write fails, this gateway waits like any other
	l.mu.Unlock()
	e.Holder = ""
	e.Count++
	e.Resumable = false
	ctx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	return l.register.Write(ctx, e)
}

// lose ends the lease and notifies the sender that is using it.
func (l *Lease) lose() {
	l.mu.Lock()
	l.ended = true
	lost := l.onLost
	l.mu.Unlock()
	if lost != nil {
		lost()
	}
}
