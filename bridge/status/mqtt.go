package status

import (
	"hash/crc32"
	"time"
)

// Device is an MQTT client that is connected to this gateway, or that is not connected to any gateway in the site.
// If only its session is known, as after a restart, it has just Client, User, Seen, Absence and Persistent.
type Device struct {
	Client    string    `json:"client"`
	User      string    `json:"user,omitempty"`
	Address   string    `json:"address,omitempty"`
	Connected bool      `json:"connected"`
	Seen      time.Time `json:"seen,omitzero"` // time of the last packet or disconnect, so an offline device is offline since then; zero if unknown
	Messages  int64     `json:"messages"`      // received on this connection
	QoS       []int     `json:"qos,omitempty"` // QoS levels of those messages, ascending
	Rate      float64   `json:"rate"`          // messages per second over roughly the last minute

	// These cover its earlier connections too.
	Published      time.Time `json:"published,omitzero"`        // time of its last message, to within a second; pings don't count; zero if none is known
	PublishedStale bool      `json:"published_stale,omitempty"` // a gateway that went down may have received later ones
	Silent         bool      `json:"silent,omitempty"`          // it is connected, but has not published for far longer than ever before
	Topics         []string  `json:"topics,omitempty"`          // at most MaxDeviceTopics that it published to, starting with those of its latest connection
	MoreTopics     bool      `json:"more_topics,omitempty"`     // it has others, or some that are too long to be listed

	// Fingerprints identify its last message on each of Topics. They are set only if the device's details were requested.
	Fingerprints []Fingerprint `json:"fingerprints,omitempty"`

	// Script is the same for offline clients that seem to be runs of one program, which takes a new client ID each
	// time. A list shows only the latest run. The value is opaque, and "" for all other clients.
	Script string `json:"script,omitempty"`

	Since            time.Time `json:"since,omitzero"`     // start of the current or last connection
	Protocol         string    `json:"protocol,omitempty"` // its MQTT version: 3.1, 3.1.1 or 5.0
	KeepAliveSeconds int       `json:"keep_alive_seconds"` // 0 if it has none
	Persistent       bool      `json:"persistent"`         // it has a session that outlives the connection

	Absence        string     `json:"absence,omitempty"`        // one of the Absence constants; "" while connected
	LastGateway    string     `json:"last_gateway,omitempty"`   // of an offline device
	LastDisconnect Disconnect `json:"last_disconnect,omitzero"` // also for a device that has reconnected; zero if none is known
	SleepSeconds   int64      `json:"sleep_seconds,omitempty"`  // usual time between its connections, if it keeps a schedule

	Session *Session `json:"session,omitempty"` // set only if the device's details were requested
}

// MaxDeviceTopics limits Device.Topics.
const MaxDeviceTopics = 8

// Fingerprint identifies a client's message in the logs, whose records do not name their publisher.
type Fingerprint struct {
	Topic    string    `json:"topic"`
	Time     time.Time `json:"time"`     // the record's timestamp
	Checksum uint32    `json:"checksum"` // of the payload
}

// Fingerprint returns that of the device's last message on a topic, or the zero value.
func (d *Device) Fingerprint(topic string) Fingerprint {
	for _, f := range d.Fingerprints {
		if f.Topic == topic {
			return f
		}
	}
	return Fingerprint{}
}

// ChecksumBits is the size of a Fingerprint's checksum. It only has to tell apart the messages on one topic in one millisecond.
const ChecksumBits = 22

// Checksum returns Fingerprint.Checksum for a payload. Every message pays for it, so it reads only the beginning.
func Checksum(payload []byte) uint32 {
	const maxBytes = 256
	return crc32.Update(uint32(len(payload)), crc32.IEEETable, payload[:min(len(payload), maxBytes)]) & (1<<ChecksumBits - 1)
}

