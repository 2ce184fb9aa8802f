package source

import (
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
)

// state has the data for Status. The counters are atomic, not behind mu, since each message changes them.
type state struct {
	received, committed, skipped, returned, rejected, dropped atomic.Int64

	mu           sync.Mutex
	status       Status  // without the counters
	isFromCentre bool    // of the last connection
	window       *window // of the present connection; nil: not connected
}

// Status returns the present status. It may be called at any time.
func (s *Source) Status() Status {
	s.state.mu.Lock()
	defer s.state.mu.Unlock()
	st := s.state.status
	st.Subscriptions = append([]Subscription{}, st.Subscriptions...) // not nil, which would be null in JSON
	st.Connected, st.Error = !st.ConnectedSince.IsZero(), st.Waiting
	if !st.Connected {
		st.Error = human.OneLine(st.LastError)
	}
	if s.state.window != nil {
		st.InWindow = s.state.window.len()
	}
	st.Received = s.state.received.Load()
	st.Committed = s.state.committed.Load()
	st.SkippedRetained = s.state.skipped.Load()
	st.Returned, st.Loop = s.state.returned.Load(), s.loopWarning(client.Protocol(st.Protocol), s.state.isFromCentre)
	st.Rejected = s.state.rejected.Load()
	st.DroppedQoS0 = s.state.dropped.Load()
	return st
}

func (s *state) set(change func(*Status)) {
	s.mu.Lock()
	defer s.mu.Unlock()
	change(&s.status)
}

func (s *state) setWindow(w *window) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.window = w
}

func (s *state) setError(err error) {
	s.set(func(status *Status) { status.LastError = err.Error() })
}

// setWaiting sets the reason why the gateway can't store messages now, "" if it can.
func (s *state) setWaiting(reason string) { s.set(func(status *Status) { status.Waiting = reason }) }

func (s *state) isWaiting() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.status.Waiting != ""
}

func (s *state) setDisconnected() {
	s.set(func(status *Status) {
		status.ConnectedSince, status.SessionPresent, status.Subscriptions, status.Waiting = time.Time{}, false, nil, ""
	})
	s.setWindow(nil)
}

// These types are declared in package status, which clients of the admin API import.
type (
	Status       = status.SourceStatus
	Subscription = status.Subscription
)
