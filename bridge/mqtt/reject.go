package mqtt

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/problem"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/ingest"
)

// Some messages can't be stored in their stream, however often they are resent: they are too large, their topic is invalid
// or has no route, or the client lacks permission for it. This file decides what their client is told.
//
// An MQTT 5 client gets a reason code. MQTT 3.1.1 has none, and a client without an ack would resend the message ahead of
// all its others, or stop sending. Its message is therefore kept for an operator (keep.go), and then acknowledged.

var (
	errUnrouted = errors.New("no route for this topic")
	errReserved = errors.New("topics that start with $ or " + metadata.AuditStream + "/ are reserved for the broker")
	// errBridgeNotification marks a Mosquitto bridge's notifications about its own state. They are part of its protocol
	// and hold no data, so they are acknowledged but not stored.
	errBridgeNotification = errors.New("a bridge notification")
	errDiskQuota          = fmt.Errorf("%w for this client: it has used more than is left for all others", ingest.ErrFull)
	// errPayloadTooLarge is for a payload above Limits.PayloadBytes.
	errPayloadTooLarge = &packet.Error{Reason: packet.PacketTooLarge, Detail: "its payload is larger than max_payload_bytes in [mqtt]"}
)

// rejection returns the reason why the topic has no route.
func (d *destination) rejection() error {
	switch {
	case isBridgeNotification(d.topic):
		return errBridgeNotification
	case isReserved(d.topic):
		return errReserved
	}
	return errUnrouted
}

// isBridgeNotification reports whether topic is one on which a Mosquitto bridge reports its state.
func isBridgeNotification(topic string) bool {
	client, ok := strings.CutPrefix(topic, "$SYS/broker/connection/")
	return ok && strings.HasSuffix(client, "/state")
}

// rejectLoop disconnects a bridge that subscribes to topics that the gateway also reads from the bridge's
// broker. Every message would loop forever, with nothing to mark it as a copy. Without the bridge, the source
// stores each of that broker's messages once.
func (c *conn) rejectLoop(p *packet.Subscribe) error {
	if c.s.config.Bridges == nil || (!c.bridge && c.notificationTopic == "") {
		return nil
	}
	from, _ := netip.ParseAddrPort(c.net.RemoteAddr().String())
	for b := range p.Filters() {
		filter := string(b)
		url := c.s.config.Bridges.FindLoop(c.ctx, from.Addr().Unmap(), c.notificationTopic, filter)
		if url == "" {
			continue
		}
		if c.removeSubscription(filter) { // otherwise the session would resume delivering after every CONNECT
			_ = c.saveSubscriptions() // it logs its error
		}
		reason := fmt.Sprintf("it subscribes to %q, and a [[bridge]] reads such topics from its broker, %s", displayName(filter), url)
		c.report(problem.Problem{Kind: problem.BridgeLoop, Reason: reason})
		c.end(packet.ImplementationSpecificError, reason)
		return errEnded
	}
	return nil
}

// isPermanent reports whether err means that a message can't be stored in its stream under this config. Other errors, such as a full
// disk or too few in-sync replicas, are temporary.
func isPermanent(err error) bool {
	permanent := []error{errUnrouted, errReserved, errBridgeNotification, errDenied, ingest.ErrTooLarge}
	return slices.ContainsFunc(permanent, func(f error) bool { return errors.Is(err, f) })
}

// rejectionReason returns the reason code for an MQTT 5 client. PUBACK and PUBREC allow only a subset of the
// codes.
func rejectionReason(err error) packet.Reason {
	switch wrong, broken := errors.AsType[*packet.Error](err); {
	case errors.Is(err, errBridgeNotification):
		return packet.NoMatchingSubscribers
	case errors.Is(err, errReserved), errors.Is(err, errDenied):
		return packet.NotAuthorized
	case errors.Is(err, errUnrouted), broken && wrong.Reason == packet.TopicNameInvalid:
		return packet.TopicNameInvalid
	case errors.Is(err, ingest.ErrTooLarge), broken && wrong.Reason == packet.PacketTooLarge:
		return packet.QuotaExceeded
	}
	return packet.ImplementationSpecificError
}

// deferReason returns the reason code for closing a connection that has deferred messages.
func deferReason(err error) packet.Reason {
	if errors.Is(err, ingest.ErrFull) {
		return packet.QuotaExceeded
	}
	return packet.ServerBusy
}

// rejectMessage handles a message that can't be stored in its stream. seq is its entry in the ack queue; QoS 0 messages have
// none.
func (c *conn) rejectMessage(p *packet.Publish, rejectErr error, seq uint64) {
	reason := rejectionReason(rejectErr)
	if errors.Is(rejectErr, errBridgeNotification) {
		c.settle(p, seq, reason)
		return
	}
	c.s.count.rejected.Inc()
	switch {
	case p.QoS == 0:
		if mayBeAdmitted(p, rejectErr) {
			_ = c.keep(contextForQoS0(c.ctx, p), p, rejectErr, nil, 0) // nothing was promised
		}
	case c.version == packet.V5: // it may publish the message again, so a retry must not
		c.settle(p, seq, reason)
	default:
		rejectErr = c.keepOrWithhold(p, rejectErr, seq)
	}
	c.reportRejectedMessage(p.Topic, rejectErr)
}

// mayBeAdmitted reports whether a change of the config could admit a rejected message. Other messages are kept only
// if they have to be acknowledged.
func mayBeAdmitted(p *packet.Publish, rejectErr error) bool {
	if invalid, ok := errors.AsType[*packet.Error](rejectErr); ok && invalid.Reason != packet.PacketTooLarge {
		return false
	}
	return !errors.Is(rejectErr, errReserved) && record.IsTopic(record.UnsafeString(p.Topic))
}

// rejectWill handles a will that can't be stored in its stream. Like a QoS 0 message, it is kept if that is possible now.
func (s *Server) rejectWill(client string, o session.Owner, w *session.Will, rejectErr error) {
	if errors.Is(rejectErr, errBridgeNotification) {
		return
	}
	s.count.rejected.Inc()
	reason := "its will: " + reasonText(rejectErr)
	s.problems.add(problem.Problem{Kind: problem.MessagesRejected, Client: client, User: o.User, Topic: displayName(w.Message.Topic), Reason: reason, Denied: errors.Is(rejectErr, errDenied)})
	if mayBeAdmitted(&w.Message, rejectErr) && s.reserveKept(o.Principal(), client, &w.Message) == nil {
		opts := s.router().keptOptions(&w.Message, client, o, reason)
		_ = s.config.Appender.AppendFrom(noWait, ingest.Sender{}, KeptPartition, new(record.Mapper).ToRecord(&w.Message, &opts, time.Now()), nil, 0)
	}
}

// truncatedError is the error for an oversized packet, of which only the start has been kept in memory.
type truncatedError struct{ error }

func (e truncatedError) Unwrap() error { return e.error }

// tooLarge returns the error for an oversized packet.
func (c *conn) tooLarge(h packet.Header) error {
	return &packet.Error{Reason: packet.PacketTooLarge, Detail: fmt.Sprintf("a packet of %d bytes, the limit is %d", h.Length, c.s.limits.PacketBytes)}
}

// reasonText returns the text of err. For an oversized packet, it adds the name of the option that sets the
// limit.
func reasonText(err error) string {
	wrong, broken := errors.AsType[*packet.Error](err)
	switch {
	case !broken:
		return err.Error()
	case wrong.Reason == packet.PacketTooLarge && wrong != errPayloadTooLarge:
		return wrong.Detail + " (max_packet_bytes in [mqtt])"
	}
	return wrong.Detail
}
