package source

import (
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/status"
	"cistern/gossip/base/human"
)

// state holds the data for Status. The counters are atomic rather than guarded by mu, since every message
// updates them.
type state struct {
	received, committed, skipped, returned, unmatched, rejected, dropped atomic.Int64

	mu             sync.Mutex
	status         status.BridgeInbound // without the counters
	isFromUpstream bool                 // applies to the last connection
	window         *window              // window of the current connection; nil if disconnected
}

// Status returns the current status. It may be called at any time.
func (s *Source) Status() status.BridgeInbound {
	s.state.mu.Lock()
	defer s.state.mu.Unlock()
	st := s.state.status
	st.Subscriptions = append([]status.BridgeSubscription{}, st.Subscriptions...) // non-nil, so that it is not encoded as null in JSON
	st.Connected = !st.ConnectedSince.IsZero()
	st.Error = st.Waiting
	if !st.Connected {
		st.Error = human.OneLine(st.LastError)
	}
	if s.state.window != nil {
		st.InWindow = s.state.window.len()
	}
	st.Received = s.state.received.Load()
	st.Committed = s.state.committed.Load()
	st.SkippedRetained = s.state.skipped.Load()
	st.LoopedBack = s.state.returned.Load()
	st.Loop = s.loopWarning(client.Protocol(st.Protocol), s.state.isFromUpstream)
	st.Unmatched = s.state.unmatched.Load()
	st.Rejected = s.state.rejected.Load()
	st.DroppedQoS0 = s.state.dropped.Load()
	return st
}

func (s *state) set(change func(*status.BridgeInbound)) {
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
	s.set(func(status *status.BridgeInbound) { status.LastError = err.Error() })
}

// setBlocked records why the gateway cannot store messages at the moment, or "" if it can.
func (s *state) setBlocked(reason string) {
	s.set(func(status *status.BridgeInbound) { status.Waiting = reason })
}

func (s *state) isBlocked() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.status.Waiting != ""
}

func (s *state) setDisconnected() {
	s.set(func(status *status.BridgeInbound) {
		status.ConnectedSince = time.Time{}
		status.SessionPresent = false
		status.Subscriptions = nil
		status.Waiting = ""
	})
	s.setWindow(nil)
}
