package rigtest

import (
	"context"
	"encoding/json"
	"errors"
	"net"
	"net/url"
	"slices"
	"strings"
	"syscall"
	"testing"

	paho "github.com/eclipse/paho.mqtt.golang"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/bridge/downlink"
	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// CommandsTopic is the upstream topic that a [Commander] sends commands to. DownlinkTOML is the config section that
// makes gateways read it.
const (
	CommandsTopic = "cistern.commands." + rig.CommandSite
	DownlinkTOML  = "[downlink]\ntopic = 'cistern.commands.{site}'\nallow = ['press/set']\n"
)

// Commander sends commands through an upstream Kafka broker and reads their delivery receipts. A command's payload
// doubles as its ID.
type Commander struct {
	t        *testing.T
	upstream *fakekafka.Reader
}

// NewCommander returns a [Commander] for the broker at address. It opens a new connection for each step, so the broker
// may restart in between.
func NewCommander(t *testing.T, address string) *Commander {
	return &Commander{t, fakekafka.NewReader(address)}
}

// Command returns a command for the Press. Each header has the form name=value.
func Command(id string, headers ...string) *kgo.Record {
	r := &kgo.Record{Topic: CommandsTopic, Key: []byte("press/set"), Value: []byte(id)}
	for _, h := range append(headers, "cistern.receipt="+id) {
		name, value, _ := strings.Cut(h, "=")
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: name, Value: []byte(value)})
	}
	return r
}

// Send produces the commands and waits until the upstream has acknowledged them.
func (c *Commander) Send(commands ...*kgo.Record) {
	c.t.Helper()
	client, err := c.upstream.Client(kgo.AllowAutoTopicCreation())
	Must(c.t, err)
	defer client.Close()
	Must(c.t, client.ProduceSync(await.Context(c.t), commands...).FirstErr())
}

// Expect waits for a receipt with the given state for the command id.
func (c *Commander) Expect(id string, want downlink.State) {
	c.t.Helper()
	await.True(c.t, func() bool {
		var got []downlink.State
		_ = c.upstream.Each(await.Context(c.t), metadata.ReceiptsStream+"."+rig.CommandSite, func(record fakekafka.Record) { // the topic may not exist yet
			var r downlink.Receipt
			Must(c.t, json.Unmarshal(record.Value, &r))
			if r.ID == id {
				got = append(got, r.State)
			}
		})
		return slices.Contains(got, want)
	}, "the receipt %q for command %s", want, id)
}

// Press is a device with a persistent session that receives the commands from a [Commander].
type Press struct {
	t      *testing.T
	client paho.Client
	got    chan string
}

// ConnectPress connects the device to a gateway, and subscribes unless the gateway already has its session.
func ConnectPress(t *testing.T, address string, dial func(ctx context.Context, address string) (net.Conn, error)) *Press {
	t.Helper()
	p := &Press{t: t, got: make(chan string, 1000)}
	o := paho.NewClientOptions().AddBroker("tcp://" + address).SetClientID("press").SetCleanSession(false).SetAutoReconnect(false).
		SetDefaultPublishHandler(func(_ paho.Client, m paho.Message) { p.got <- string(m.Payload()) })
	if dial != nil {
		o.SetCustomOpenConnectionFn(func(*url.URL, paho.ClientOptions) (net.Conn, error) { return dial(t.Context(), address) })
	}
	p.client = paho.NewClient(o)
	t.Cleanup(p.Disconnect)
	var connected *paho.ConnectToken
	await.True(t, func() bool { // a gateway serves its status before it listens for devices
		connected = p.client.Connect().(*paho.ConnectToken)
		await.Value(t, connected.Done(), "CONNACK")
		return !errors.Is(connected.Error(), syscall.ECONNREFUSED)
	}, "the MQTT listener")
	Must(t, connected.Error())
	if !connected.SessionPresent() {
		subscribed := p.client.Subscribe("press/set", 1, nil)
		await.Value(t, subscribed.Done(), "SUBACK")
		Must(t, subscribed.Error())
	}
	return p
}

// Disconnect disconnects the device.
func (p *Press) Disconnect() { p.client.Disconnect(1000) }

// Expect checks the IDs of the next commands that the device receives.
func (p *Press) Expect(ids ...string) {
	p.t.Helper()
	for _, want := range ids {
		if got := await.Value(p.t, p.got, "command %s", want); got != want {
			p.t.Fatalf("the device received command %s, want %s", got, want)
		}
	}
}
