package status

import (
	"time"
)

// Device is an MQTT client that is connected to this gateway, or that is offline but has a session.
type Device struct {
	Client    string    `json:"client"`
	User      string    `json:"user,omitempty"`
	Address   string    `json:"address,omitempty"`
	Connected bool      `json:"connected"`
	Seen      time.Time `json:"seen,omitzero"` // time of the last packet or disconnect; zero if unknown
	Messages  int64     `json:"messages"`      // received on this connection
	QoS       []int     `json:"qos,omitempty"` // QoS levels of those messages, ascending
	Rate      float64   `json:"rate"`          // messages per second over roughly the last minute
}

// MQTTSource is the state of an MQTT source, as shown by `cistern status --json`. The counters are reset
// when the process starts.
type MQTTSource struct {
	URL            string               `json:"url"`
	Connected      bool                 `json:"connected"`
	ConnectedSince time.Time            `json:"connected_since,omitzero"`
	Protocol       string               `json:"protocol,omitempty"` // used by the last connection
	SessionPresent bool                 `json:"session_present"`    // the broker still had the session when the gateway connected
	SessionsLost   int64                `json:"sessions_lost"`      // sessions that the broker lost, along with their queued messages
	Subscriptions  []SourceSubscription `json:"subscriptions"`

	Error     string `json:"error,omitempty"` // LastError while disconnected, otherwise Waiting
	LastError string `json:"-"`               // never cleared
	Waiting   string `json:"-"`               // why the gateway cannot store messages right now, if it cannot

	Received        int64  `json:"received"`
	Committed       int64  `json:"messages"`
	SkippedRetained int64  `json:"skipped_retained"` // retained messages sent after SUBSCRIBE whose value the site already has
	LoopedBack      int64  `json:"looped_back"`      // the site's own records, which are not stored again
	Rejected        int64  `json:"rejected"`         // messages that were acknowledged but cannot be stored as records
	DroppedQoS0     int64  `json:"dropped_qos0"`     // QoS 0 messages that the gateway rejected
	LastRejected    string `json:"last_rejected,omitempty"`
	InWindow        int    `json:"in_window"` // unacknowledged messages

	Loop string `json:"loop,omitempty"` // set if the site's own records could come back unrecognized
}

// SourceSubscription is one of a source's topic filters, with the broker's response to it.
type SourceSubscription struct {
	Filter  string `json:"filter"`
	Granted bool   `json:"granted"`
	QoS     byte   `json:"qos"`             // the granted QoS
	Error   string `json:"error,omitempty"` // set if the filter was rejected or granted only QoS 0
}
