package agent

import (
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	paho "github.com/eclipse/paho.mqtt.golang"

	"cistern/agent/config"
	sender "cistern/agent/desk"
	"cistern/agent/status"
	"cistern/bridge/downlink"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/mqtt/mosquittotest"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/await"
)

// centralBroker is a Mosquitto with persistence.
type centralBroker struct {
	*mosquittotest.Broker
	t        *testing.T
	database string
}

func newCentralBroker(t *testing.T) *centralBroker {
	dir := t.TempDir()
	return &centralBroker{mosquittotest.Start(t, fmt.Sprintf("persistence true\npersistence_location %s/\nset_tcp_nodelay true", dir)), t, filepath.Join(dir, "mosquitto.db")}
}

func brokerTOML(address string) string {
	return fmt.Sprintf("[uplink.mqtt]\nurl = 'mqtt://%s'\nprefix = 'plant/'\n[downlink]\ntopic = 'orders/{site}'\nallow = ['+/set']\n", address)
}

// publish sends orders for a/set without properties, as any MQTT client can.
func (b *centralBroker) publish(qos byte, isRetained bool, payloads ...string) {
	b.t.Helper()
	o := observe(b.t, b.Address)
	defer o.client.Disconnect(0)
	for _, p := range payloads {
		o.wait(o.client.Publish("orders/default/a/set", qos, isRetained, p))
	}
}

// send sends an order for a/set as `cistern send` does. The result has its receipts.
func (b *centralBroker) send(o sender.Order) sender.Centre {
	b.t.Helper()
	c, err := config.Parse("desk", []byte(brokerTOML(b.Address)))
	await.NoError(b.t, err)
	centre, err := sender.Open(&c)
	await.NoError(b.t, err)
	b.t.Cleanup(centre.Close)
	if o.Topic = "a/set"; o.Payload == nil {
		o.Payload = []byte(o.ID)
	}
	await.NoError(b.t, centre.Watch(await.Context(b.t), o.ID))
	await.NoError(b.t, centre.Send(await.Context(b.t), &o))
	return centre
}

// awaitReceipt waits for a receipt whose state, client and reason begin with want.
func awaitReceipt(t *testing.T, centre sender.Centre, want string) {
	t.Helper()
	var got []string
	for !slices.ContainsFunc(got, func(s string) bool { return strings.HasPrefix(s, want) }) {
		r, err := centre.Receipt(await.Context(t))
		if err != nil {
			t.Fatalf("got the receipts %q and %v, want %q", got, err, want)
		}
		got = append(got, fmt.Sprintf("%s %s%s", r.State, r.Client, r.Reason))
	}
}

// badUplink is a way to a broker that loses acknowledgements of orders.
type badUplink struct {
	net.Listener
	network sinktest.Network
	losses  atomic.Int32 // number of connections that still end in place of an acknowledgement
	isFatal atomic.Bool  // a loss ends the uplink for good
}

func newBadUplink(t *testing.T, broker string) *badUplink {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	await.NoError(t, err)
	t.Cleanup(func() { l.Close() })
	u := &badUplink{Listener: l}
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go u.pass(u.network.Wrap(c), broker)
		}
	}()
	return u
}

func (u *badUplink) pass(gateway net.Conn, address string) {
	defer gateway.Close()
	broker, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	defer broker.Close()
	go func() { io.Copy(gateway, broker); gateway.Close() }()
	in, spared := packet.NewReader(gateway, 1<<20, nil), int(u.losses.Load()-1)*7 // so losses hit at different places
	for {
		h, body, err := in.Next()
		if err != nil {
			return
		}
		if (h.Type == packet.TypePuback || h.Type == packet.TypePubrec || h.Type == packet.TypePubcomp) && u.losses.Load() > 0 {
			if spared--; spared < 0 {
				u.lose()
				return
			}
		}
		broker.Write(append(binary.AppendUvarint([]byte{byte(h.Type)<<4 | h.Flags}, uint64(len(body))), body...))
	}
}

func (u *badUplink) lose() {
	u.losses.Add(-1)
	if u.isFatal.Load() {
		u.Close()
		u.network.Cut()
	}
}

func (a *Agent) awaitReading(t *testing.T) {
	t.Helper()
	a.awaitMQTT(t)
	await.True(t, func() bool { return a.downlink.Status().IsReading }, "the gateway to read orders")
}

// inBothVersions runs a test with the address of a broker for MQTT 5, and with one for MQTT 3.1.1.
func inBothVersions(t *testing.T, test func(t *testing.T, b *centralBroker, address string)) {
	t.Parallel()
	for _, v := range []packet.Version{packet.V5, packet.V311} {
		t.Run(v.String(), func(t *testing.T) {
			t.Parallel()
			b := newCentralBroker(t)
			test(t, b, proxyTo(t, b.Address, v == packet.V311))
		})
	}
}

// pairs returns 0 0 1 1 2 2 ...: equal orders are not repeats.
func pairs(n int) (payloads []string) {
	for i := range n {
		payloads = append(payloads, fmt.Sprint(i/2))
	}
	return payloads
}

