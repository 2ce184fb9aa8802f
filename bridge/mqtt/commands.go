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

// A command from upstream is a record of metadata.CommandsStream, which subscribers read like any other. Package downlink decides
// who gets it and when, through a CommandGate for each subscriber. This file has what only a connection can do: report what
// became of a delivery, and keep an expired command from arriving.

// Commands is the part of the gateway that tracks commands from upstream.
type Commands interface {
	// Allows reports whether commands may have a topic. It is called for each delivery, and must not block.
	Allows(topic string) bool
	// NewGate returns the gate for one connection. It must not block.
	NewGate(CommandSubscriber) CommandGate
}

// CommandSubscriber is a connection, as its CommandGate sees it.
type CommandSubscriber struct {
	Client string
	User   string // "" unless a password or a certificate has proven it

	// Rival returns another user that has a claim to the client's id, for commands on a topic. If there is one, the site can't tell
	// whether this client is the device with that id.
	Rival func(topic string) (user string, ok bool)
	// Progress and Resume are those of the connection's fanout.Reader.
	Progress func(metadata.PartitionID) (fanout.Progress, bool)
	Resume   func()
}

// CommandGate decides on the commands for one connection, and on the other messages with their topics. Its methods and those of
// its claims are called with the connection's lock held, and must not block.
type CommandGate interface {
	// Admit is called within fanout.Subscriber.Deliver. If the message has to wait, the gate calls Resume later.
	Admit(m *record.Message, d fanout.Delivery) Admission
	// AdmitRepeat is Admit for a delivery that an earlier connection has not acknowledged. If that has to wait, call it again.
	AdmitRepeat(m *record.Message, d fanout.Delivery) Admission
	// NoteFull reports that the subscriber has no room, so that it is the reason why messages wait.
	NoteFull()
	// Close releases all claims.
	Close()
}

// Admission is the decision of a CommandGate.
type Admission struct {
	MustWait bool
	Message  *record.Message // to deliver, with its expiry by this gateway's clock; nil if the subscriber doesn't get it
	Claim    CommandClaim    // nil unless the delivery decides the state of a command
}

// CommandClaim is the right to send a command to its addressee. After Begin, the caller must call one of the other methods.
type CommandClaim interface {
	// Begin is called right before the PUBLISH is written. It returns false if the command may no longer be sent.
	Begin() bool
	// Acknowledged reports the client's PUBACK or PUBREC.
	Acknowledged(packet.Reason)
	// SentAtQoS0 reports that there will be no acknowledgment.
	SentAtQoS0()
	// TooLarge reports that nothing was written, because of the client's Maximum Packet Size.
	TooLarge()
	// Release gives the claim up.
	Release()
}

// commandDeliveries is the state of one connection's commands. conn.mu guards it.
type commandDeliveries struct {
	gate CommandGate
	sent []*outgoingCommand // not acknowledged yet; at QoS 0, while they may be in a buffer

	timer     *time.Timer // for checkCommands; nil while no command may be in a buffer
	closed    bool
	nextCheck time.Time
}

// outgoingCommand is a command on its way to a device that may act on it.
type outgoingCommand struct {
	claim    CommandClaim // nil if another client has settled the command
	expires  time.Time    // zero if it never expires, or has left the buffers of this gateway
	packetID uint16
}

// admit asks the gate about a message, unless that has nothing to do with commands. mu is held.
func (c *conn) admit(m *record.Message, delivery fanout.Delivery) Admission {
	gate := c.gateFor(m)
	isInLog := m.Partition.Stream != ""
	canWait := delivery.Retained || isInLog && delivery.Share == nil
	switch {
	case gate == nil:
		return Admission{Message: m}
	case len(c.deliveries.unsent) > 0 && canWait: // the gate must see messages in the order in which they are sent; see resend
		return Admission{MustWait: true}
	}
	return gate.Admit(m, delivery)
}

// gateFor returns the connection's gate, or nil if the message doesn't have to pass it. mu is held.
func (c *conn) gateFor(m *record.Message) CommandGate {
	all, d := c.s.config.Commands, c.deliveries
	if all == nil || m.Command == nil && !all.Allows(m.Topic) {
		return nil
	}
	if d.commands == nil {
		owner := c.owner()
		d.commands = &commandDeliveries{gate: all.NewGate(CommandSubscriber{Client: c.client, User: owner.User,
			Rival: func(topic string) (string, bool) { return c.s.rivalFor(owner, c.client, topic) }, Progress: d.reader.Progress, Resume: d.reader.Resume})}
	}
	return d.commands.gate
}

