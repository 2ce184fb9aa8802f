package source

import (
	"context"
	"time"

	"cistern/bridge/auth"
	"cistern/bridge/auth/certs"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/topicmap"
	"cistern/bridge/problem"
	"cistern/bridge/record"
)

// Limits of a source.
const (
	DefaultWindow  = 1000    // messages in the window
	MaxWindowBytes = 4 << 20 // total size of the topics, properties and payloads in the window
	MaxTopics      = 256     // rules in Config.Topics
)

// Config describes a source's broker and how to read from it. Package agent/config validates the values.
type Config struct {
	Name             string          `toml:"name"`      // of the bridge
	URL              string          `toml:"url"`       // mqtt://host[:1883] or mqtts://host[:8883]
	ClientID         string          `toml:"client_id"` // identifies the session at the broker; must be stable and unique
	User             string          `toml:"user"`
	PasswordFile     string          `toml:"password_file"`
	Topics           topicmap.Rules  `toml:"topics"`     // the source subscribes to the inbound ones
	KeepAlive        time.Duration   `toml:"keep_alive"` // 0 means 30 s
	Window           int             // maximum number of unacknowledged messages; 0 means DefaultWindow
	Protocol         client.Protocol `toml:"protocol"`
	CleanSession     bool            `toml:"clean_session"`      // the broker keeps no messages while the source is disconnected
	ALPN             string          `toml:"alpn"`               // see client.Config
	FallbackURLs     []string        `toml:"fallback_urls"`      // see client.Config
	RemoteStateTopic string          `toml:"remote_state_topic"` // see client.Session
	TLS              certs.Client    `toml:"tls"`

	Dial   client.Dialer
	Origin record.Origin // recognizes the site's own messages
	// Permissions decides only whether the broker may send replayed records; see [auth.MirrorTopic]. If nil, it may not.
	Permissions auth.Permissions
	Keeper      Keeper                // nil if the Appender takes any amount of rejected messages
	Report      func(problem.Problem) // is told of rejected messages; may be nil
}

// clientConfig returns the configuration for a new connection, with the current password and certificates.
func (s *Source) clientConfig() (client.Config, error) {
	c := &s.config
	p := client.Config{ClientID: c.ClientID, User: c.User, Password: s.creds.Password(), TLS: s.creds.TLS(), ALPN: c.ALPN, Dial: c.Dial,
		Timeout: s.timing.connect, Fallbacks: c.FallbackURLs}
	err := p.SetURL(c.URL)
	return p, err
}

// Session returns the fields of the source's CONNECT. It implements client.Subscriber.
func (s *Source) Session() client.Session {
	session := client.Session{Expiry: client.NeverExpires, KeepAlive: s.timing.keepAlive, ReceiveMaximum: s.config.Window, StateTopic: s.config.RemoteStateTopic}
	if s.config.CleanSession {
		session.Expiry = 0
	}
	return session
}

// IsReachable reports whether a connection to the broker can be opened. It sends no CONNECT, which would take the session
// from the gateway that has it.
func (s *Source) IsReachable(ctx context.Context) bool {
	broker, err := s.clientConfig()
	if err != nil {
		return false
	}
	conn, err := broker.Open(ctx)
	if err != nil {
		return false
	}
	conn.Close()
	return true
}
