package source

import (
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/mqtt/client"
	"cistern/gossip/base/human"
)

// Status is the status of a source, as shown by `cistern status --json`. The counters start at zero when the
// process starts.
type Status struct {
	URL            string          `json:"url"`
	Connected      bool            `json:"connected"`
	ConnectedSince time.Time       `json:"connected_since,omitzero"`
	Protocol       client.Protocol `json:"protocol,omitempty"` // protocol of the last connection
	SessionPresent bool            `json:"session_present"`    // the broker had kept the session when the gateway connected
	SessionsLost   int64           `json:"sessions_lost"`      // sessions that the broker has lost, along with their queued messages
	Subscriptions  []Subscription  `json:"subscriptions"`

	Error     string `json:"error,omitempty"` // LastError while disconnected, otherwise the reason that storing is blocked
	LastError string `json:"-"`               // never cleared
	Waiting   string `json:"-"`               // why the gateway cannot store messages at the moment, or ""

	Received        int64  `json:"received"`
	Committed       int64  `json:"messages"`
	SkippedRetained int64  `json:"skipped_retained"` // sent by the broker after SUBSCRIBE, with a value that the site already has
	Returned        int64  `json:"returned"`         // the site's own records, which are not stored again
	Rejected        int64  `json:"rejected"`         // acknowledged messages that cannot become a record
	DroppedQoS0     int64  `json:"dropped_qos0"`     // QoS 0 messages that the gateway rejected
	LastRejected    string `json:"last_rejected,omitempty"`
	InWindow        int    `json:"in_window"` // unacknowledged messages

	Loop         string `json:"loop,omitempty"` // set if the site's own records may come back unrecognized
	isFromCentre bool   // applies to the last connection
}

// Subscription is a topic filter and the broker's response to it.
type Subscription struct {
	Filter  string `json:"filter"`
	Granted bool   `json:"granted"`
	QoS     byte   `json:"qos"`             // the granted QoS
	Error   string `json:"error,omitempty"` // set if the filter was rejected, or granted only at QoS 0
}

// state holds the data for Status. The counters are atomic rather than guarded by mu, since every message
// updates them.
type state struct {
	received, committed, skipped, returned, rejected, dropped atomic.Int64

	mu     sync.Mutex
	status Status  // without the counters
	window *window // window of the current connection; nil if disconnected
}

// Status returns the current status. It may be called at any time.
func (s *Source) Status() Status {
	s.state.mu.Lock()
	defer s.state.mu.Unlock()
	st := s.state.status
	st.Subscriptions = append([]Subscription{}, st.Subscriptions...) // non-nil, so that it is not encoded as null in JSON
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
	st.Returned, st.Loop = s.state.returned.Load(), s.loopWarning(st.Protocol, st.isFromCentre)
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

// setWaiting records why the gateway cannot store messages at the moment, or "" if it can.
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
