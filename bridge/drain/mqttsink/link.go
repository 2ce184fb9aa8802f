package mqttsink

import (
	"context"
	"fmt"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/mqtt/client"
)

// receiveMax is the number of messages that an MQTT 5 broker may send on a link before they are acknowledged.
const receiveMax = 32

// Resume waits until the uplink is up. Then it opens another connection, with a session that the broker keeps for ever.
func (s *Sink) Resume(ctx context.Context, clientID string) (*client.Link, error) {
	// The drain knows the broker's version. Attempts with this client id would hide that a session was lost.
	up, err := s.uplink.Await(ctx)
	if err != nil {
		return nil, err
	}
	return s.openLink(ctx, clientID, up.mqtt.Protocol, client.NeverExpires)
}

// ResumeV5 connects with MQTT 5, and a session that outlasts the connection by expiry. It does not need Run.
func (s *Sink) ResumeV5(ctx context.Context, clientID string, expiry time.Duration) (*client.Link, error) {
	return s.openLink(ctx, clientID, client.V5, expiry)
}

func (s *Sink) openLink(ctx context.Context, clientID string, p client.Protocol, expiry time.Duration) (*client.Link, error) {
	broker, err := s.settings()
	if err != nil {
		return nil, err
	}
	broker.ClientID = clientID
	c, err := broker.Connect(ctx, p, client.Session{Expiry: expiry, KeepAlive: s.cfg.KeepAlive, ReceiveMaximum: receiveMax})
	if err != nil {
		return nil, fmt.Errorf("connecting to %s as client %q: %w", s.broker.Address, clientID, withHint(err))
	}
	return c.Link(s.timing.ping, s.timing.answer), nil
}

// withClientID returns a sink with the settings of s, for another connection. It is not run.
func (s *Sink) withClientID(id string) *Sink {
	own := &Sink{cfg: s.cfg, broker: s.broker, timing: s.timing}
	own.cfg.ClientID, own.cfg.StateTopic = id, ""
	own.uplink.Init(time.Now, s.cfg.Logger, drain.Uplink{})
	return own
}
