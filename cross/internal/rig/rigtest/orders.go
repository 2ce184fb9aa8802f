package rigtest

import (
	"context"
	"encoding/json"
	"net"
	"net/url"
	"slices"
	"strings"
	"testing"

	paho "github.com/eclipse/paho.mqtt.golang"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/bridge/downlink"
	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// OrdersTopic is the topic of a Desk at the centre, and DownlinkTOML the section of the gateways that read it.
const (
	OrdersTopic  = "cistern.commands." + rig.CommandSite
	DownlinkTOML = "[downlink]\ntopic = 'cistern.commands.{site}'\nallow = ['press/set']\n"
)

// Desk sends orders at a Kafka centre, and reads their receipts. The payload of an order is also its id.
type Desk struct {
	t        *testing.T
	upstream *fakekafka.Reader
}

// NewDesk returns a Desk for the broker at an address. It makes a connection for each step, so the broker may restart.
func NewDesk(t *testing.T, address string) *Desk { return &Desk{t, fakekafka.NewReader(address)} }

// Order returns an order for the Press. Each header is name=value.
func Order(id string, headers ...string) *kgo.Record {
	r := &kgo.Record{Topic: OrdersTopic, Key: []byte("press/set"), Value: []byte(id)}
	for _, h := range append(headers, "cistern.receipt="+id) {
		name, value, _ := strings.Cut(h, "=")
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: name, Value: []byte(value)})
	}
	return r
}

// Send returns when the centre has the orders.
func (d *Desk) Send(orders ...*kgo.Record) {
	d.t.Helper()
	client, err := d.upstream.Client(kgo.AllowAutoTopicCreation())
	Must(d.t, err)
	defer client.Close()
	Must(d.t, client.ProduceSync(await.Context(d.t), orders...).FirstErr())
}

// Expect waits for a receipt of an order.
func (d *Desk) Expect(id string, want downlink.State) {
	d.t.Helper()
	await.True(d.t, func() bool {
		var got []downlink.State
		_ = d.upstream.Each(await.Context(d.t), metadata.ReceiptsStream+"."+rig.CommandSite, func(record fakekafka.Record) { // the topic may not exist yet
			var r downlink.Receipt
			Must(d.t, json.Unmarshal(record.Value, &r))
			if r.ID == id {
				got = append(got, r.State)
			}
		})
		return slices.Contains(got, want)
	}, "the receipt %q of order %s", want, id)
}

// Press is a device with a session that takes the orders of a Desk.
type Press struct {
	t      *testing.T
	client paho.Client
	got    chan string
}

// ConnectPress connects the device to a gateway, and subscribes unless its session is there.
func ConnectPress(t *testing.T, address string, dial func(ctx context.Context, address string) (net.Conn, error)) *Press {
	t.Helper()
	p := &Press{t: t, got: make(chan string, 1000)}
	o := paho.NewClientOptions().AddBroker("tcp://" + address).SetClientID("press").SetCleanSession(false).SetAutoReconnect(false).
		SetDefaultPublishHandler(func(_ paho.Client, m paho.Message) { p.got <- string(m.Payload()) })
	if dial != nil {
		o.SetCustomOpenConnectionFn(func(*url.URL, paho.ClientOptions) (net.Conn, error) { return dial(t.Context(), address) })
	}
	p.client = paho.NewClient(o)
	t.Cleanup(p.Off)
	connected := p.client.Connect().(*paho.ConnectToken)
	await.Value(t, connected.Done(), "CONNACK")
	Must(t, connected.Error())
	if !connected.SessionPresent() {
		subscribed := p.client.Subscribe("press/set", 1, nil)
		await.Value(t, subscribed.Done(), "SUBACK")
		Must(t, subscribed.Error())
	}
	return p
}

// Off disconnects the device.
func (p *Press) Off() { p.client.Disconnect(1000) }

// Expect checks the ids of the next orders that the device gets.
func (p *Press) Expect(ids ...string) {
	p.t.Helper()
	for _, want := range ids {
		if got := await.Value(p.t, p.got, "order %s", want); got != want {
			p.t.Fatalf("the device got order %s, want %s", got, want)
		}
	}
}
