package mqttsink

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// Role is the part that a gateway plays in a bridge. A bridge has a single client ID, which only one gateway
// of a site may use at a time. The zero value connects with Config.ClientID and only publishes.
type Role struct {
	Standby    bool              // don't connect
	ClientID   string            // overrides Config.ClientID if not empty
	Subscriber client.Subscriber // reads on the same connection; may be nil; must be comparable
	Marks      bool              // mark messages with Config.Origin, because another connection may read them back
}

// roleInterval is how often Config.Role is polled.
const roleInterval = 250 * time.Millisecond

// errRoleChanged closes a connection cleanly.
var errRoleChanged = fmt.Errorf("this gateway's role in the bridge has changed: %w", context.Canceled)

func (c *Config) isBridge() bool { return c.Topics != nil }

func (s *Sink) role() Role {
	if s.cfg.Role == nil {
		return Role{}
	}
	return s.cfg.Role()
}

// whileRole returns a context that is canceled with errRoleChanged when the gateway no longer has the given
// role.
func (s *Sink) whileRole(ctx context.Context, role Role) (context.Context, context.CancelCauseFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	if s.cfg.Role != nil {
		go func() {
			for s.role() == role && retry.Sleep(ctx, retry.UntilNext(roleInterval)) == nil {
			}
			cancel(errRoleChanged)
		}()
	}
	return ctx, cancel
}

// errNotBridged is the error for a record that maps to no topic on the broker. The drain moves the record to
// the dead-letter queue.
var errNotBridged = &rejection{Rejection: client.Rejection{Packet: packet.TypePuback, Reason: packet.TopicNameInvalid},
	local: "no outbound rule of topics in [uplink.mqtt] maps it to a valid topic on the broker, so it was not sent"}

// remoteTopic maps a local topic to its topic on the broker and its maximum QoS. ok is false if the topic is
// not bridged.
func (s *Sink) remoteTopic(local string) (topic string, qos byte, ok bool) {
	topic, rule := s.toRemote.Map(local)
	if rule == nil {
		return topic, 0, false
	}
	topic = s.replaceSpaces(topic)
	// A rule may name a $ topic, such as $aws/things/, but a device must not be able to choose one or to
	// impersonate a gateway.
	reserved := strings.HasPrefix(topic, "$") && !strings.HasPrefix(rule.RemoteFilter(), "$")
	isReport := strings.HasPrefix(topic, s.cfg.Prefix+metadata.StatusStream+"/")
	valid := record.IsTopic(local) && isTopicName(topic)
	return topic, byte(rule.QoS), valid && !reserved && !isReport
}

// bridgedMessage returns a message the way a bridge publishes it, with the device's properties and none of
// Cistern's. The QoS is at least 1, because a record only counts as drained once the broker has acknowledged
// it.
func (c *conn) bridgedMessage(m *record.Message, topic string, qos byte, now time.Time) *packet.Publish {
	p := m.Publish(now)
	p.Topic, p.QoS = []byte(topic), max(1, min(qos, m.QoS, c.qos))
	if c.role.Marks {
		c.sink.cfg.Origin.Mark(&p)
	}
	return &p
}

// bridged returns the PUBLISH packet for a record in a bridge, and sets f.topic. It returns nil, nil if the
// message has expired.
func (p *publisher) bridged(r *queuedRecord, f *inflightMsg, now time.Time) (*packet.Publish, error) {
	local := record.TopicOf(&r.Record)
	topic, qos, ok := p.conn.sink.remoteTopic(local)
	if f.topic = topic; !ok {
		return nil, errNotBridged
	}
	m := record.FromRecord(p.partition, &r.Record, local)
	if m.Expired(now) && !record.IsCopy(&r.Record) {
		p.conn.sink.expired.Add(1)
		return nil, nil
	}
	if m.Expired(now) { // an operator explicitly requested this copy
		m.Expires = time.Time{}
		m.Properties.Remove(packet.MessageExpiryInterval)
	}
	for _, h := range r.Headers {
		if h.Key == record.HeaderReplayed { // otherwise a gateway on the other side would execute old commands
			m.Properties.AddUserProperty(h.Key, string(h.Value))
		}
	}
	return p.conn.bridgedMessage(m, topic, qos, now), nil
}

// restoreRetained publishes Config.Restorable on a new connection, ahead of any record. This is how a bridge,
// like Mosquitto's, restores the retained messages on a broker that has lost them. It returns once every
// message has a response or the connection has closed.
func (c *conn) restoreRetained() {
	s := c.sink
	if s.cfg.Restorable == nil || !c.mayRetain(time.Now()) {
		return
	}
	// One of these messages may have caused the previous connection to close, and it must not block the
	// records.
	if s.restoring = !s.restoring; !s.restoring {
		return
	}
	flights := make(chan *inflightMsg, c.maxInflight)
	var rejected error
	var wg sync.WaitGroup
	wg.Go(func() {
		for f := range flights {
			if rej, ok := errors.AsType[*rejection](c.await(f)); ok {
				rejected = fmt.Errorf("topic %.200q: %w", f.topic, rej)
			}
			c.window.release(f.credit)
		}
	})
	for m := range s.cfg.Restorable {
		topic, qos, ok := s.remoteTopic(m.Topic)
		p := c.bridgedMessage(m, topic, qos, time.Now())
		p.Retain = true
		size := p.Size(c.version)
		if !ok || int64(size) > c.maxSize {
			continue // its record has gone to the dead-letter queue
		}
		reserved, err := c.window.acquire(c.ctx, size, false)
		if err != nil {
			break
		}
		f := &inflightMsg{topic: topic, credit: reserved, result: make(chan error, 1)}
		c.publish(p, f)
		flights <- f
	}
	c.flush()
	close(flights)
	wg.Wait()
	s.restoring = c.ctx.Err() != nil
	if rejected != nil {
		s.cfg.Logger.Warn("the broker rejected retained messages that the bridge resent after connecting", "last", rejected)
	}
}
