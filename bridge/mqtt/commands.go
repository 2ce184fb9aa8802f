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
// record. Package downlink decides who receives it and when, through one CommandGate per subscriber. This
// file contains the parts that only a connection can do: reporting the outcome of a delivery, and preventing
// an expired command from arriving.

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

// commandDeliveries holds the state of one connection's commands. It is guarded by conn.mu.
type commandDeliveries struct {
	gate CommandGate
	sent []*outgoingCommand // unacknowledged commands, and QoS 0 commands that may still be buffered

	timer     *time.Timer // runs checkCommands; nil while no command can be buffered
	closed    bool
	nextCheck time.Time
}

// outgoingCommand is a command that is being sent to a device that may act on it.
type outgoingCommand struct {
	claim    CommandClaim // nil if another client has already settled the command
	expires  time.Time    // zero if it never expires, or has left this gateway's buffers
	packetID uint16
}

// admit asks the gate whether to deliver m. Messages unrelated to commands are always admitted. mu must be
// held.
func (c *conn) admit(m *record.Message, delivery fanout.Delivery) Admission {
	gate := c.gateFor(m)
	inLog := m.Partition.Stream != ""
	canWait := delivery.Retained || inLog && delivery.Share == nil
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
	commands, d := c.s.config.Commands, c.deliveries
	if commands == nil || m.Command == nil && !commands.Allows(m.Topic) {
		return nil
	}
	if d.commands == nil {
		owner := c.owner()
		d.commands = &commandDeliveries{gate: commands.NewGate(CommandSubscriber{Client: c.client, User: owner.User,
			Rival: func(topic string) (string, bool) { return c.s.rivalFor(owner, c.client, topic) }, Progress: d.reader.Progress, Resume: d.reader.Resume})}
	}
	return d.commands.gate
}

// outgoing returns the command in an admitted message. It returns nil for ordinary messages, and also for an
// observer's copy, because an observer must not be disconnected over a command meant for someone else.
func (a *Admission) outgoing(delivery fanout.Delivery) *outgoingCommand {
	if a.Message.Command == nil || a.Claim == nil && !delivery.Exact {
		return nil
	}
	return &outgoingCommand{claim: a.Claim, expires: a.Message.Expires}
}

// hasClaim reports whether the delivery determines the state of a command. o may be nil.
func (o *outgoingCommand) hasClaim() bool { return o != nil && o.claim != nil }

// release gives up the claim of a delivery that will not be sent after all. o may be nil.
func (o *outgoingCommand) release() {
	if o.hasClaim() {
		o.claim.Release()
	}
}

// writeDelivery is like writePublish, for a delivery that may be a command. It also returns false if the
// command has expired or been withdrawn since it was admitted. mu must be held.
func (c *conn) writeDelivery(q queued, id uint16, dup bool) bool {
	o := q.command
	if o == nil {
		return c.writePublish(q, id, dup)
	}
	expired := !o.expires.IsZero() && !time.Now().Before(o.expires)
	if expired || o.hasClaim() && !o.claim.Begin() {
		o.release()
		c.s.large.release(q.large)
		return false
	}
	written := c.writePublish(q, id, dup)
	switch {
	case !o.hasClaim():
	case !written:
		o.claim.TooLarge()
	case id == 0:
		o.claim.SentAtQoS0()
	}
	if written && (id != 0 || !o.expires.IsZero()) {
		o.packetID = id
		c.deliveries.commands.sent = append(c.deliveries.commands.sent, o)
		c.watchCommands(o.expires)
	}
	return written
}

// commandAcked handles the first acknowledgment of a delivery, in case that delivery is a command. mu must be
// held.
func (c *conn) commandAcked(id uint16, reason packet.Reason) {
	commands := c.deliveries.commands
	if commands == nil {
		return
	}
	i := slices.IndexFunc(commands.sent, func(o *outgoingCommand) bool { return o.packetID == id })
	if i < 0 {
		return
	}
	if o := commands.sent[i]; o.hasClaim() {
		o.claim.Acknowledged(reason)
	}
	commands.sent = slices.Delete(commands.sent, i, i+1)
	if len(commands.sent) == 0 {
		c.stopWatching()
	}
}

// TCP keeps retransmitting for many minutes, even after the socket is closed or the process has died. A
// device whose Wi-Fi comes back could then receive a command long after it expired. To prevent that, while a
// command may still be in one of this gateway's buffers, the socket is set to discard unsent bytes on close,
// and it is closed when the command expires.

// commandCheckInterval is how often a connection checks whether its commands have left its buffers.
const commandCheckInterval = 250 * time.Millisecond

// watchCommands ensures that checkCommands runs no later than expires. It does nothing if expires is zero. mu
// must be held.
func (c *conn) watchCommands(expires time.Time) {
	if expires.IsZero() {
		return
	}
	commands, delay := c.deliveries.commands, min(commandCheckInterval, time.Until(expires))
	next := time.Now().Add(delay)
	switch {
	case commands.timer == nil:
		discardOnClose(c.net, true)
		commands.timer, commands.nextCheck = time.AfterFunc(delay, func() { c.checkCommands(commands) }), next
	case commands.nextCheck.IsZero() || next.Before(commands.nextCheck):
		commands.timer.Reset(delay)
		commands.nextCheck = next
	}
}

// stopWatching undoes watchCommands once no command is buffered. mu must be held.
func (c *conn) stopWatching() {
	if commands := c.deliveries.commands; commands.timer != nil {
		commands.timer.Stop()
		commands.timer = nil
		discardOnClose(c.net, false)
	}
}

// isFlushed reports whether the client's TCP stack has received all of its output. mu must be held.
func (c *conn) isFlushed() bool { return c.unwritten() == 0 && progress.Of(c.net).Pending == 0 }

// checkCommands resets the connection if an expired command may still be buffered. It runs on a timer.
func (c *conn) checkCommands(commands *commandDeliveries) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if commands.closed || commands.timer == nil {
		return
	}
	commands.nextCheck = time.Time{}
	flushed, first := c.isFlushed(), time.Time{}
	for _, o := range commands.sent {
		switch {
		case flushed:
			o.expires = time.Time{}
		case o.expires.IsZero():
		case first.IsZero() || o.expires.Before(first):
			first = o.expires
		}
	}
	switch {
	case first.IsZero():
		commands.sent = slices.DeleteFunc(commands.sent, func(o *outgoingCommand) bool { return o.packetID == 0 })
		c.stopWatching()
	case time.Now().Before(first):
		c.watchCommands(first)
	default:
		c.killLocked(packet.KeepAliveTimeout, "a command expired in transit because the client's network is unresponsive")
	}
}

// closeCommands closes the gate after the subscriptions have ended. mu must be held.
func (c *conn) closeCommands() {
	commands := c.deliveries.commands
	if commands == nil {
		return
	}
	commands.gate.Close()
	if commands.timer != nil && !c.isFlushed() {
		c.killLocked(c.reason, c.detail)
	}
	c.stopWatching()
	commands.closed = true
}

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
	byClient, byFilter := map[string][]*session.Stored{}, map[string][]*session.Stored{}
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