// Values of Device.Absence.
const (
	AbsenceUnexpected = "unexpected" // it died, or has missed its schedule
	AbsenceExpected   = "expected"   // it said goodbye, is asleep, or was dismissed
	AbsenceTransient  = "transient"  // likewise, but it stayed only briefly or had a generated client ID
)

// Disconnect is the end of a connection.
type Disconnect struct {
	Time   time.Time `json:"time"`
	Reason string    `json:"reason"` // in plain words, such as "keep-alive timeout"; details may follow a colon
}

// Session holds the subscriptions and the queue of a device.
type Session struct {
	Unknown bool `json:"unknown,omitempty"` // the session can't be read right now, so the other fields are meaningless

	Subscriptions []Subscription `json:"subscriptions"` // sorted by filter
	InFlight      int            `json:"in_flight"`     // messages that were sent to the device, but not acknowledged

	// Queued counts the messages that have yet to be sent to the device, except retained messages and those of
	// shared subscriptions. If Incomplete is set, there may be more: the count stopped early, or a partition is
	// unavailable.
	Queued     int64 `json:"queued"`
	Incomplete bool  `json:"incomplete,omitempty"`
}

// Subscription is one of a device's topic filters.
type Subscription struct {
	Filter string `json:"filter"`
	QoS    byte   `json:"qos"`
}

// BridgeOutbound describes the messages that a bridge has sent since it started on this gateway.
type BridgeOutbound struct {
	Sent     int64 `json:"sent"`
	Lag      int64 `json:"lag"`      // records that the bridge has yet to pass, whether or not they match its rules
	Unqueued int64 `json:"unqueued"` // messages that had expired, or that don't wait during an outage
	Denied   int64 `json:"denied"`   // messages that the broker does not accept
	Missed   int64 `json:"missed"`   // records that were gone before the bridge could read them

	Stalled  string `json:"stalled,omitempty"`   // why the next message has failed
	Limited  string `json:"limited,omitempty"`   // which limit in [uplink] keeps the bridge from sending
	NoRetain bool   `json:"no_retain,omitempty"` // the broker rejects retained messages, so they are sent without the flag
}

// BridgeInbound describes the messages that a bridge has received since it started on this gateway.
type BridgeInbound struct {
	Connected      bool                 `json:"-"`
	ConnectedSince time.Time            `json:"connected_since,omitzero"`
	Protocol       string               `json:"protocol,omitempty"` // used by the last connection
	SessionPresent bool                 `json:"session_present"`    // the broker still had the session when the gateway connected
	SessionsLost   int64                `json:"sessions_lost"`      // sessions that the broker lost, along with their queued messages
	Subscriptions  []BridgeSubscription `json:"subscriptions"`

	Error     string `json:"-"` // LastError while disconnected, otherwise Waiting
	LastError string `json:"-"` // never cleared
	Waiting   string `json:"-"` // why the gateway cannot store messages right now, if it cannot

	Received        int64  `json:"received"`
	Committed       int64  `json:"messages"`
	SkippedRetained int64  `json:"skipped_retained"` // retained messages sent after SUBSCRIBE whose value the site already has
	Unmatched       int64  `json:"unmatched"`        // messages that no rule lets in
	LoopedBack      int64  `json:"looped_back"`      // the site's own records, which are not stored again
	Rejected        int64  `json:"rejected"`         // messages that can't be stored in their stream
	DroppedQoS0     int64  `json:"dropped_qos0"`     // QoS 0 messages that the gateway rejected
	LastRejected    string `json:"last_rejected,omitempty"`
	InWindow        int    `json:"in_window"` // unacknowledged messages

	Loop string `json:"loop,omitempty"` // set if the site's own records could come back unrecognized
}

// BridgeSubscription is one of a bridge's topic filters, with the broker's response to it.
type BridgeSubscription struct {
	Filter  string `json:"filter"`
	Granted bool   `json:"granted"`
	QoS     byte   `json:"qos"`             // the granted QoS
	Error   string `json:"error,omitempty"` // set if the filter was rejected or granted only QoS 0
}
