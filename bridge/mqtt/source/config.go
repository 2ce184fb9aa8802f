package source

import (
	"cistern/bridge/certs"
	"cistern/bridge/mqtt/pahoconn"
)

// Limits of a source.
const (
	WindowMax      = 65535   // messages in the window: the number of packet ids in MQTT
	WindowBytesMax = 4 << 20 // topics and payloads in the window
	TopicsMax      = 256     // topic filters, all in one SUBSCRIBE
)

// Values of Config.Retained, for retained messages that the broker sends after SUBSCRIBE.
const (
	RetainedSkip   = "skip"   // acknowledge, don't store
	RetainedIngest = "ingest" // store after every connect
)

// Config has the broker of a source and the settings for it. agent/config checks the values.
type Config struct {
	URL          string       `toml:"url"`       // mqtt://host[:1883] or mqtts://host[:8883]
	ClientID     string       `toml:"client_id"` // identifies the session at the broker: must not change, and only this gateway may use it
	User         string       `toml:"user"`
	PasswordFile string       `toml:"password_file"`
	Topics       []string     `toml:"topics"` // topic filters, all subscribed with QoS
	QoS          byte         `toml:"qos"`
	Retained     string       `toml:"retained"` // RetainedSkip or RetainedIngest
	Window       int          `toml:"window"`   // unacknowledged messages
	TLS          certs.Client `toml:"tls"`
}

// settings returns the settings of a new connection, with the present password and certificates.
func (s *Source) settings() (pahoconn.Config, error) {
	c := &s.config
	p := pahoconn.Config{ClientID: c.ClientID, User: c.User, Password: s.login.Password(), TLS: s.login.TLS(), Dial: s.dialNet,
		Timeout: s.timing.connect, CloseTimeout: s.timing.disconnect}
	err := p.SetURL(c.URL)
	return p, err
}
