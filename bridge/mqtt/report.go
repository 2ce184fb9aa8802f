package mqtt

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/problem"
)

// Problems returns the reasons why devices or their messages are currently being rejected, most frequent
// first.
func (s *Server) Problems() []problem.Problem {
	list := s.problems.list()
	if s.config.Auth != nil {
		if err := s.config.Auth.Problem(); err != nil {
			list = slices.Insert(list, 0, problem.Problem{Kind: problem.DevicesRejected, Reason: err.Error()})
		}
	}
	return append(list, s.fileProblems(time.Now())...)
}

// address returns the client's IP address. After authentication it may be called from any goroutine.
func (c *conn) address() string { return remoteIP(c.net) }

// report records a problem with the client. It may be called from any goroutine.
func (c *conn) report(t problem.Problem) {
	t.Client = c.client
	t.User = c.user
	t.Address = c.address()
	c.s.problems.add(t)
}

func (s *Server) reportNoMemory() {
	s.problems.add(problem.Problem{Kind: problem.DevicesLimited, Reason: fmt.Sprintf("unfinished messages from all devices have used up their %d MiB of memory", s.limits.MemoryBytes>>20)})
}

// reportRejectedConnect counts and reports a rejected CONNECT.
func (c *conn) reportRejectedConnect(err error) {
	var perr *packet.Error
	if !errors.As(err, &perr) {
		return // the client disconnected, or the server is shutting down
	}
	c.s.count.connectsRejected(reasonLabel(perr.Reason)).Inc()
	switch {
	case perr == packet.ErrNoMemory:
		c.s.reportNoMemory()
	case perr.Reason == packet.QuotaExceeded: // already reported by admitClient
	case perr.Reason == packet.ServerUnavailable: // the fault is the site's, and has its own warnings
	default:
		c.report(problem.Problem{Kind: problem.DevicesRejected, Reason: perr.Detail, Uncertain: perr.Reason == packet.ServerBusy,
			WrongPassword: perr.Reason == packet.BadUserNameOrPassword})
	}
}

// countFailure counts a connection that ended before a successful CONNECT, unless the server was the cause.
func (s *Server) countFailure(c *conn, err error) {
	switch perr, isPacketErr := errors.AsType[*packet.Error](err); {
	case isPacketErr && (perr.Reason == packet.ServerBusy || perr.Reason == packet.QuotaExceeded):
	case errors.Is(err, errEnded), errors.Is(err, errStopping):
	default:
		s.failures.Add(addressOf(c.net.RemoteAddr()), time.Now())
	}
}

// reportPacket reports a packet that caused the connection to be closed.
func (c *conn) reportPacket(err error, h packet.Header, body []byte) {
	perr, _ := errors.AsType[*packet.Error](err)
	switch {
	case perr == errSilentInPacket, perr == errSlowPacket:
		c.report(problem.Problem{Kind: problem.MessagesRejected, Reason: incompletePacket, Uncertain: true})
		return
	case perr == nil, perr.Reason == packet.KeepAliveTimeout:
		return // the client disconnected or lost its network
	case perr == packet.ErrNoMemory:
		c.s.reportNoMemory()
		return
	}
	topic := ""
	if h.Type == packet.TypePublish {
		topic = displayName(packet.PeekTopic(body))
	}
	c.report(problem.Problem{Kind: problem.MessagesRejected, Topic: topic, Reason: reasonText(perr)})
}

// logUnstored logs a message that cannot be stored right now. The status has a separate warning for the
// cause. It may be called from any goroutine.
func (c *conn) logUnstored(topic string, err error) {
	c.s.limiter.Warn("mqtt: message not stored", "client", c.client, "topic", displayName(topic), "error", err)
}

// reportRejectedMessage logs and reports a message that can't be stored in its stream.
func (c *conn) reportRejectedMessage(topic []byte, err error) {
	kind, reason := problem.MessagesRejected, reasonText(err)
	if withheld, ok := errors.AsType[withheldError](err); ok {
		kind = problem.MessagesWithheld
		reason = problem.Withheld(reason, withheld.because)
	}
	c.s.limiter.Warn("mqtt: message rejected", "client", c.client, "topic", displayName(topic), "reason", reason)
	c.report(problem.Problem{Kind: kind, Topic: displayName(topic), Reason: reason, Denied: errors.Is(err, errDenied)})
}

// reportSharedID reports that the devices behind c and its successor use the same client ID. successor is nil
// if that connection is to another gateway.
func (c *conn) reportSharedID(successor *conn) {
	a, b := c.origin(), "another gateway"
	if successor != nil {
		b = successor.origin()
	}
	reason := fmt.Sprintf("devices at %s and %s use it", min(a, b), max(a, b))
	if a == b {
		reason = "two devices at " + a + " use it"
	}
	c.s.problems.add(problem.Problem{Kind: problem.ClientIDShared, Client: c.client, Reason: reason, Uncertain: true})
}

// origin describes the client by address and user. After authentication it may be called from any goroutine.
func (c *conn) origin() string {
	if c.user == "" {
		return c.address()
	}
	return fmt.Sprintf("%s (user %q)", c.address(), c.user)
}
