package mqtt

import (
	"context"
	"testing"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
)

// fullSessions is a Store without room. Sessions end with their connection.
type fullSessions struct{ session.Memory }

func (s *fullSessions) Open(ctx context.Context, c *session.Client) (*session.State, error) {
	c.Expiry = 0
	return s.Memory.Open(ctx, c)
}

// There is no room for a session. The client can connect, and the CONNACK has a session expiry of 0.
func TestSessionEndsWithoutRoom(t *testing.T) {
	g := start(t, func(c *setup) { c.Sessions = &fullSessions{} })
	c := g.dial(packet.V5)
	ack := c.sendConnect("valve", keepSession)
	if expiry := ack.Properties.Number(packet.SessionExpiryInterval, 1); ack.Reason != packet.Success || expiry != 0 {
		t.Errorf("got %s, session expiry %d; want success, 0", ack.Reason, expiry)
	}
	var p packet.Disconnect
	p.Properties.SetNumber(packet.SessionExpiryInterval, 3600) // allowed, since CONNECT asked for a session
	c.write(p.AppendTo(nil, packet.V5))
	c.expectClosed()
}

// The CONNACK of MQTT 3.1.1 can't report that the session ends with the connection. So the SUBACK has an error.
func TestSubackWithoutRoom(t *testing.T) {
	g := start(t, func(c *setup) { c.Sessions = &fullSessions{} })
	for v, isRefused := range map[packet.Version]bool{packet.V311: true, packet.V5: false} {
		c, _ := g.resume(v, v.String())
		if r := c.subscribe("a", 1); r.Failed() != isRefused {
			t.Errorf("%s: got %s, want an error: %v", v, r, isRefused)
		}
	}
}

// unsavedSessions is a Store whose sessions are only in memory.
type unsavedSessions struct{ failingSessions }

func (s *unsavedSessions) Open(ctx context.Context, c *session.Client) (*session.State, error) {
	state, err := s.failingSessions.Open(ctx, c)
	if state != nil {
		state.IsUnsaved = true
	}
	return state, err
}

// A subscription that can't be saved gets an error also at the client's next connection.
func TestSubackOfUnsavedSession(t *testing.T) {
	g := start(t, func(c *setup) { c.Sessions = &unsavedSessions{} })
	for n := range 2 {
		c, _ := g.resume(packet.V311, "valve")
		if r := c.subscribe("a", 1); !r.Failed() {
			t.Errorf("connection %d: got %s, want an error", n, r)
		}
		c.leave(packet.Disconnect{})
	}
}
