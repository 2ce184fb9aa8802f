package drain

import (
	"context"
	"errors"
	"log/slog"
	"slices"
	"sync"
	"syscall"
	"time"

	"cistern/bridge/status"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
)

// UplinkState tracks the state of a [Sink]'s connection to the upstream. While the uplink is up, it also
// holds a value of type T, such as the connection or the cluster's metadata.
//
// Sink.Run updates the state with [UplinkState.SetState] and [UplinkState.Up], and checks the upstream again
// whenever [UplinkState.Sleep] returns. Sink.Open waits for the current value with Await, or for a newer one
// with Refresh. UplinkState logs when the connection goes up or down, but not every connection attempt.
//
// Init must be called first. After that, all methods are safe for concurrent use.
type UplinkState[T any] struct {
	Name string // for the log; Init sets it to "uplink"

	now    func() time.Time
	logger *slog.Logger
	wake   chan struct{} // signaled by RetryNow

	mu        sync.Mutex
	state     status.Uplink
	conn      T             // valid while the uplink is up
	logged    string        // the state that was logged last: up or down
	responses uint64        // number of calls to Up
	changed   chan struct{} // closed and replaced on every change
}

// Init initializes the uplink in the off state. u provides the fields that are known without a connection,
// such as Brokers.
func (s *UplinkState[T]) Init(now func() time.Time, logger *slog.Logger, u status.Uplink) {
	s.Name = "uplink"
	s.now = now
	s.logger = logger
	s.state = u
	s.state.State = status.UplinkOff
	s.state.Since = now()
	s.wake = make(chan struct{}, 1)
	s.changed = make(chan struct{})
}

// Status returns a copy of the state.
func (s *UplinkState[T]) Status() status.Uplink {
	s.mu.Lock()
	defer s.mu.Unlock()
	u := s.state
	u.Brokers = slices.Clone(u.Brokers)
	return u
}

// SetState sets any state other than up, and clears the held value. err is the reason, and may be nil.
func (s *UplinkState[T]) SetState(state string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var none T
	s.conn = none
	if err != nil {
		s.state.LastError = reasonText(err)
	}
	if state == status.UplinkDown && s.logged != state {
		s.logged = state
		s.logger.Warn(s.Name+" is down", "error", reasonText(err))
	}
	s.enter(state)
}

// Up marks the uplink as up after a response from the upstream, and stores conn for Await. It calls update to
// fill in the status. log holds additional key-value pairs for the log line, which is written only if the
// uplink was not already up.
func (s *UplinkState[T]) Up(conn T, update func(*status.Uplink), log ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.conn = conn
	s.responses++
	update(&s.state)
	if s.logged != status.UplinkUp {
		s.logged = status.UplinkUp
		s.logger.Info(s.Name+" is up", log...)
	}
	s.enter(status.UplinkUp)
}

// enter changes the state and wakes all waiting goroutines. The caller holds s.mu.
func (s *UplinkState[T]) enter(state string) {
	if s.state.State != state {
		s.state.State = state
		s.state.Since = s.now()
		if state == status.UplinkUp {
			s.state.Ups++
		}
	}
	close(s.changed)
	s.changed = make(chan struct{})
}

// RetryNow asks Sink.Run to check the upstream immediately. Multiple calls may be coalesced.
func (s *UplinkState[T]) RetryNow() { chans.Wake(s.wake) }

// Sleep blocks for d, or until RetryNow is called or ctx is canceled. Only Sink.Run may call it.
func (s *UplinkState[T]) Sleep(ctx context.Context, d time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, d)
	defer cancel()
	_ = chans.Await(ctx, s.wake)
}

// Current returns the held value without waiting. up is false if there is none.
func (s *UplinkState[T]) Current() (conn T, up bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.conn, s.state.State == status.UplinkUp
}

// Await waits until the uplink is up and returns the held value. It returns ctx.Err() if ctx is canceled
// first.
func (s *UplinkState[T]) Await(ctx context.Context) (T, error) { return s.await(ctx, 0) }

// Refresh calls RetryNow and waits for a value newer than the current one. It returns ctx.Err() if ctx is
// canceled first.
func (s *UplinkState[T]) Refresh(ctx context.Context) (T, error) {
	s.mu.Lock()
	before := s.responses
	s.mu.Unlock()
	s.RetryNow()
	return s.await(ctx, before)
}

// await waits until the uplink is up and its response count exceeds before.
func (s *UplinkState[T]) await(ctx context.Context, before uint64) (T, error) {
	for {
		s.mu.Lock()
		conn := s.conn
		changed := s.changed
		ready := s.state.State == status.UplinkUp && s.responses > before
		s.mu.Unlock()
		if ready {
			return conn, nil
		}
		if err := chans.Await(ctx, changed); err != nil {
			var none T
			return none, err
		}
	}
}

// ReconnectDelay returns how long a sink waits after a connection attempt that began at the given time has failed with
// err. The backoff protects the upstream. An attempt that has timed out has waited already, and one without a route
// has sent nothing, so neither may miss the start of a short contact.
func ReconnectDelay(b *retry.Backoff, began time.Time, err error) time.Duration {
	delay := max(b.Min, b.Next()-time.Since(began))
	if errors.Is(err, syscall.ENETUNREACH) {
		return min(delay, time.Second)
	}
	return delay
}
