package mqtt

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/problem"
	"cistern/gossip/base/quota"
)

// Problems returns the reasons why devices or their messages are refused now. The most frequent reason comes first.
func (s *Server) Problems() []problem.Problem {
	list := s.problems.list()
	if s.config.Auth != nil {
		if err := s.config.Auth.Problem(); err != nil {
			list = slices.Insert(list, 0, problem.Problem{Kind: problem.DevicesRejected, Reason: err.Error()})
		}
	}
	return append(list, s.fileProblems(time.Now())...)
}

// Report adds a problem that another part has found, such as one of a Kafka client.
func (s *Server) Report(p problem.Problem) {
	if p.Kind == problem.QuotaExceeded {
		s.count.shortages.Inc()
		s.limiter.Warn("mqtt: a limit is reached, and the user or address with the most gives way", "user", displayName(p.User), "address", p.Address, "reason", p.Reason)
	}
	s.problems.add(p)
}

func (s *Server) reportShortage(shortage quota.Shortage) { s.Report(problem.ShareProblem(shortage)) }

// Recovered removes the problems of a refused client that has now logged in.
func (s *Server) Recovered(client, user, address string) { s.problems.connected(client, user, address) }

// address returns the IP address of the client. Any goroutine may call it after the login.
func (c *conn) address() string { return addressText(c.net) }

// report adds a problem of the client. Any goroutine may call it.
func (c *conn) report(t problem.Problem) {
	t.Client, t.User, t.Address = c.client, c.user, c.address()
	c.s.problems.add(t)
}

func (s *Server) reportNoMemory() {
	s.problems.add(problem.Problem{Kind: problem.DevicesLimited, Reason: fmt.Sprintf("unfinished messages of all devices use all of their %d MiB of memory", s.limits.MemoryBytes>>20)})
}

// reportRejectedConnect counts and reports a refused CONNECT.
func (c *conn) reportRejectedConnect(err error) {
	var wrong *packet.Error
	if !errors.As(err, &wrong) {
		return // the client left, or the server stops
	}
	c.s.count.connectsRejected(reasonLabel(wrong.Reason)).Inc()
	switch {
	case wrong == packet.ErrNoMemory:
		c.s.reportNoMemory()
	case wrong.Reason == packet.QuotaExceeded: // admitClient has reported it
	default:
		c.report(problem.Problem{Kind: problem.DevicesRejected, Reason: wrong.Detail, Uncertain: wrong.Reason == packet.ServerBusy})
	}
}

// countFailure counts a connection that ended before a successful CONNECT, except for reasons of the server.
func (s *Server) countFailure(c *conn, err error) {
	switch wrong, broken := errors.AsType[*packet.Error](err); {
	case broken && (wrong.Reason == packet.ServerBusy || wrong.Reason == packet.QuotaExceeded):
	case errors.Is(err, errEnded), errors.Is(err, errStopping):
	default:
		s.failures.Add(addressOf(c.net.RemoteAddr()), time.Now())
	}
}

// reportPacket reports a packet that ended the connection.
func (c *conn) reportPacket(err error, h packet.Header, body []byte) {
	var wrong *packet.Error
	switch {
	case errors.As(err, &wrong) && wrong.Detail == incompletePacket:
		c.report(problem.Problem{Kind: problem.MessagesRejected, Reason: incompletePacket, Uncertain: true})
		return
	case wrong == nil, wrong.Reason == packet.KeepAliveTimeout:
		return // the client left, or lost its network
	case wrong == packet.ErrNoMemory:
		c.s.reportNoMemory()
		return
	}
	topic := ""
	if h.Type == packet.TypePublish {
		topic = displayName(packet.PeekTopic(body))
	}
	c.report(problem.Problem{Kind: problem.MessagesRejected, Topic: topic, Reason: reasonText(wrong)})
}

// logUnstored logs a message that can't be stored now. The status has its own warning for the reason. Any goroutine may call it.
func (c *conn) logUnstored(topic string, err error) {
	c.s.limiter.Warn("mqtt: message not stored", "client", c.client, "topic", displayName(topic), "error", err)
}

// reportRejectedMessage logs and reports a message that can never be stored.
func (c *conn) reportRejectedMessage(topic []byte, err error) {
	reason := reasonText(err)
	c.s.limiter.Warn("mqtt: message refused", "client", c.client, "topic", displayName(topic), "reason", reason)
	c.report(problem.Problem{Kind: problem.MessagesRejected, Topic: displayName(topic), Reason: reason})
}

// reportSharedID reports that the devices of c and its successor use the same client id. successor is nil if it is a
// connection to another gateway.
func (c *conn) reportSharedID(successor *conn) {
	a, b := c.origin(), "another gateway"
	if successor != nil {
		b = successor.origin()
	}
	reason := fmt.Sprintf("devices at %s and %s", min(a, b), max(a, b))
	if a == b {
		reason = "two devices at " + a
	}
	c.s.problems.add(problem.Problem{Kind: problem.ClientIDShared, Client: c.client, Reason: reason, Uncertain: true})
}

// origin returns the address and the user of a client. Any goroutine may call it after the login.
func (c *conn) origin() string {
	if c.user == "" {
		return c.address()
	}
	return fmt.Sprintf("%s (user %q)", c.address(), c.user)
}