// outgoing returns the command of an admitted message. It returns nil for other messages and for the copy of an observer, whose
// connection must not end because of a command for someone else.
func (a *Admission) outgoing(delivery fanout.Delivery) *outgoingCommand {
	if a.Message.Command == nil || a.Claim == nil && !delivery.Exact {
		return nil
	}
	return &outgoingCommand{claim: a.Claim, expires: a.Message.Expires}
}

// hasClaim reports whether the delivery decides the state of a command. o may be nil.
func (o *outgoingCommand) hasClaim() bool { return o != nil && o.claim != nil }

// release is called for a delivery that is not sent after all. o may be nil.
func (o *outgoingCommand) release() {
	if o.hasClaim() {
		o.claim.Release()
	}
}

// writeDelivery is writePublish for a delivery that may be a command. It also returns false if the command has expired or was
// withdrawn since it was admitted. mu is held.
func (c *conn) writeDelivery(q queued, id uint16, isDup bool) bool {
	o := q.command
	if o == nil {
		return c.writePublish(q, id, isDup)
	}
	expired := !o.expires.IsZero() && !time.Now().Before(o.expires)
	if expired || o.hasClaim() && !o.claim.Begin() {
		o.release()
		c.s.large.release(q.large)
		return false
	}
	written := c.writePublish(q, id, isDup)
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

// commandAcked handles the first acknowledgment of a delivery, which may be a command. mu is held.
func (c *conn) commandAcked(id uint16, reason packet.Reason) {
	all := c.deliveries.commands
	if all == nil {
		return
	}
	i := slices.IndexFunc(all.sent, func(o *outgoingCommand) bool { return o.packetID == id })
	if i < 0 {
		return
	}
	if o := all.sent[i]; o.hasClaim() {
		o.claim.Acknowledged(reason)
	}
	all.sent = slices.Delete(all.sent, i, i+1)
	if len(all.sent) == 0 {
		c.stopWatching()
	}
}

// TCP retransmits for many minutes, also after the socket was closed or the process has died. A device whose WiFi comes back
// would then get a command long after its expiry. So while a command may be in a buffer of this gateway, the socket discards its
// unsent bytes when it is closed, and it is closed when the command expires.

// commandCheckInterval is how often a connection checks whether its commands have left its buffers.
const commandCheckInterval = 250 * time.Millisecond

// watchCommands makes sure that checkCommands runs by the time that a command expires, unless that is zero. mu is held.
func (c *conn) watchCommands(expires time.Time) {
	if expires.IsZero() {
		return
	}
	all, pause := c.deliveries.commands, min(commandCheckInterval, time.Until(expires))
	next := time.Now().Add(pause)
	switch {
	case all.timer == nil:
		discardOnClose(c.net, true)
		all.timer, all.nextCheck = time.AfterFunc(pause, func() { c.checkCommands(all) }), next
	case all.nextCheck.IsZero() || next.Before(all.nextCheck):
		all.timer.Reset(pause)
		all.nextCheck = next
	}
}

// stopWatching is called when no command is in a buffer. mu is held.
func (c *conn) stopWatching() {
	if all := c.deliveries.commands; all.timer != nil {
		all.timer.Stop()
		all.timer = nil
		discardOnClose(c.net, false)
	}
}

// isFlushed reports whether the client's system has received all bytes for it. mu is held.
func (c *conn) isFlushed() bool { return c.unwritten() == 0 && progress.Of(c.net).Pending == 0 }

// checkCommands resets the connection if an expired command may still be in its buffers. A timer calls it.
func (c *conn) checkCommands(all *commandDeliveries) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if all.closed || all.timer == nil {
		return
	}
	all.nextCheck = time.Time{}
	flushed, first := c.isFlushed(), time.Time{}
	for _, o := range all.sent {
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
		all.sent = slices.DeleteFunc(all.sent, func(o *outgoingCommand) bool { return o.packetID == 0 })
		c.stopWatching()
	case time.Now().Before(first):
		c.watchCommands(first)
	default:
		c.killLocked(packet.KeepAliveTimeout, "a command has expired on its way to the client, whose network does not respond")
	}
}

