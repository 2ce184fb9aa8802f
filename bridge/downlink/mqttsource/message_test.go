package mqttsource

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"cistern/bridge/downlink"
	"cistern/bridge/mqtt/packet"
)

// newMessage returns a message for a/set. Each user property is name=value.
func newMessage(users ...string) *packet.Publish {
	p := &packet.Publish{QoS: 1, PacketID: 7, Topic: []byte("orders/p7/a/set"), Payload: []byte("on")}
	for _, u := range users {
		name, value, _ := strings.Cut(u, "=")
		p.Properties.AddUser(name, value)
	}
	return p
}

func orderOf(t *testing.T, p *packet.Publish) (*downlink.Order, identity) {
	t.Helper()
	b := p.AppendTo(nil, packet.V5)
	h, n, _ := packet.ParseHeader(b)
	m, err := decode(packet.V5, h, b[n:])
	if err != nil {
		t.Fatal(err)
	}
	return m.order("orders/p7", time.Now())
}

func TestHeaders(t *testing.T) {
	p := newMessage("cistern.receipt=1", "shift=late", "cistern.device=press")
	p.QoS, p.Retain = 2, true
	p.Properties.SetField(packet.ResponseTopic, []byte("a/done"))
	p.Properties.SetNumber(packet.MessageExpiryInterval, 60)
	o, first := orderOf(t, p)
	const want = "a/set on [{mqtt.qos 2} {mqtt.retain 1} {mqtt.response-topic a/done} {shift late} {cistern.receipt 1} {cistern.device press} {mqtt.expiry 60}]"
	if got := fmt.Sprintf("%s %s %s", o.Key, o.Value, o.Headers); got != want || o.Refusal != nil || o.Received.IsZero() || !first.isNamed() {
		t.Errorf("got %s, %v, received %v\nwant %s", got, o.Refusal, o.Received, want)
	}

	p.Dup = true
	p.Properties.SetNumber(packet.MessageExpiryInterval, 12)
	if o, again := orderOf(t, p); again != first || len(o.Headers) != 7 {
		t.Errorf("sent again it is %x with %s, want %x", again, o.Headers, first)
	}
}

// User properties replace flags and properties. Such an expiry counts from the sender's time, not from the arrival.
func TestUserPropertiesWin(t *testing.T) {
	p := newMessage("mqtt.expiry=60", "cistern.time=5000", "mqtt.qos=0")
	p.QoS = 2
	p.Properties.SetNumber(packet.MessageExpiryInterval, 3600)
	o, _ := orderOf(t, p)
	if got := fmt.Sprintf("%s", o.Headers); got != "[{mqtt.expiry 60} {mqtt.qos 0}]" || o.Origin.Time != 5000 || !o.Received.IsZero() || o.Refusal != nil {
		t.Errorf("got %+v", o)
	}
}

func TestRefusals(t *testing.T) {
	outside, malformed := newMessage(), newMessage()
	outside.Topic = []byte("orders/p77/a/set")
	malformed.Properties.SetField(packet.ContentType, []byte("\xff"))
	for want, p := range map[string]*packet.Publish{
		"does not begin with":              outside,
		"no valid MQTT message":            malformed,
		`no user property "mqtt.topic"`:    newMessage("mqtt.topic=door/open"),
		`no user property "cistern.order"`: newMessage("cistern.order=-1/9/0/1"),
		"needs cistern.time":               newMessage("mqtt.expiry=60", "cistern.time=noon"),
		"a gateway has drained":            newMessage("cistern.receipt=1", "mqtt.client=a", "cistern.id=p9/mqtt/0"),
	} {
		o, id := orderOf(t, p)
		if !strings.Contains(fmt.Sprint(o.Refusal), want) || id.isNamed() || id.packetID() != 7 {
			t.Errorf("got %v for message %x, want %q and no receipt", o.Refusal, id, want)
		}
	}
}
