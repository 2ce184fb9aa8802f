package mqtt

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/problem"
	"cistern/bridge/record"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// Some messages can never be stored in their stream: they are too large, their topic is invalid or has no
// route, or the client lacks permission for it. MQTT 3.1.1 gives the server no way to reject a message, and
// without an ack the client would resend it forever, ahead of all its other messages. Rejected messages are
// therefore stored in metadata.RejectedStream along with the reason, and then acknowledged. MQTT 5 clients
// receive a reason code and do not resend the message.

var (
	errUnrouted = errors.New("no route for this topic")
	errReserved = errors.New("topics that start with $ or " + metadata.AuditStream + "/ are reserved for the broker")
	// errBridgeNotification marks a Mosquitto bridge's notifications about its own state. They are acknowledged but not
	// stored.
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

// isPermanent reports whether err means that a message can never be stored. Other errors, such as a full disk or
// too few in-sync replicas, are temporary.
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

// rejectMessage stores a rejected message in metadata.RejectedStream and acknowledges it. size is the size of
// the full payload. seq is the message's entry in the ack queue; QoS 0 messages have none.
func (c *conn) rejectMessage(p *packet.Publish, rejectErr error, size int, seq uint64) {
	reason := rejectionReason(rejectErr)
	if errors.Is(rejectErr, errBridgeNotification) {
		c.settle(p, seq, reason)
		return
	}
	c.s.count.rejected.Inc()
	c.reportRejectedMessage(p.Topic, rejectErr)
	from := record.Rejection{Reason: reasonText(rejectErr), Client: c.client, User: c.owner().ProvenUser(), Address: c.address(), Size: size}
	if len(p.Payload) > metadata.MaxBatchBytes { // only the stored part is charged to the principal
		p.Payload = p.Payload[:packet.TruncatedSize]
	}
	if !c.s.mayStoreRejected(c.principal, p) {
		c.settle(p, seq, reason)
		return
	}
	if p.QoS == 0 {
		_ = c.s.storeRejected(noWait, c.router, p, &from, nil, 0) // it logs its error
		return
	}
	err := c.s.storeRejected(c.ctx, c.router, p, &from, &rejectedCompletion{c, reason}, seq)
	switch {
	case err == nil: // the Completion acknowledges it
	case errors.Is(err, ingest.ErrUnknownPartition): // there is no stream for rejected messages
		c.settle(p, seq, reason)
	default:
		c.deferAck(&destination{topic: string(p.Topic), partition: rejectedPartition}, seq, err)
	}
}

// rejectedCompletion is the Completion for a rejected message. It acknowledges the message once it is stored.
type rejectedCompletion struct {
	*conn
	reason packet.Reason
}

// Complete implements ingest.Completion.
func (r *rejectedCompletion) Complete(seq uint64, offset int64, err error) (flush bool) {
	if err != nil {
		return r.conn.Complete(seq, offset, err)
	}
	return r.complete(seq, r.reason)
}

var rejectedPartition = metadata.PartitionID{Stream: metadata.RejectedStream}

// Up to maxRejectedBytes of a principal's rejected messages are stored per rejectedInterval, and the rest are
// only counted. The stream retains about that much, so storing more would only push out other principals'
// messages and wear out the flash.
const (
	maxRejectedBytes = 4 << 20
	rejectedInterval = time.Minute
)

// rejectedBytes tracks the size of the rejected messages in the current rejectedInterval.
type rejectedBytes struct {
	mu          sync.Mutex
	since       time.Time
	byPrincipal map[quota.Principal]int
}

// mayStoreRejected charges a rejected message to its principal, and reports whether it should be stored.
func (s *Server) mayStoreRejected(principal quota.Principal, p *packet.Publish) bool {
	r := &s.rejectedBytes
	size := p.Size(packet.V5) + record.Overhead
	r.mu.Lock()
	defer r.mu.Unlock()
	if time.Since(r.since) >= rejectedInterval {
		r.since = time.Now()
		r.byPrincipal = map[quota.Principal]int{}
	}
	if r.byPrincipal[principal] >= maxRejectedBytes {
		return false
	}
	r.byPrincipal[principal] += size
	return true
}

// storeRejected stores a rejected message along with the reason. A message that is too large is truncated.
func (s *Server) storeRejected(ctx context.Context, router *Router, p *packet.Publish, reason *record.Rejection, done ingest.Completion, seq uint64) error {
	if s.config.Rejected == nil {
		return ingest.ErrUnknownPartition
	}
	var m record.Mapper
	opts := record.Options{Key: p.Topic, Rejection: reason, Site: router.site, ClockMark: router.clockMark}
	appendRecord := func(r *batch.Record) error {
		return s.config.Rejected.AppendFrom(ctx, ingest.Sender{}, rejectedPartition, r, done, seq)
	}
	err := appendRecord(m.ToRecord(p, &opts, time.Now()))
	if errors.Is(err, ingest.ErrTooLarge) {
		firstPart := packet.Publish{QoS: p.QoS, Retain: p.Retain, Payload: p.Payload[:min(len(p.Payload), packet.TruncatedSize)]}
		err = appendRecord(m.ToRecord(&firstPart, &opts, time.Now()))
	}
	if err != nil {
		s.limiter.Warn("mqtt: failed to store a rejected message", "client", reason.Client, "topic", displayName(p.Topic), "reason", reason.Reason, "error", err)
	}
	return err
}

// rejectWill handles a will that can never be stored in its own stream, by storing it as a rejected message.
func (s *Server) rejectWill(client string, o session.Owner, w *session.Will, rejectErr error) {
	if errors.Is(rejectErr, errBridgeNotification) {
		return
	}
	s.count.rejected.Inc()
	reason := "its will: " + reasonText(rejectErr)
	s.problems.add(problem.Problem{Kind: problem.MessagesRejected, Client: client, User: o.User, Topic: displayName(w.Message.Topic), Reason: reason, Denied: errors.Is(rejectErr, errDenied)})
	if s.mayStoreRejected(o.Principal(), &w.Message) {
		_ = s.storeRejected(noWait, s.config.Routes.Router(), &w.Message, &record.Rejection{Reason: reason, Client: client, User: o.ProvenUser(), Size: len(w.Message.Payload)}, nil, 0)
	}
}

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
	case wrong.Reason == packet.PacketTooLarge:
		return wrong.Detail + " (max_packet_bytes in [mqtt])"
	}
	return wrong.Detail
}