// closeCommands is called when the subscriptions have ended. mu is held.
func (c *conn) closeCommands() {
	all := c.deliveries.commands
	if all == nil {
		return
	}
	all.gate.Close()
	if all.timer != nil && !c.isFlushed() {
		c.killLocked(c.reason, c.why)
	}
	c.stopWatching()
	all.closed = true
}

// admitRepeat is admit for a delivery of an earlier connection. It waits for the gate. m may be nil. mu is held, and released while
// it waits.
func (c *conn) admitRepeat(m *record.Message, delivery fanout.Delivery) Admission {
	pause := retry.Backoff{Min: 5 * time.Millisecond, Max: 250 * time.Millisecond}
	for m != nil && !c.ended.Load() {
		a := Admission{Message: m}
		if gate := c.gateFor(m); gate != nil {
			a = gate.AdmitRepeat(m, delivery)
		}
		if !a.MustWait {
			return a
		}
		c.mu.Unlock()
		_ = pause.Sleep(c.ctx) // ends early only with the connection
		c.mu.Lock()
	}
	return Admission{}
}

// PendingCommand is a command that looks for its addressee.
type PendingCommand struct {
	Topic  string
	Device string // see message.Command
	QoS    byte
	Offset int64 // in metadata.CommandsStream

	// A client that doesn't count, since it has had the command; both may be "".
	ExceptClient, ExceptUser string
}

// IsAddressee reports whether a command for a device, or for none, is addressed to a client with a matching subscription.
// exact means that its filter is the command's topic.
func IsAddressee(device, client string, exact bool) bool {
	if device != "" {
		return client == device
	}
	return exact
}

// isFor reports whether the command is for a client with a matching subscription.
func (s *Server) isFor(p *PendingCommand, o session.Owner, client string, exact bool) bool {
	excepted := client == p.ExceptClient && o.User == p.ExceptUser
	if excepted || !IsAddressee(p.Device, client, exact) {
		return false
	}
	permissions := s.permissionsOf(o, client)
	return permissions == nil || permissions.MayReceive(p.Topic)
}

var commandsPartition = metadata.PartitionID{Stream: metadata.CommandsStream}

// IsAwaitedHere reports whether an addressee of a command is connected to this gateway, and has yet to be offered it.
func (s *Server) IsAwaitedHere(p *PendingCommand) bool {
	return s.fanout.IsAwaited(p.Topic, commandsPartition, p.Offset, func(subscriber fanout.Subscriber, exact bool) bool {
		c, ok := subscriber.(*conn)
		return ok && s.isFor(p, c.owner(), c.client, exact)
	})
}

// FindSessions reads the stored sessions of the site. The function reports whether one of them belongs to an addressee of a
// command, and will deliver it. The error is that of ctx, if this gateway has not caught up with the sessions by then.
func (s *Server) FindSessions(ctx context.Context) (func(*PendingCommand) bool, error) {
	byClient, byFilter := map[string][]*session.Stored{}, map[string][]*session.Stored{}
	if store, ok := s.sessions.(*session.Durable); ok {
		all, err := store.Stored(ctx)
		if err != nil {
			return nil, err
		}
		for one := range all {
			byClient[one.Client] = append(byClient[one.Client], &one)
			for _, sub := range one.State.Subscriptions {
				if filter := topicFilter(sub.Filter); packet.ValidTopic(filter) {
					byFilter[filter] = append(byFilter[filter], &one)
				}
			}
		}
	}
	return func(p *PendingCommand) bool {
		candidates := byFilter[p.Topic]
		if p.Device != "" {
			candidates = byClient[p.Device]
		}
		return slices.ContainsFunc(candidates, func(one *session.Stored) bool { return s.willDeliver(one, p) })
	}, nil
}

// willDeliver reports whether a stored session keeps a command for its addressee.
func (s *Server) willDeliver(one *session.Stored, p *PendingCommand) bool {
	unacked := slices.ContainsFunc(one.State.Unacked, func(u session.Delivery) bool { return u.Partition == commandsPartition && u.Offset == p.Offset })
	isAhead := unacked || one.State.Positions[commandsPartition] <= p.Offset
	for _, sub := range one.State.Subscriptions {
		filter := topicFilter(sub.Filter)
		shared := filter != sub.Filter // its position is not in the session
		queued := s.config.QueueQoS0 || min(p.QoS, sub.Options.QoS()) > 0
		kept := queued && (isAhead || shared)
		if kept && packet.Match(filter, p.Topic) && s.isFor(p, one.Owner, one.Client, filter == p.Topic) {
			return true
		}
	}
	return false
}
