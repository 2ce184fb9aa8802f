package mqtt

import (
	"context"
	"slices"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/netutil/progress"
	"cistern/bridge/record"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// A command from the upstream is a record in metadata.CommandsStream, which subscribers read like any other
// record. Package downlink decides who receives it and when, through one CommandGate per subscriber. What
// only a connection can do is left to commandDeliveries.

// Commands is the component of the gateway that tracks commands from the upstream.
type Commands interface {
	// Allows reports whether commands may use the topic. It is called for every delivery and must not block.
	Allows(topic string) bool
	// NewGate returns the gate for one connection. It must not block.
	NewGate(CommandSubscriber) CommandGate
}

// CommandSubscriber describes a connection to its CommandGate.
type CommandSubscriber struct {
	Client string
	User   string // "" unless verified by a password or certificate

	// Rival returns another user that has a claim to the client's ID for commands on the topic. If there is
	// one, the site cannot tell whether this client is really the device with that ID.
	Rival func(topic string) (user string, ok bool)
	// Progress and Resume are the methods of the connection's fanout.Reader.
	Progress func(metadata.PartitionID) (fanout.Progress, bool)
	Resume   func()
}

// CommandGate controls the delivery of commands, and of other messages on command topics, to one connection.
// Its methods and those of its claims are called with the connection's lock held, and must not block.
type CommandGate interface {
	// Admit is called from fanout.Subscriber.Deliver. If the message must wait, the gate calls Resume later.
	Admit(m *record.Message, d fanout.Delivery) Admission
	// AdmitRedelivery is like Admit, for a delivery that an earlier connection left unacknowledged. If the
	// delivery must wait, the caller has to retry.
	AdmitRedelivery(m *record.Message, d fanout.Delivery) Admission
	// MarkFull tells the gate that the subscriber's queue is full, so the subscriber itself is why messages
	// are waiting.
	MarkFull()
	// Close releases all claims.
	Close()
}

// Admission is the decision of a CommandGate.
type Admission struct {
	MustWait bool
	Message  *record.Message // what to deliver, with its expiry on this gateway's clock; nil to skip the subscriber
	Claim    CommandClaim    // nil unless the delivery determines the state of a command
}

// CommandClaim grants the right to send a command to its addressee. After Begin, the caller must call one of
// the other methods.
type CommandClaim interface {
	// Begin is called just before the PUBLISH is written. It returns false if the command must no longer be
	// sent.
	Begin() bool
	// Acknowledged reports the client's PUBACK or PUBREC.
	Acknowledged(packet.Reason)
	// SentAtQoS0 reports that there will be no acknowledgment.
	SentAtQoS0()
	// TooLarge reports that the command was not written because it exceeds the client's Maximum Packet Size.
	TooLarge()
	// Release gives up the claim.
	Release()
}

// admit asks the gate whether to deliver m. Messages unrelated to commands are always admitted. mu must be
// held.
func (c *conn) admit(m *record.Message, delivery fanout.Delivery) Admission {
	gate := c.gateFor(m)
	inLog := m.Partition.Stream != ""
	canWait := delivery.Retained || (inLog && delivery.Share == nil)
	switch {
	case gate == nil:
		return Admission{Message: m}
	case len(c.deliveries.unsent) > 0 && canWait: // the gate must see messages in send order; see resend
		return Admission{MustWait: true}
	}
	return gate.Admit(m, delivery)
}

// gateFor returns the connection's gate, or nil if m does not have to pass through it. mu must be held.
func (c *conn) gateFor(m *record.Message) CommandGate {
	commands := c.s.config.Commands
	d := c.deliveries
	if commands == nil || (m.Command == nil && !commands.Allows(m.Topic)) {
		return nil
	}
	if d.commands == nil {
		owner := c.owner()
		gate := commands.NewGate(CommandSubscriber{
			Client:   c.client,
			User:     owner.User,
			Rival:    func(topic string) (string, bool) { return c.s.rivalFor(owner, c.client, topic) },
			Progress: d.reader.Progress,
			Resume:   d.reader.Resume,
		})
		d.commands = &commandDeliveries{gate: gate, link: c, mu: &c.mu}
	}
	return d.commands.gate
}

// writeDelivery is like writePublish, for a delivery that may be a command. It also returns false if the
// command has expired or been withdrawn since it was admitted. mu must be held.
func (c *conn) writeDelivery(q queued, id uint16, dup bool) bool {
	o := q.command
	if o == nil {
		return c.writePublish(q, id, dup)
	}
	if !o.begin() {
		o.release()
		c.s.large.release(q.large)
		return false
	}
	if !c.writePublish(q, id, dup) {
		o.tooLarge()
		return false
	}
	c.deliveries.commands.written(o, id)
	return true
}

// isFlushed implements commandLink. mu must be held.
func (c *conn) isFlushed() bool { return c.unwritten() == 0 && progress.Of(c.net).Pending == 0 }

// setDiscardOnClose implements commandLink. It may be called from any goroutine.
func (c *conn) setDiscardOnClose(discard bool) { discardOnClose(c.net, discard) }

// admitRedelivery is like admit, for a delivery left over from an earlier connection, but it blocks until the
// gate has decided. m may be nil. mu must be held, and is released while waiting.
func (c *conn) admitRedelivery(m *record.Message, delivery fanout.Delivery) Admission {
	backoff := retry.Backoff{Min: 5 * time.Millisecond, Max: 250 * time.Millisecond}
	for m != nil && !c.ended.Load() {
		a := Admission{Message: m}
		if gate := c.gateFor(m); gate != nil {
			a = gate.AdmitRedelivery(m, delivery)
		}
		if !a.MustWait {
			return a
		}
		c.mu.Unlock()
		_ = backoff.Sleep(c.ctx) // returns early only if the connection has ended
		c.mu.Lock()
	}
	return Admission{}
}

// PendingCommand is a command whose addressee has yet to be found.
type PendingCommand struct {
	Topic  string
	Device string // see record.Command
	QoS    byte
	Offset int64 // in metadata.CommandsStream

	// ExceptClient and ExceptUser identify a client to ignore because it has already received the command.
	// Both may be "".
	ExceptClient, ExceptUser string
}

// IsAddressee reports whether a client with a matching subscription is the addressee of a command. device is
// the device that the command names, or "" if it names none. exact means that the subscription's filter
// equals the command's topic.
func IsAddressee(device, client string, exact bool) bool {
	if device != "" {
		return client == device
	}
	return exact
}

// isFor reports whether p is addressed to the given client, which has a matching subscription.
func (s *Server) isFor(p *PendingCommand, o session.Owner, client string, exact bool) bool {
	excepted := client == p.ExceptClient && o.User == p.ExceptUser
	if excepted || !IsAddressee(p.Device, client, exact) {
		return false
	}
	permissions := s.permissionsOf(o, client)
	return permissions == nil || permissions.MayReceive(p.Topic)
}

var commandsPartition = metadata.PartitionID{Stream: metadata.CommandsStream}

// IsAwaitedHere reports whether an addressee of p is connected to this gateway and has not been offered the
// command yet.
func (s *Server) IsAwaitedHere(p *PendingCommand) bool {
	return s.fanout.IsAwaited(p.Topic, commandsPartition, p.Offset, func(subscriber fanout.Subscriber, exact bool) bool {
		c, ok := subscriber.(*conn)
		return ok && s.isFor(p, c.owner(), c.client, exact)
	})
}

// SessionMatch says how close the stored sessions come to delivering a command. Higher values are closer.
type SessionMatch uint8

const (
	NoSession     SessionMatch = iota // no addressee has a session that queues commands on the topic
	SessionIsPast                     // an addressee has one, but its position is past the command
	SessionHolds                      // an addressee's session will deliver the command when it is resumed
)

// FindSessions reads the site's stored sessions. The returned function returns their best match for a command.
// FindSessions returns ctx's error if ctx is canceled before this gateway has caught up with the sessions.
func (s *Server) FindSessions(ctx context.Context) (func(*PendingCommand) SessionMatch, error) {
	byClient := map[string][]*session.Stored{}
	byFilter := map[string][]*session.Stored{}
	if store, ok := s.sessions.(*session.Durable); ok {
		all, err := store.Stored(ctx)
		if err != nil {
			return nil, err
		}
		for stored := range all {
			byClient[stored.Client] = append(byClient[stored.Client], &stored)
			for _, sub := range stored.State.Subscriptions {
				if filter := topicFilter(sub.Filter); packet.ValidTopic(filter) {
					byFilter[filter] = append(byFilter[filter], &stored)
				}
			}
		}
	}
	return func(p *PendingCommand) (best SessionMatch) {
		candidates := byFilter[p.Topic]
		if p.Device != "" {
			candidates = byClient[p.Device]
		}
		for _, stored := range candidates {
			if best = max(best, s.matchSession(stored, p)); best == SessionHolds {
				break
			}
		}
		return best
	}, nil
}

// matchSession returns how close one stored session comes to delivering p.
func (s *Server) matchSession(stored *session.Stored, p *PendingCommand) (match SessionMatch) {
	unacked := slices.ContainsFunc(stored.State.Unacked, func(u session.Delivery) bool { return u.Partition == commandsPartition && u.Offset == p.Offset })
	pending := unacked || stored.State.Positions[commandsPartition] <= p.Offset
	for _, sub := range stored.State.Subscriptions {
		filter := topicFilter(sub.Filter)
		shared := filter != sub.Filter // the session does not hold the position of a shared subscription
		queued := s.config.QueueQoS0 || min(p.QoS, sub.Options.QoS()) > 0
		if !queued || !packet.Match(filter, p.Topic) || !s.isFor(p, stored.Owner, stored.Client, filter == p.Topic) {
			continue
		}
		if pending || shared {
			return SessionHolds
		}
		match = SessionIsPast
	}
	return match
}
