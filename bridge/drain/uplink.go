package drain

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"time"

	"cistern/bridge/status"
	"cistern/gossip/base/retry"
)

// UplinkState is the state of a Sink's connection to the centre. While it is connected, UplinkState also
// holds a T: the connection, or the cluster's metadata.
//
// Sink.Run updates the uplink with Become and Up, and checks the centre again after Wake. Sink.Open waits for the
// current T (Await) or for a newer one (Refresh). UplinkState logs when the connection goes up or down, but not each
// attempt.
//
// Init comes first. After it all methods may be called from any goroutine.
type UplinkState[T any] struct {
	now    func() time.Time
	logger *slog.Logger
	wake   chan struct{} // gets a value after RetryNow

	mu        sync.Mutex
	state     status.Uplink
	use       T             // valid while the uplink is up
	logged    string        // the last state in the log: up or down
	responses uint64        // number of calls of Up
	changed   chan struct{} // closed and replaced on every change
}

// Init initialises the uplink with state off. u has the fields that are known without a connection, such as
// Brokers.
func (s *UplinkState[T]) Init(now func() time.Time, logger *slog.Logger, u status.Uplink) {
	s.now, s.logger, s.state = now, logger, u
	s.state.State, s.state.Since = status.UplinkOff, now()
	s.wake, s.changed = make(chan struct{}, 1), make(chan struct{})
}

// Status returns a copy of the state.
func (s *UplinkState[T]) Status() status.Uplink {
	s.mu.Lock()
	defer s.mu.Unlock()
	u := s.state
	u.Brokers = slices.Clone(u.Brokers)
	return u
}

// Become sets a state other than up, and removes the T. err is the reason, or nil.
func (s *UplinkState[T]) Become(state string, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var none T
	s.use = none
	if err != nil {
		s.state.LastError, s.state.LastErrorAt = reasonText(err), s.now()
	}
	if state == status.UplinkDown && s.logged != state {
		s.logged = state
		s.logger.Warn("uplink is down", "error", reasonText(err))
	}
	s.enter(state)
}

// Up sets the state to up after an answer of the centre, and stores the T for Await. learn updates the status. log
// has more keys and values for the log line, which is written only if the uplink was not up.
func (s *UplinkState[T]) Up(use T, learn func(*status.Uplink), log ...any) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.use = use
	s.responses++
	s.state.LastResponse = s.now()
	learn(&s.state)
	if s.logged != status.UplinkUp {
		s.logged = status.UplinkUp
		s.logger.Info("uplink is up", log...)
	}
	s.enter(status.UplinkUp)
}

// enter changes the state and wakes all waiting goroutines. The caller holds s.mu.
func (s *UplinkState[T]) enter(state string) {
	if s.state.State != state {
		s.state.State, s.state.Since = state, s.now()
		if state == status.UplinkUp {
			s.state.Ups++
		}
	}
	close(s.changed)
	s.changed = make(chan struct{})
}

// Responded updates LastResponse.
func (s *UplinkState[T]) Responded() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state.LastResponse = s.now()
}

// RetryNow asks Sink.Run to check the centre now. Several calls may count as one.
func (s *UplinkState[T]) RetryNow() { retry.Wake(s.wake) }

// Wake returns a channel that gets a value after RetryNow. Only Sink.Run reads it.
func (s *UplinkState[T]) Wake() <-chan struct{} { return s.wake }

// Current returns the T without waiting. up is false if there is none.
func (s *UplinkState[T]) Current() (use T, up bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.use, s.state.State == status.UplinkUp
}

// Await waits until the uplink is up, and returns the T. It returns an error only when ctx ends.
func (s *UplinkState[T]) Await(ctx context.Context) (T, error) { return s.await(ctx, 0) }

// Refresh calls RetryNow, and waits for a T that is newer than the current one.
func (s *UplinkState[T]) Refresh(ctx context.Context) (T, error) {
	s.mu.Lock()
	before := s.responses
	s.mu.Unlock()
	s.RetryNow()
	return s.await(ctx, before)
}

// await waits until the uplink is up and has had more answers than before.
func (s *UplinkState[T]) await(ctx context.Context, before uint64) (T, error) {
	for {
		s.mu.Lock()
		use, changed := s.use, s.changed
		ready := s.state.State == status.UplinkUp && s.responses > before
		s.mu.Unlock()
		if ready {
			return use, nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			var none T
			return none, ctx.Err()
		}
	}
}
