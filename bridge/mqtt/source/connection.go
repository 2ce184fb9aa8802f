package source

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/status"
	"cistern/gossip/base/incident"
)

// transport is the sending side of a connection; see native.go and paho.go. The receiving side calls
// connection.handle.
type transport interface {
	// subscribe sends one SUBSCRIBE per request, in a single write. The channel receives the reason codes of
	// the last one.
	subscribe(requests ...request) (<-chan []byte, error)
	// ack acknowledges messages. It has no effect if the connection is closed.
	ack(messages []*inbound)
	// close closes the connection. If clean is set, it first sends DISCONNECT and gives the broker time to
	// read the acknowledgments.
	close(clean bool)
}

// inbound is a message from the broker. It owns its memory.
type inbound struct {
	packet.Publish
	size int    // in bytes
	ack  func() // set only with paho

	// mayBeSnapshot means that the broker may have sent the message only in response to a SUBSCRIBE; see
	// snapshots.
	mayBeSnapshot bool

	reason     packet.Reason // for its acknowledgment
	isWithheld bool          // it gets none
}

// connection is the source's state for one connection to the broker. The next connection may reuse the packet
// IDs for other messages, so acknowledgments from an old connection must never be sent on a new one.
type connection struct {
	*Source
	window    *window
	snapshots snapshots

	// These fields do not change once ready is closed.
	transport
	protocol client.Protocol
	hasIDs   bool // the broker supports subscription identifiers
	resumed  bool // the broker had kept the session
	maxQoS   byte
	ready    chan struct{}

	shared         bool // the sink publishes on this connection
	isFromUpstream bool // the broker is the upstream
	// overflowed is set on a shared connection whose window has stayed full. It ignores messages instead of
	// closing, so that the sink can go on.
	overflowed atomic.Bool

	reserveErr    error // see reserve; only feed uses it
	firstWithheld sync.Once

	// ctx is canceled when the connection closes, with the reason as its cause. No message is added to the
	// window or appended after that.
	ctx  context.Context
	fail context.CancelCauseFunc // closes the connection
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

// opened is a connection that the broker has accepted but that is not being read yet.
type opened struct {
	start      func() // installs it as the connection's transport
	disconnect func()
}

// open connects with the best protocol that the broker accepts.
func (c *connection) open() error {
	clientCfg, err := c.clientConfig()
	if err != nil {
		return err
	}
	var sessions []bool // Session Present of each accepted attempt; only the first counts, because a probe leaves a session behind
	o, err := client.Negotiate(c.config.Protocol.Candidates(true), func(p client.Protocol) (o opened, err error) {
		var sessionPresent bool
		if p == client.V5 {
			o, sessionPresent, err = c.dialNative(&clientCfg)
		} else {
			o, sessionPresent, err = c.dialPaho(&clientCfg, p)
		}
		if err == nil {
			sessions = append(sessions, sessionPresent)
		}
		return o, err
	}, func(o opened) { o.disconnect() })
	if err != nil {
		return fmt.Errorf("connect: %w%s", err, hintFor(err))
	}
	o.start()
	c.setConnected(sessions[0])
	return nil
}

// hintFor returns a hint naming the options to check if err is a rejection by the broker, or "" otherwise.
func hintFor(err error) string {
	r, ok := errors.AsType[*client.Rejection](err)
	if !ok {
		return ""
	}
	switch r.Reason {
	case packet.BadUserNameOrPassword, packet.NotAuthorized:
		return ": check user, password_file and the broker's ACL"
	case packet.ClientIdentifierNotValid:
		return ": check client_id"
	}
	return ""
}

// run subscribes and stores messages until the connection closes. It returns the reason.
func (c *connection) run() error {
	var feeding, acking sync.WaitGroup
	ackCtx, stopAcks := context.WithCancel(context.Background())
	defer stopAcks()
	feeding.Go(c.feed)
	acking.Go(func() { c.acknowledge(ackCtx) })

	c.fail(c.subscribeAll())
	feeding.Wait()
	err := context.Cause(c.ctx)
	clean := c.isStopped(err)
	if clean { // wait for in-flight commits and acknowledge them
		defer time.AfterFunc(c.timing.lastAcks, stopAcks).Stop()
	} else {
		stopAcks()
		c.close(false) // an acknowledgment may be stuck in a write
	}
	c.window.finish()
	acking.Wait()
	if clean {
		c.close(true)
	}
	return err
}

// isStopped reports whether a connection that closed with err was stopped by the gateway rather than by a
// failure.
func (c *connection) isStopped(err error) bool {
	return c.running.Err() != nil || errors.Is(err, context.Canceled)
}

// setConnected updates the status, logs the connection and lets messages through. present is the Session
// Present flag from CONNACK.
func (c *connection) setConnected(present bool) {
	lost := c.hadSession && !present
	c.hadSession = !c.config.CleanSession
	c.resumed = present
	c.state.set(func(s *status.BridgeInbound) {
		s.ConnectedSince = time.Now()
		s.SessionPresent = present
		s.Protocol = string(c.protocol)
		c.state.isFromUpstream = c.isFromUpstream
		if lost {
			s.SessionsLost++
		}
	})
	c.log.Info("bridge is reading", "client_id", c.config.ClientID, "protocol", c.protocol, "session_present", present)
	if lost {
		c.log.Warn("the broker has lost this gateway's session, including all queued messages: check its persistence, autosave_interval and session expiry", incident.MessagesMissed.Attr())
	}
	close(c.ready)
}