// TestBrokerRepeatsOrders: the gateway is off, then the device. The uplink loses acknowledgements again and again.
func TestBrokerRepeatsOrders(t *testing.T) {
	inBothVersions(t, func(t *testing.T, b *centralBroker, address string) {
		u := newBadUplink(t, address)
		c := newAgent(t, brokerTOML(u.Addr().String())).config
		a, stop := runWithClock(t, c, synced())
		a.awaitReading(t)
		newPress(t, a, "press", "a/set", 1).off()
		stop()

		b.publish(1, false, pairs(50)...)
		b.publish(2, false, pairs(50)...)
		b.publish(1, true, "retained")
		u.losses.Store(5)
		a, _ = runWithClock(t, c, synced())
		await.True(t, func() bool { return u.losses.Load() <= 0 }, "all cuts")
		b.publish(1, false, "last")
		newPress(t, a, "press", "", 1).expect(slices.Concat(pairs(50), pairs(50), []string{"retained", "last"})...)
		await.True(t, func() bool { return a.downlink.Status().Counts == downlink.Counts{Stored: 102} }, "the counts")
		if gap := a.downlink.Status().LastGap; gap != nil {
			t.Errorf("got the gap %q", gap.Text)
		}
	})
}

// TestBrokerFromBackup: the backup has orders that the site has read since. Later the broker loses everything.
func TestBrokerFromBackup(t *testing.T) {
	inBothVersions(t, func(t *testing.T, b *centralBroker, address string) {
		c := newAgent(t, brokerTOML(address)).config
		stop := func() {}
		start := func() (a *Agent, p *press) {
			a, stop = runWithClock(t, c, synced())
			a.awaitReading(t)
			return a, newPress(t, a, "press", "", 1)
		}
		end := func(p *press) {
			p.wait(p.Unsubscribe("none")) // the gateway has read the device's acknowledgements when it answers
			p.off()
			stop()
		}
		restore := func(p *press, database []byte) {
			end(p)
			b.Stop(syscall.SIGKILL)
			await.NoError(t, os.WriteFile(b.database, database, 0o600))
			b.Restart()
		}
		_, p := start()
		p.wait(p.Subscribe("a/set", 1, nil))
		for range 2 { // the second order follows the acknowledgement of packet id 1, which is no sign of a backup
			b.publish(1, true, "0")
			p.expect("0")
		}
		end(p)
		b.publish(1, false, "1", "1")
		b.send(sender.Order{ID: "2", QoS: 1})
		b.Stop(syscall.SIGTERM)
		backup, err := os.ReadFile(b.database)
		await.NoError(t, err)
		b.Restart()
		_, p = start()
		p.expect("1", "1", "2")

		restore(p, backup)
		b.publish(1, false, "3")
		a, p := start()
		p.expect("3")
		await.True(t, func() bool { return a.hasWarning(status.OrdersRefused) }, "the warning")

		restore(p, nil)
		a, p = start()
		b.publish(1, false, "0", "1")
		p.expect("0", "1")
		await.True(t, func() bool { return a.hasWarning(status.OrdersMissing) }, "the warning")
	})
}

// TestOtherGatewayTakesTheSession: the uplink of the reading gateway fails after it has stored orders, and before the broker knows.
func TestOtherGatewayTakesTheSession(t *testing.T) {
	b := newCentralBroker(t)
	uplinks := []*badUplink{newBadUplink(t, b.Address), newBadUplink(t, b.Address)}
	gateways := runTwo(t, func(i int, c *config.Config) {
		with := newAgent(t, brokerTOML(uplinks[i].Addr().String())).config
		c.Uplink, c.Downlink, c.Site.Timing.DrainAfter = with.Uplink, with.Downlink, time.Second
		c.Streams = append(c.Streams, with.Streams[1:]...)
	})
	presses := []*press{newPress(t, gateways[0], "p0", "a/set", 1), newPress(t, gateways[1], "p1", "a/set", 1)}
	reader := -1
	await.True(t, func() bool {
		reader = slices.IndexFunc(gateways[:], func(a *Agent) bool { return a.downlink.Status().IsReading })
		return reader >= 0
	}, "a gateway to read orders")
	uplinks[reader].isFatal.Store(true)
	uplinks[reader].losses.Store(1)
	b.publish(2, false, pairs(10)...)
	receipts := b.send(sender.Order{ID: "last", QoS: 1, Device: "p1"})
	for _, p := range presses {
		p.expect(append(pairs(10), "last")...)
	}
	awaitReceipt(t, receipts, "taken p1")
	gateways[1-reader].awaitReading(t)
}

// TestReceiptsAtBroker: orders that can't be delivered get their reasons. A device can't forge a receipt.
func TestReceiptsAtBroker(t *testing.T) {
	t.Parallel()
	b := newCentralBroker(t)
	c := newAgent(t, brokerTOML(b.Address)).config
	a, stop := runWithClock(t, c, synced())
	a.awaitReading(t)
	stop()
	late := b.send(sender.Order{ID: "late", QoS: 1, Expiry: time.Second})
	end := time.Now().Add(time.Second)
	large := b.send(sender.Order{ID: "large", QoS: 1, Payload: make([]byte, 3<<20)})
	good := b.send(sender.Order{ID: "good", QoS: 1, Expiry: time.Hour, Retain: true})
	time.Sleep(time.Until(end))

	a, _ = runWithClock(t, c, synced())
	awaitReceipt(t, late, "expired it reached the site")
	awaitReceipt(t, large, "refused it has 3,145,")
	awaitReceipt(t, good, "stored")
	p := newPress(t, a, "press", "a/set", 1)
	p.expect("good")
	awaitReceipt(t, good, "taken press")

	topics, centre := make(chan string, 1), observe(t, b.Address)
	centre.client.AddRoute("plant/#", func(_ paho.Client, m paho.Message) {
		if string(m.Payload()) == "forged" {
			topics <- m.Topic()
		}
	})
	p.wait(p.Publish(downlink.ReceiptKey("default", "good"), 1, false, "forged"))
	if topic := await.Value(t, topics, "the device's message"); !strings.HasPrefix(topic, "plant/mqtt/") {
		t.Errorf("the device's message has the topic %s", topic)
	}
}
