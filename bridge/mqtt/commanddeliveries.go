package mqtt

import (
	"slices"
	"sync"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
)

// commandLink is the connection over which commands are sent.
type commandLink interface {
	// isFlushed reports whether the client's TCP stack has received all of its output.
	isFlushed() bool
	// setDiscardOnClose sets whether closing the socket discards its unsent bytes.
	setDiscardOnClose(discard bool)
	killLocked(r packet.Reason, reason string)
}

// commandDeliveries reports the outcomes of one connection's commands, and prevents an expired command from
// arriving.
//
// It shares the lock of the connection's output, because the two must change atomically. Otherwise, a command
// could reach the socket before it is watched, or be taken for flushed right after it was written. The caller
// of any method but check must hold that lock.
type commandDeliveries struct {
	gate CommandGate
	link commandLink

	mu        *sync.Mutex
	sent      []*outgoingCommand // unacknowledged commands, and QoS 0 commands that may still be buffered
	timer     *time.Timer        // runs check; nil while no command can be buffered, and after close
	nextCheck time.Time
}

// written records that a command was added to the output. id is its packet ID, or 0 at QoS 0.
func (d *commandDeliveries) written(o *outgoingCommand, id uint16) {
	if id == 0 && o.hasClaim() {
		o.claim.SentAtQoS0()
	}
	if id != 0 || !o.expires.IsZero() {
		o.packetID = id
		d.sent = append(d.sent, o)
		d.watch(o.expires)
	}
}

// acked handles the first acknowledgment of a delivery, in case that delivery is a command. d may be nil.
func (d *commandDeliveries) acked(id uint16, reason packet.Reason) {
	if d == nil {
		return
	}
	i := slices.IndexFunc(d.sent, func(o *outgoingCommand) bool { return o.packetID == id })
	if i < 0 {
		return
	}
	if o := d.sent[i]; o.hasClaim() {
		o.claim.Acknowledged(reason)
	}
	d.sent = slices.Delete(d.sent, i, i+1)
	if len(d.sent) == 0 {
		d.stopWatching()
	}
}

// close closes the gate after the subscriptions have ended. If a command may still be buffered, it resets the
// connection with the given reason. d may be nil.
func (d *commandDeliveries) close(r packet.Reason, reason string) {
	if d == nil {
		return
	}
	d.gate.Close()
	if d.timer != nil && !d.link.isFlushed() {
		d.link.killLocked(r, reason)
	}
	d.stopWatching()
}

// TCP keeps retransmitting for many minutes, even after the socket is closed or the process has died. A
// device whose Wi-Fi comes back could then receive a command long after it expired. To prevent that, while a
// command may still be in one of this gateway's buffers, the socket is set to discard unsent bytes on close,
// and it is closed when the command expires.

// commandCheckInterval is how often a connection checks whether its commands have left its buffers.
const commandCheckInterval = 250 * time.Millisecond

// watch ensures that check runs no later than expires. It does nothing if expires is zero.
func (d *commandDeliveries) watch(expires time.Time) {
	if expires.IsZero() {
		return
	}
	delay := min(commandCheckInterval, time.Until(expires))
	next := time.Now().Add(delay)
	switch {
	case d.timer == nil:
		d.link.setDiscardOnClose(true)
		d.timer = time.AfterFunc(delay, d.check)
		d.nextCheck = next
	case d.nextCheck.IsZero() || next.Before(d.nextCheck):
		d.timer.Reset(delay)
		d.nextCheck = next
	}
}

// stopWatching undoes watch once no command is buffered.
func (d *commandDeliveries) stopWatching() {
	if d.timer != nil {
		d.timer.Stop()
		d.timer = nil
		d.link.setDiscardOnClose(false)
	}
}

// check resets the connection if an expired command may still be buffered. It runs on a timer.
func (d *commandDeliveries) check() {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.timer == nil {
		return
	}
	d.nextCheck = time.Time{}
	flushed := d.link.isFlushed()
	var first time.Time
	for _, o := range d.sent {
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
		d.sent = slices.DeleteFunc(d.sent, func(o *outgoingCommand) bool { return o.packetID == 0 })
		d.stopWatching()
	case time.Now().Before(first):
		d.watch(first)
	default:
		d.link.killLocked(packet.KeepAliveTimeout, "a command expired in transit because the client's network is unresponsive")
	}
}

// outgoingCommand is a command that is being sent to a device that may act on it.
type outgoingCommand struct {
	claim    CommandClaim // nil if another client has already settled the command
	expires  time.Time    // zero if it never expires, or has left this gateway's buffers
	packetID uint16
}

// outgoing returns the command in an admitted message. It returns nil for ordinary messages, and also for an
// observer's copy, because an observer must not be disconnected over a command meant for someone else.
func (a *Admission) outgoing(delivery fanout.Delivery) *outgoingCommand {
	if a.Message.Command == nil || (a.Claim == nil && !delivery.Exact) {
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

// begin is called just before the PUBLISH is written. It returns false if the command has expired or been
// withdrawn since it was admitted.
func (o *outgoingCommand) begin() bool {
	if !o.expires.IsZero() && !time.Now().Before(o.expires) {
		return false
	}
	return !o.hasClaim() || o.claim.Begin()
}

// tooLarge reports that the command exceeds the client's Maximum Packet Size.
func (o *outgoingCommand) tooLarge() {
	if o.hasClaim() {
		o.claim.TooLarge()
	}
}
