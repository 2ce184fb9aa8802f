package source

import (
	"context"
	"fmt"

	mqtt "github.com/eclipse/paho.mqtt.golang"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/pahoconn"
	"cistern/gossip/base/chans"
)

// paho is the transport to a broker that speaks only MQTT 3.1.1.
type paho struct {
	*connection
	client *pahoconn.Client
}

// dialPaho connects with MQTT 3.1.1. Paho starts reading immediately, so its handler blocks until the
// connection is known not to be a probe.
func (c *connection) dialPaho(clientCfg *client.Config, protocol client.Protocol) (o opened, sessionPresent bool, err error) {
	attempt, end := context.WithCancelCause(c.ctx)
	config := pahoconn.Config{Config: *clientCfg, Bridge: protocol == client.V311Bridge, CloseTimeout: c.timing.disconnect, Lost: end}
	config.Subscribed = c.snapshots.expect
	conn, err := pahoconn.Dial(c.ctx, config, func(o *mqtt.ClientOptions) {
		o.SetCleanSession(c.config.CleanSession).SetAutoAckDisabled(true).SetOrderMatters(true)
		o.SetDefaultPublishHandler(func(_ mqtt.Client, m mqtt.Message) { // set before connecting, since a resumed session delivers messages immediately
			if chans.Await(attempt, c.ready) == nil && attempt.Err() == nil {
				c.handlePaho(m)
			}
		})
		if topic := c.config.RemoteStateTopic; topic != "" {
			o.SetWill(topic, client.StateDown, 1, true)
		}
		o.SetKeepAlive(c.timing.keepAlive)
		o.SetPingTimeout(c.timing.pingTimeout())
		o.SetWriteTimeout(c.timing.subscribe)
	})
	if err != nil {
		end(err)
		return o, false, err
	}
	o.disconnect = func() { end(nil); conn.Close(true) }
	o.start = func() {
		p := &paho{c, conn}
		c.transport = p
		c.protocol = protocol
		p.publishState(client.StateUp)
		context.AfterFunc(attempt, func() { c.fail(context.Cause(attempt)) })
	}
	return o, conn.SessionPresent, nil
}

func (c *connection) handlePaho(m mqtt.Message) {
	in := &inbound{size: len(m.Topic()) + len(m.Payload()), ack: m.Ack,
		Publish: packet.Publish{Dup: m.Duplicate(), Retain: m.Retained(), QoS: m.Qos(), Topic: []byte(m.Topic()), Payload: m.Payload()}}
	var invalid error
	if in.size > maxMessageBytes {
		invalid = errTooLarge
	}
	c.handle(in, invalid)
}

// subscribe is only ever passed one request, since MQTT 3.1.1 has no subscription identifiers.
func (p *paho) subscribe(requests ...request) (<-chan []byte, error) {
	subscriptions := requests[0].subscriptions
	filters := map[string]byte{}
	for _, s := range subscriptions {
		filters[s.filter] = s.qos
	}
	// Let the default handler receive all messages. Paho would call a handler passed here twice for a message
	// that matches two filters.
	token := p.client.SubscribeMultiple(filters, nil).(*mqtt.SubscribeToken)
	result := make(chan []byte, 1)
	go func() {
		if chans.Await(p.ctx, token.Done()) != nil {
			return
		}
		if err := token.Error(); err != nil {
			if p.client.IsConnectionOpen() { // otherwise Lost has a more specific reason
				p.fail(fmt.Errorf("subscribe: %w", err))
			}
			return
		}
		var codes []byte
		for _, s := range subscriptions {
			codes = append(codes, token.Result()[s.filter])
		}
		result <- codes
	}()
	return result, nil
}

func (p *paho) ack(messages []*inbound) {
	for _, m := range messages {
		m.ack()
	}
}

func (p *paho) close(clean bool) {
	if clean {
		p.publishState(client.StateDown) // DISCONNECT discards the will
	}
	p.client.Close(clean)
}

// publishState implements client.Session.StateTopic for paho.
func (p *paho) publishState(state string) {
	if topic := p.config.RemoteStateTopic; topic != "" {
		p.client.Publish(topic, 0, true, state).WaitTimeout(p.timing.disconnect)
	}
}
