package status

import (
	"time"
)

// Device is an MQTT client that is connected to this gateway, or that has a session and is away.
type Device struct {
	Client    string    `json:"client"`
	User      string    `json:"user,omitempty"`
	Address   string    `json:"address,omitempty"`
	Connected bool      `json:"connected"`
	Seen      time.Time `json:"seen,omitzero"` // last packet, or end of the last connection; zero if that is not known
	Messages  int64     `json:"messages"`      // received on this connection
	QoS       []int     `json:"qos,omitempty"` // levels of these messages, ascending
	Rate      float64   `json:"rate"`          // messages a second, over about the last minute
}

// SourceStatus is the status of a source in `cistern status --json`. The counters begin at the start of the process.
type SourceStatus struct {
	URL            string         `json:"url"`
	Connected      bool           `json:"connected"`
	ConnectedSince time.Time      `json:"connected_since,omitzero"`
	Protocol       string         `json:"protocol,omitempty"` // of the last connection
	SessionPresent bool           `json:"session_present"`    // the broker had kept the session when the gateway connected
	SessionsLost   int64          `json:"sessions_lost"`      // sessions that the broker has lost, with their queued messages
	Subscriptions  []Subscription `json:"subscriptions"`

	Error     string `json:"error,omitempty"` // LastError while not connected, else Waiting
	LastError string `json:"-"`               // not cleared
	Waiting   string `json:"-"`               // the reason if the gateway can't store messages now

	Received        int64  `json:"received"`
	Committed       int64  `json:"messages"`
	SkippedRetained int64  `json:"skipped_retained"` // sent by the broker after SUBSCRIBE, with a value that the site has
	LoopedBack      int64  `json:"looped_back"`      // the site's own records, which are not stored again
	Rejected        int64  `json:"rejected"`         // acknowledged messages that can't become a record
	DroppedQoS0     int64  `json:"dropped_qos0"`     // QoS 0 messages that the gateway has refused
	LastRejected    string `json:"last_rejected,omitempty"`
	InWindow        int    `json:"in_window"` // unacknowledged messages

	Loop string `json:"loop,omitempty"` // set if the site's own records may come back without being recognised
}

// Subscription is a topic filter with the broker's answer.
type Subscription struct {
	Filter  string `json:"filter"`
	Granted bool   `json:"granted"`
	QoS     byte   `json:"qos"`             // the granted QoS
	Error   string `json:"error,omitempty"` // set if the filter was refused, or granted only with QoS 0
}
