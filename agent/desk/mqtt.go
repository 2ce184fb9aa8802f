package desk

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"cistern/agent/centre"
	"cistern/agent/config"
	"cistern/agent/fleet"
	"cistern/bridge/downlink"
	"cistern/bridge/drain/mqttsink"
	mqttclient "cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/message"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
	"cistern/gossip/retry"
)

// sessionExpiry is the time for which the broker keeps receipts while the desk is not connected.
const sessionExpiry = 10 * time.Minute

var errSessionLost = errors.New("the broker has lost the session of this command")

// mqttCentre is an MQTT broker.
type mqttCentre struct {
	client   *mqttsink.Sink
	clientID string
	site     string
	orders   string // the topic above those of the orders
	prefix   string // of the filter for receipts

	link  *mqttclient.Link   // nil while it is not connected
	id    string             // of the watched order
	found []downlink.Receipt // not returned yet
}

func openMQTT(c *config.Config) (Centre, error) {
	if c.Downlink.Topic == "" {
		return nil, errors.New("orders to an MQTT broker need topic in [downlink], as the gateways have it")
	}
	client, err := centre.MQTTClient(&c.Uplink)
	if err != nil {
		return nil, err
	}
	// The configuration may be that of another site, with another prefix of the same form.
	levels := strings.Split(c.Uplink.MQTT.Prefix, "/")
	return &mqttCentre{client: client, clientID: "cistern-desk-" + NewID(), site: c.Gateway.Site, orders: c.Downlink.TopicOf(c.Gateway.Site),
		prefix: strings.Repeat("+/", len(levels)-1) + levels[len(levels)-1]}, nil
}

func (m *mqttCentre) Close() {
	if m.link != nil {
		m.link.Close()
		m.link = nil
	}
}

// connect connects, unless there is a connection.
func (m *mqttCentre) connect(ctx context.Context) (err error) {
	if m.link != nil {
		return nil
	}
	if m.link, err = m.client.ResumeV5(ctx, m.clientID, sessionExpiry); err != nil {
		return err
	}
	m.link.SetSizeMax(metadata.BatchBytesMax) // a receipt may have a long answer
	if m.id != "" && !m.link.Resumes {
		return errSessionLost
	}
	return nil
}

func (m *mqttCentre) Watch(ctx context.Context, id string) error {
	if err := m.connect(ctx); err != nil {
		return err
	}
	m.id, m.found = id, nil
	filter := m.prefix + downlink.ReceiptKey(m.site, id)
	subscribe := packet.Subscribe{PacketID: 1}
	subscribe.Add(filter, 1)
	body, err := m.request(ctx, subscribe.AppendTo(nil, packet.V5), packet.TypeSuback)
	if err != nil {
		return err
	}
	var a packet.Suback
	if err := a.Decode(packet.V5, body); err != nil || len(a.Reasons) != 1 || packet.Reason(a.Reasons[0]).Failed() {
		return &fleet.Error{Err: fmt.Errorf("the broker refuses the subscription to %q", filter), Cure: "allow this user to read the receipts in its access list"}
	}
	return nil
}

func (m *mqttCentre) Send(ctx context.Context, o *Order) error {
	if err := m.connect(ctx); err != nil {
		return err
	}
	r := o.record(m.site)
	p := packet.Publish{QoS: 1, PacketID: 2, Topic: []byte(m.orders + "/" + o.Topic), Payload: r.Value}
	for _, h := range r.Headers {
		p.Properties.AddUser(h.Key, string(h.Value))
	}
	p.Properties.AddUser(message.HeaderTime, strconv.FormatInt(r.Timestamp, 10))
	var a packet.Ack
	body, err := m.request(ctx, p.AppendTo(nil, packet.V5), packet.TypePuback)
	if err == nil {
		err = a.Decode(packet.V5, body)
	}
	switch {
	case err != nil:
		return fmt.Errorf("%w: %w", ErrUnclear, err)
	case a.Reason == packet.NoMatchingSubscribers:
		return &fleet.Error{Err: fmt.Errorf("no site has subscribed to %q at the broker", m.orders+"/#"),
			Cure: "check --site, and topic in [downlink]; a site with [downlink] subscribes when it first reaches the broker"}
	case a.Reason.Failed():
		return &fleet.Error{Err: fmt.Errorf("the broker refuses the order for %q: %s", p.Topic, a.Reason), Cure: "check its access list and its limits"}
	}
	return nil
}

func (m *mqttCentre) Receipt(ctx context.Context) (r downlink.Receipt, err error) {
	pause := retry.Backoff{Min: 20 * time.Millisecond, Max: 2 * time.Second}
	var fault error
	for len(m.found) == 0 {
		if err = m.connect(ctx); err == nil {
			fault = nil
			_, _, err = m.next(ctx)
		}
		if errors.Is(err, errSessionLost) {
			return r, err
		}
		if err != nil && ctx.Err() == nil {
			fault = err
		}
		if err != nil && pause.Sleep(ctx) != nil {
			return r, cmp.Or(fault, ctx.Err())
		}
	}
	r, m.found = m.found[0], m.found[1:]
	return r, nil
}

// request sends a packet, and returns the body of its answer.
func (m *mqttCentre) request(ctx context.Context, request []byte, answer packet.Type) ([]byte, error) {
	stop := context.AfterFunc(ctx, m.link.Close)
	err := m.link.Send(request)
	stop()
	if err != nil {
		m.Close()
		return nil, err
	}
	ctx, cancel := context.WithTimeoutCause(ctx, mqttsink.AnswerTimeout, errors.New("the broker has not answered in time"))
	defer cancel()
	for {
		if t, body, err := m.next(ctx); err != nil || t == answer {
			return body, err
		}
	}
}

// next returns the broker's next packet. It keeps the receipts of the watched order. An error ends the connection.
func (m *mqttCentre) next(ctx context.Context) (packet.Type, []byte, error) {
	defer context.AfterFunc(ctx, m.link.Close)()
	h, body, err := m.link.Next()
	if err == nil && h.Type == packet.TypePublish {
		err = m.handleMessage(h, body)
	}
	if err != nil {
		m.Close()
		return 0, nil, cmp.Or(context.Cause(ctx), err)
	}
	return h.Type, body, nil
}

func (m *mqttCentre) handleMessage(h packet.Header, body []byte) error {
	var p packet.Publish
	if err := p.Decode(packet.V5, h.Flags, body); err != nil {
		return err
	}
	if r, ok := parseReceipt(p.Payload); ok && r.ID == m.id {
		m.found = append(m.found, r)
	}
	if p.QoS == 0 {
		return nil
	}
	return m.link.Send(packet.AppendAck(nil, packet.V5, packet.TypePuback, p.PacketID, packet.Success))
}
