package source

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/incident"
)

// transport is the sending side of a connection: see native.go and paho.go. The receiving side calls connection.handle.
type transport interface {
	// subscribe sends a SUBSCRIBE for each request, all at once. The channel gets the reason codes of the last one.
	subscribe(requests ...request) (<-chan []byte, error)
	// ack acknowledges messages. It has no effect if the connection has ended.
	ack(messages []*inbound)
	// close ends the connection. If clean is set, the broker first gets DISCONNECT, and time to read the acknowledgments.
	close(clean bool)
}

// inbound is a message from the broker. It owns its memory.
type inbound struct {
	packet.Publish
	size int    // in bytes
	ack  func() // only with paho

	// mayBeSnapshot: the broker may have sent it only because of a SUBSCRIBE. See snapshots.
	mayBeSnapshot bool
}

// connection is the source's state for one connection to the broker. The next connection may use the packet ids again for other
// messages, so nothing of an old connection may send acknowledgments on it.
type connection struct {
	*Source
	window    *window
	snapshots snapshots

	// Constant once ready is closed.
	transport
	protocol  client.Protocol
	hasIDs    bool // the broker supports subscription identifiers
	isResumed bool // the broker had kept the session
	maxQoS    byte
	ready     chan struct{}

	isShared     bool // the uplink publishes on this connection
	isFromCentre bool // the broker is the upstream

	// ctx ends with the connection; its cause is the reason. No
	// message is put into the window or appended after that.
	ctx  context.Context
	fail context.CancelCauseFunc // ends the connection
}

func newConnection(ctx context.Context, s *Source) *connection {
	c := &connection{Source: s, window: newWindow(s.config.Window), maxQoS: 2, ready: make(chan struct{})}
	c.ctx, c.fail = context.WithCancelCause(ctx)
	c.window.onStored = func() { s.state.committed.Add(1) }
	c.window.onLostQoS0 = c.dropQoS0
	c.window.onFailed = func(err error) { c.fail(fmt.Errorf("commit: %w", err)) }
	s.state.setWindow(c.window)
	return c
}

// opened is a connection that the broker has accepted, and that nobody reads yet.
type opened struct {
	start      func() // makes it the transport of the connection
	disconnect func()
}

// open connects with the best protocol that the broker accepts.
func (c *connection) open() error {
	settings, err := c.settings()
	if err != nil {
		return err
	}
	var sessions []bool // "session present" of each accepted attempt. A probe leaves a session behind, so only the first one counts
	o, err := client.Negotiate(c.config.Protocol.Candidates(true), func(p client.Protocol) (o opened, err error) {
		var isPresent bool
		if p == client.V5 {
			o, isPresent, err = c.dialNative(&settings)
		} else {
			o, isPresent, err = c.dialPaho(&settings, p)
		}
		if err == nil {
			sessions = append(sessions, isPresent)
		}
		return o, err
	}, func(o opened) { o.disconnect() })
	if err != nil {
		return fmt.Errorf("connect: %w%s", err, advice(err))
	}
	o.start()
	c.setConnected(sessions[0])
	return nil
}

// advice returns the options to check if the broker has rejected a connection with err, or "".
func advice(err error) string {
	r, ok := errors.AsType[*client.Rejection](err)
	if !ok {
		return ""
	}
	switch r.Reason {
	case packet.BadUserNameOrPassword, packet.NotAuthorized:
		return ": check user, password_file and the broker's access list"
	case packet.ClientIdentifierNotValid:
		return ": check client_id"
	}
	return ""
}

// run subscribes, and stores messages until the connection ends. It returns the reason.
func (c *connection) run() error {
	var feeding, acking sync.WaitGroup
	ackCtx, stopAcks := context.WithCancel(context.Background())
	defer stopAcks()
	feeding.Go(c.feed)
	acking.Go(func() { c.acknowledge(ackCtx) })

	c.fail(c.subscribeAll())
	feeding.Wait()
	err := context.Cause(c.ctx)
	isClean := c.isStopped(err)
	if isClean { // wait for running commits, and acknowledge them
		defer time.AfterFunc(c.timing.lastAcks, stopAcks).Stop()
	} else {
		stopAcks()
		c.close(false) // an acknowledgment may be stuck in a write
	}
	c.window.finish()
	acking.Wait()
	if isClean {
		c.close(true)
	}
	return err
}

// isStopped reports whether a connection that has ended with err was stopped by the gateway, and did not fail.
func (c *connection) isStopped(err error) bool {
	return c.running.Err() != nil || errors.Is(err, context.Canceled)
}

// setConnected updates the status and the log, and lets messages in. present is the flag of CONNACK: the broker has kept the session.
func (c *connection) setConnected(present bool) {
	lost := c.hadSession && !present
	c.hadSession, c.isResumed = !c.config.CleanSession, present
	c.state.set(func(s *Status) {
		s.ConnectedSince, s.SessionPresent = time.Now(), present
		s.Protocol, c.state.isFromCentre = string(c.protocol), c.isFromCentre
		if lost {
			s.SessionsLost++
		}
	})
	c.log.Info("connected to external broker", "client_id", c.config.ClientID, "protocol", c.protocol, "session_present", present)
	if lost {
		c.log.Warn("the broker has lost the session of this gateway, with all queued messages: check its persistence, autosave_interval and session expiry", incident.MessagesMissed.Attr())
	}
	close(c.ready)
}
