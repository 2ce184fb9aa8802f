//go:build e2e

package agent

import (
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/host/clock"
	"cistern/bridge/downlink"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

const (
	commandsTopic = "cistern.commands.plant"
	receiptsTopic = "cistern-receipts.plant"
)

// sender is an upstream together with a client that sends commands and reads their receipts.
type sender struct {
	t        *testing.T
	upstream *kfake.Cluster
	address  string
	client   *kgo.Client
	receipts map[string][]string // states by command ID, each with its client, user and reason
}

func newSender(t *testing.T, partitions int32, opts ...kfake.Opt) *sender {
	upstream := newUpstream(t, 1, append(opts, kfake.SeedTopics(partitions, commandsTopic), kfake.SeedTopics(1, receiptsTopic))...)
	s := &sender{t: t, upstream: upstream, address: upstream.ListenAddrs()[0], receipts: map[string][]string{}}
	s.client = newClient(t, s.address, kgo.ConsumeTopics(receiptsTopic), kgo.FetchMaxWait(100*time.Millisecond))
	return s
}

func (s *sender) toml() string {
	return fmt.Sprintf("[gateway]\nsite = 'plant'\n[uplink.kafka]\nbrokers = [%q]\n[downlink]\ntopic = 'cistern.commands.{site}'\nallow = ['+/set']\n", s.address)
}

// start runs a gateway with a correct clock and additional config sections, and waits until it is reading
// commands.
func (s *sender) start(more string) (a *Agent, stop func()) {
	a, stop = runWithClock(s.t, newAgent(s.t, s.toml()+more).config, synced())
	a.awaitReading(s.t)
	return a, stop
}

// startWithUsers is start with three users: plant may do anything, display may read everything, and cam has
// only its own topics.
func (s *sender) startWithUsers() *Agent {
	t := s.t
	acl := filepath.Join(t.TempDir(), "acl")
	await.NoError(t, os.WriteFile(acl, []byte("user plant\ntopic readwrite #\nuser display\ntopic read #\nuser cam\ntopic readwrite cam/#\n"), 0o600))
	a, _ := s.start(fmt.Sprintf("[mqtt]\npassword_file = %q\nacl_file = %q\n", passwordFileFor(t, "plant", "display", "cam"), acl))
	return a
}

func (a *Agent) awaitReading(t *testing.T) {
	t.Helper()
	a.awaitMQTT(t)
	await.True(t, func() bool { return a.downlink.Status().Reading }, "the gateway to read commands")
}

func (a *Agent) awaitCounts(t *testing.T, want status.CommandCounts) {
	t.Helper()
	ctx := await.Context(t)
	for got := a.downlink.Status().CommandCounts; got != want; got = a.downlink.Status().CommandCounts {
		if ctx.Err() != nil {
			t.Fatalf("got the counts %+v, want %+v", got, want)
		}
		time.Sleep(time.Millisecond)
	}
}

func (a *Agent) awaitWarning(t *testing.T, code api.Code) {
	t.Helper()
	await.True(t, func() bool { return a.hasWarning(code) }, "the warning %s", code)
}

// newCommand returns a command whose payload is also its id. Each header is name=value.
func newCommand(topic, id string, headers ...string) *kgo.Record {
	r := &kgo.Record{Topic: commandsTopic, Key: []byte(topic), Value: []byte(id)}
	for _, h := range append(headers, "cistern.receipt="+id) {
		name, value, _ := strings.Cut(h, "=")
		r.Headers = append(r.Headers, kgo.RecordHeader{Key: name, Value: []byte(value)})
	}
	return r
}

func (s *sender) send(commands ...*kgo.Record) {
	s.t.Helper()
	await.NoError(s.t, s.client.ProduceSync(await.Context(s.t), commands...).FirstErr())
}

// store sends a command, and waits until the site has accepted it.
func (s *sender) store(topic, id string, headers ...string) {
	s.t.Helper()
	s.send(newCommand(topic, id, headers...))
	s.expect(id, "pending")
}

// expect waits for a command's receipt. want is "pending" or a prefix of the final receipt.
func (s *sender) expect(id, want string) {
	s.t.Helper()
	if want == "pending" {
		s.readUntil(id, func() bool { return len(s.receipts[id]) > 0 })
	} else {
		s.final(id)
	}
	if !slices.ContainsFunc(s.receipts[id], func(got string) bool { return strings.HasPrefix(got, want) }) {
		s.t.Fatalf("command %s has the receipts %q, want %q", id, s.receipts[id], want)
	}
}

// final waits for the final receipt of a command.
func (s *sender) final(id string) string {
	s.t.Helper()
	final := func(receipt string) bool { return receipt != "pending" }
	s.readUntil(id, func() bool { return slices.ContainsFunc(s.receipts[id], final) })
	return s.receipts[id][slices.IndexFunc(s.receipts[id], final)]
}

func (s *sender) readUntil(id string, done func() bool) {
	s.t.Helper()
	for ctx := await.Context(s.t); !done(); {
		if ctx.Err() != nil {
			s.t.Fatalf("command %s has only the receipts %q", id, s.receipts[id])
		}
		s.client.PollFetches(ctx).EachRecord(func(record *kgo.Record) {
			var r downlink.Receipt
			await.NoError(s.t, json.Unmarshal(record.Value, &r))
			fields := strings.Fields(fmt.Sprint(r.State, " ", r.Client, " ", r.User, " ", r.Reason))
			s.receipts[r.ID] = append(s.receipts[r.ID], strings.Join(fields, " "))
		})
	}
}

// testDevice is an MQTT 5 device. It acknowledges only what a test tells it to.
type testDevice struct {
	t *testing.T
	*rawClient
	early []packet.Publish // messages that arrived while waiting for another packet
}

// deviceOptions describes a device's CONNECT and subscription. The password is the user name.
type deviceOptions struct {
	id, user, filter string // no SUBSCRIBE without a filter
	qos0, clean      bool
	qos2             bool
	receiveMaximum   uint32
}

// newTestDevice connects a device with a session, and subscribes with QoS 1 unless filter is "".
func newTestDevice(t *testing.T, a *Agent, id, filter string) *testDevice {
	t.Helper()
	return connectTestDevice(t, a, deviceOptions{id: id, filter: filter})
}

func connectTestDevice(t *testing.T, a *Agent, o deviceOptions) *testDevice {
	t.Helper()
	conn, err := net.Dial("tcp", a.awaitMQTT(t))
	await.NoError(t, err)
	await.NoError(t, conn.SetDeadline(time.Now().Add(await.Limit)))
	p := &testDevice{t: t, rawClient: &rawClient{id: o.id, conn: conn, in: packet.NewReader(conn, packet.MaxRemainingLength, nil)}}
	t.Cleanup(p.close)
	connect := packet.Connect{Version: packet.V5, CleanStart: o.clean, ClientID: []byte(o.id),
		HasUserName: o.user != "", UserName: []byte(o.user), HasPassword: o.user != "", Password: []byte(o.user)}
	if !o.clean {
		connect.Properties.SetNumber(packet.SessionExpiryInterval, 3600)
	}
	if o.receiveMaximum > 0 {
		connect.Properties.SetNumber(packet.ReceiveMaximum, o.receiveMaximum)
	}
	p.send(connect.AppendTo(nil))
	p.await(packet.TypeConnack)
	switch {
	case o.filter == "":
	case o.qos0:
		p.subscribeTo(o.filter, 0)
	case o.qos2:
		p.subscribeTo(o.filter, 2)
	default:
		p.subscribeTo(o.filter, 1)
	}
	return p
}

func (d *testDevice) subscribeTo(filter string, qos packet.Options) {
	d.t.Helper()
	subscribe := packet.Subscribe{PacketID: 1}
	subscribe.Add(filter, qos)
	d.send(subscribe.AppendTo(nil, packet.V5))
	d.await(packet.TypeSuback)
}

// await reads until a packet of the given type arrives. It buffers messages and completes QoS 2 deliveries.
func (d *testDevice) await(want packet.Type) {
	d.t.Helper()
	for {
		h, body, err := d.in.Next()
		if err != nil {
			d.t.Fatalf("%s got no %s: %v", d.id, want, err)
		}
		switch h.Type {
		case packet.TypePublish:
			var m packet.Publish
			await.NoError(d.t, m.Decode(packet.V5, h.Flags, slices.Clone(body)))
			d.early = append(d.early, m)
		case packet.TypePubrel:
			d.send(packet.AppendAck(nil, packet.V5, packet.TypePubcomp, binary.BigEndian.Uint16(body), packet.Success))
		}
		if h.Type == want {
			return
		}
	}
}

// receive reads the next message, which must have the given payload. It does not acknowledge it.
func (d *testDevice) receive(want string) (m packet.Publish) {
	d.t.Helper()
	if len(d.early) == 0 {
		d.await(packet.TypePublish)
	}
	m, d.early = d.early[0], d.early[1:]
	if string(m.Payload) != want {
		d.t.Fatalf("%s got %.50q, want %.50q", d.id, m.Payload, want)
	}
	return m
}

func (d *testDevice) ack(m packet.Publish, reason packet.Reason) {
	if t, ok := map[byte]packet.Type{1: packet.TypePuback, 2: packet.TypePubrec}[m.QoS]; ok {
		d.send(packet.AppendAck(nil, packet.V5, t, m.PacketID, reason))
	}
}

// expect reads and acknowledges the next messages.
func (d *testDevice) expect(payloads ...string) {
	d.t.Helper()
	for _, want := range payloads {
		d.ack(d.receive(want), packet.Success)
	}
}

// publishLocal publishes a local message, and waits for its PUBACK.
func (d *testDevice) publishLocal(topic, payload string, retain bool) {
	d.t.Helper()
	d.send((&packet.Publish{Topic: []byte(topic), Payload: []byte(payload), QoS: 1, PacketID: 1, Retain: retain}).AppendTo(nil, packet.V5))
	d.await(packet.TypePuback)
}

// disconnect disconnects, and waits until the gateway has closed the connection.
func (d *testDevice) disconnect() {
	d.send((&packet.Disconnect{}).AppendTo(nil, packet.V5))
	for err := error(nil); err == nil; {
		_, _, err = d.in.Next()
	}
	d.close()
}

// runWithClock runs a gateway whose clock is trusted if synced is true.
func runWithClock(t *testing.T, c config.Config, synced *atomic.Bool) (a *Agent, stop func()) {
	a = New(c, "test", testLog(t))
	a.clock = clock.New(clock.Source{Now: time.Now, Synced: synced.Load, Uptime: func() time.Duration { return time.Hour }, Boot: bootName(1)})
	return a, run(t, a)
}

func synced() *atomic.Bool {
	b := new(atomic.Bool)
	b.Store(true)
	return b
}

// First the gateway is down, then the device. Each command arrives once, with its ID and the default expiry.
func TestCommandsWaitForSiteAndDevice(t *testing.T) {
	t.Parallel()
	s := newSender(t, 3)
	a, stop := s.start("")
	p := newTestDevice(t, a, "press-7", "press-7/set")
	newTestDevice(t, a, "press-8", "press-8/set").disconnect()
	s.send(newCommand("press-7/set", "1"))
	m := p.receive("1")
	p.ack(m, packet.Success)
	var properties []string
	for name, value := range m.Properties.UserProperties() {
		properties = append(properties, fmt.Sprintf("%s=%s", name, value))
	}
	if want := []string{record.HeaderCommand + "=1"}; !slices.Equal(properties, want) {
		t.Errorf("got the user properties %q, want %q", properties, want)
	}
	if expiry := time.Duration(m.Properties.Number(packet.MessageExpiryInterval, 0)) * time.Second; expiry < 23*time.Hour || expiry > 24*time.Hour {
		t.Errorf("got the expiry %s, want the rest of a day", expiry)
	}
	s.expect("1", "delivered press-7")
	p.disconnect()
	stop()

	s.send(newCommand("press-7/set", "2"), newCommand("press-8/set", "other"), newCommand("press-7/set", "3", "mqtt.expiry=3600"))
	a, stop = runWithClock(t, a.config, synced())
	s.expect("3", "pending")
	a.awaitCounts(t, status.CommandCounts{Stored: 4, Pending: 3, Delivered: 1})
	stop()

	a, _ = runWithClock(t, a.config, synced())
	p = newTestDevice(t, a, "press-7", "")
	s.send(newCommand("press-7/set", "4"))
	p.expect("2", "3", "4")
	s.expect("4", "delivered press-7")
	a.awaitCounts(t, status.CommandCounts{Stored: 5, Pending: 1, Delivered: 4})
}

// Each invalid command is rejected with a reason and delivered to nobody, and the command after them still
// arrives.
func TestCommandsThatAreRejected(t *testing.T) {
	t.Parallel()
	s := newSender(t, 1)
	a, _ := s.start("")
	p := newTestDevice(t, a, "watcher", "#")
	old, stale, large := newCommand("a/set", "old", "mqtt.expiry=60"), newCommand("a/set", "stale"), newCommand("a/set", "large")
	old.Timestamp, stale.Timestamp, large.Value = time.Now().Add(-time.Hour), time.Now().Add(-25*time.Hour), make([]byte, 990_000)
	reasons := map[*kgo.Record]string{
		newCommand("door/open", "topic"):                                   "rejected its topic matches no filter",
		newCommand("", "no topic"):                                         "rejected it has no topic",
		newCommand("\xff/set", "bytes"):                                    "rejected its topic is not valid",
		newCommand("#/set", "wildcard"):                                    "rejected its topic is not valid",
		newCommand(strings.Repeat("x", 70_000)+"/set", "long"):             "rejected its topic is not valid",
		newCommand("$SYS/set", "dollar"):                                   "rejected topics that begin with $",
		newCommand("a/set", "header", "mqtt.topic=door/open"):              "rejected its topic matches no filter",
		newCommand("a/set", "qos", "mqtt.qos=3"):                           `rejected its header "mqtt.qos" is "3"`,
		newCommand("a/set", "expiry", "mqtt.expiry=1m"):                    `rejected its header "mqtt.expiry" is "1m"`,
		newCommand("a/set", "never", "mqtt.expiry=0"):                      `rejected its header "mqtt.expiry" is "0"`,
		newCommand("a/set", "misspelled", "mqtt.expire=60"):                `rejected its header "mqtt.expire"`,
		newCommand("a/set", "forged", "cistern.position=0/99/0/1"):         `rejected its header "cistern.position"`,
		newCommand("a/set", "barrier", "cistern.after=mqtt/0:99"):          `rejected its header "cistern.after"`,
		newCommand("a/set", "two", "cistern.device=a", "cistern.device=b"): `rejected its header "cistern.device" is "b"`,
		newCommand("a/set", "elsewhere", "cistern.site=plant-9"):           `rejected it is for the site "plant-9"`,
		large: "rejected it has 990,",
		old:   "expired it reached the site 59m",
		stale: "expired it reached the site 1h",
	}
	for r := range reasons {
		s.send(r)
	}
	s.send(newCommand("", "good", "mqtt.topic=a/set", "cistern.site=plant", "cistern.device=watcher"))
	p.expect("good")
	s.expect("good", "delivered watcher")
	for r, want := range reasons {
		s.expect(string(r.Headers[len(r.Headers)-1].Value), want)
	}
	a.awaitCounts(t, status.CommandCounts{Stored: 1, Delivered: 1, Rejected: 16, Expired: 2})
	a.awaitWarning(t, api.CommandsUndelivered)
	a.awaitWarning(t, api.CommandsUndelivered)

	// No client on site can write to the Kafka receipt topics, whether this site's or another's.
	for _, stream := range []string{receiptsTopic, receiptsTopic + "-9"} {
		if err := a.servers.CreateStream(t.Context(), metadata.DefaultStreamConfig(stream), "", netip.Addr{}); !errors.Is(err, metadata.ErrNotAllowed) {
			t.Errorf("a Kafka client creates the stream %s: got %v, want ErrNotAllowed", stream, err)
		}
	}
}

func TestSharedTopicNeedsTheSite(t *testing.T) {
	t.Parallel()
	s := newSender(t, 1)
	a, _ := runWithClock(t, newAgent(t, strings.Replace(s.toml(), "{site}", "plant", 1)).config, synced())
	a.awaitReading(t)
	p := newTestDevice(t, a, "press", "a/set")
	s.send(newCommand("a/set", "no site"), newCommand("a/set", "elsewhere", "cistern.site=plant-9"), newCommand("a/set", "here", "cistern.site=plant"))
	p.expect("here")
	s.expect("here", "delivered")
	s.expect("no site", "rejected it names no site")
	if got := s.receipts["elsewhere"]; got != nil {
		t.Errorf("the command for another site has the receipts %q", got)
	}
}

// Only the addressee determines a command's state. The commands without one are sent together, since each
// takes a few seconds to time out.
func TestAddressees(t *testing.T) {
	t.Parallel()
	s := newSender(t, 1)
	a := s.startWithUsers()
	device := func(o deviceOptions) *testDevice {
		t.Helper()
		if o.user == "" {
			o.user = "plant"
		}
		return connectTestDevice(t, a, o)
	}
	logger := device(deviceOptions{id: "logger", user: "display", filter: "#", clean: true})
	device(deviceOptions{id: "asleep", filter: "asleep/set"}).disconnect()
	device(deviceOptions{id: "gone", filter: "gone/set", clean: true}).disconnect()
	device(deviceOptions{id: "lazy", filter: "lazy/set", qos0: true}).disconnect()
	device(deviceOptions{id: "renewed", filter: "renewed/set"}).disconnect()
	quitter := device(deviceOptions{id: "quitter", filter: "quitter/set", clean: true})
	slow := device(deviceOptions{id: "slow", filter: "slow/set", clean: true, receiveMaximum: 1})

	s.store("asleep/set", "asleep")
	s.store("misspelled/set", "misspelled")
	s.store("asleep/set", "wrong device", "cistern.device=aslepe")
	s.store("gone/set", "no session", "cistern.device=gone")
	s.store("lazy/set", "QoS 0 session")
	s.store("renewed/set", "session was replaced")
	device(deviceOptions{id: "renewed", filter: "renewed/set", clean: true})
	s.store("quitter/set", "left")
	quitter.receive("left")
	quitter.disconnect()
	s.store("slow/set", "slow 1")
	s.store("slow/set", "slow 2")
	logger.expect("asleep", "misspelled", "wrong device", "no session", "QoS 0 session", "session was replaced", "left", "slow 1", "slow 2")

	s.expect("misspelled", "rejected no client was subscribed to exactly this topic")
	s.expect("wrong device", `rejected the client "aslepe" was not connected`)
	s.expect("no session", `rejected the client "gone" was not connected`)
	s.expect("QoS 0 session", "rejected no client was subscribed")
	s.expect("session was replaced", "rejected no client was subscribed")
	s.expect("left", "unknown it was sent to the device, which has not acknowledged it: its connection was closed")
	slow.expect("slow 1", "slow 2")
	s.expect("slow 2", "delivered slow plant")

	// A squatter without the permission has no effect, and a QoS 0 subscriber doesn't take the device's receipt.
	device(deviceOptions{id: "robot", user: "cam", filter: "cam/x"})
	robot, debugger := device(deviceOptions{id: "robot", filter: "robot/#"}), device(deviceOptions{id: "debugger", filter: "asleep/set", qos0: true, clean: true})
	s.store("robot/set", "wildcard, named", "cistern.device=robot")
	robot.expect("wildcard, named")
	s.expect("wildcard, named", "delivered robot plant")
	s.store("asleep/set", "named", "cistern.device=asleep")
	s.store("asleep/set", "debugged")
	debugger.expect("debugged")
	device(deviceOptions{id: "asleep"}).expect("asleep", "named", "debugged")
	for _, id := range []string{"asleep", "named", "debugged"} {
		s.expect(id, "delivered asleep plant")
	}
}

func TestOutcomesOfDeliveries(t *testing.T) {
	t.Parallel()
	s := newSender(t, 1)
	a, _ := s.start("")
	p := newTestDevice(t, a, "press", "a/set")
	s.send(newCommand("a/set", "QoS 0", "mqtt.qos=0"), newCommand("a/set", "declined"))
	p.expect("QoS 0")
	p.ack(p.receive("declined"), packet.NotAuthorized)
	s.expect("QoS 0", "unknown press it was sent with QoS 0")
	s.expect("declined", "rejected press the device responded")

	// A redelivery after a lost PUBACK completes like any other delivery.
	s.send(newCommand("a/set", "repeated"))
	p.receive("repeated")
	p.disconnect()
	p = newTestDevice(t, a, "press", "")
	p.expect("repeated")
	s.expect("repeated", "delivered press")

	// Every client subscribed to exactly this topic receives it, even after the first has completed it. A
	// shared subscription receives it once.
	newTestDevice(t, a, "second", "a/set").disconnect()
	worker := connectTestDevice(t, a, deviceOptions{id: "worker", filter: "$share/g/b/set", qos2: true})
	s.send(newCommand("a/set", "for both"), newCommand("b/set", "shared", "mqtt.qos=2"))
	p.expect("for both")
	s.expect("for both", "delivered press")
	newTestDevice(t, a, "second", "").expect("for both")
	worker.expect("shared")
	s.expect("shared", "delivered worker")
}

// A command that was never written to the connection ends as expired, and one that was ends as unknown.
// Neither arrives later.
func TestExpiredCommandIsNeverDelivered(t *testing.T) {
	t.Parallel()
	s := newSender(t, 1)
	a, _ := s.start("")
	newTestDevice(t, a, "off", "off/set").disconnect()
	silent := connectTestDevice(t, a, deviceOptions{id: "silent", filter: "silent/set", receiveMaximum: 1})
	twice := connectTestDevice(t, a, deviceOptions{id: "twice", filter: "twice/set", qos2: true})
	stuck := newTestDevice(t, a, "stuck", "stuck/set") // it doesn't read, so most of a large command stays in the gateway's buffers
	await.NoError(t, stuck.conn.(*net.TCPConn).SetReadBuffer(4096))
	large := newCommand("stuck/set", "in a buffer", "mqtt.expiry=2")
	large.Value = noise(800_000)
	s.send(large, newCommand("off/set", "waiting", "mqtt.expiry=2"), newCommand("twice/set", "QoS 2", "mqtt.expiry=2", "mqtt.qos=2"),
		newCommand("silent/set", "written", "mqtt.expiry=2"), newCommand("silent/set", "queued", "mqtt.expiry=2"))
	s.expect("waiting", "expired")
	s.expect("queued", "expired")

	for id, p := range map[string]*testDevice{"written": silent, "QoS 2": twice, "in a buffer": stuck} {
		s.send(newCommand(p.id+"/set", "after "+id))
		switch final := s.final(id); {
		case strings.HasPrefix(final, "expired"): // on a busy host, before it was written
			p.expect("after " + id)
			continue
		case final != "unknown it was sent to the device, which has not acknowledged it: its expiry has passed":
			t.Errorf("command %s has ended with %q, want unknown", id, final)
		case p != stuck:
			p.receive(id)
			p.disconnect()
		default:
			if _, body, err := p.in.Next(); err == nil {
				t.Errorf("the expired command has arrived, with %d bytes", len(body))
			}
		}
		newTestDevice(t, a, p.id, "").expect("after " + id)
	}
}

// A device that was offline receives commands and local messages in the order in which the site accepted
// them.
func TestCommandsAndLocalMessagesStayOrdered(t *testing.T) {
	t.Parallel()
	s := newSender(t, 1)
	a, _ := s.start(fmt.Sprintf("[kafka]\nlisten = '127.0.0.1:%d'\n[[stream]]\nname = 'mqtt'\npartitions = 3\n", porttest.Number(t)))
	newTestDevice(t, a, "press", "a/set").disconnect()
	newTestDevice(t, a, "logger", "#").disconnect()
	panel := newTestDevice(t, a, "panel", "")
	producer := clientFor(t, a, kgo.RecordPartitioner(kgo.ManualPartitioner()), kgo.ProducerLinger(0))
	var want []string
	// c is a command, m an MQTT message, and k a message from a Kafka producer, which may pick any partition.
	// The latter are ordered only relative to commands.
	for i, kind := range "cmccmmckcmckckcc" {
		payload := fmt.Sprintf("%c%d", kind, i)
		want = append(want, payload)
		switch kind {
		case 'c':
			s.store("a/set", payload)
		case 'm':
			panel.publishLocal("a/set", payload, false)
		case 'k':
			record := &kgo.Record{Topic: "mqtt", Partition: int32(i % 3), Key: []byte("a/set"), Value: []byte(payload)}
			await.NoError(t, producer.ProduceSync(await.Context(t), record).FirstErr())
		}
	}
	newTestDevice(t, a, "press", "").expect(want...)
	newTestDevice(t, a, "logger", "").expect(want...)
}

// A user who takes over a device's client ID cannot keep commands from the device, whichever connected first.
// Only the ID's owner can mark a command as delivered.
func TestSecondUserOfAClientID(t *testing.T) {
	t.Parallel()
	s := newSender(t, 1)
	a := s.startWithUsers()
	connect := func(id, user string, clean bool) *testDevice {
		t.Helper()
		return connectTestDevice(t, a, deviceOptions{id: id, user: user, filter: id + "/set", clean: clean})
	}
	const inDoubt = "the client that responded may not be the device, since user "

	connect("gone", "plant", true).disconnect()
	forger := connect("gone", "display", true)
	s.store("gone/set", "forged", "cistern.device=gone")
	forger.expect("forged")
	s.store("gone/set", "declined", "cistern.device=gone")
	forger.ack(forger.receive("declined"), packet.UnspecifiedError)

	connect("late", "display", true).disconnect()
	late := connect("late", "plant", false)
	s.store("late/set", "to the topic")
	s.store("late/set", "to the device", "cistern.device=late")
	late.expect("to the topic", "to the device")

	connect("asleep", "plant", false).disconnect()
	connectTestDevice(t, a, deviceOptions{id: "third", user: "cam", clean: true}).disconnect() // the owner, who may not read the commands
	connect("third", "plant", false).disconnect()
	for _, id := range []string{"asleep", "third"} {
		forger := connect(id, "display", true)
		s.store(id+"/set", id, "cistern.device="+id)
		forger.expect(id)
	}

	s.expect("forged", `unknown gone display `+inDoubt+`"plant"`)
	s.expect("declined", `unknown gone display `+inDoubt+`"plant"`)
	s.expect("to the topic", `unknown late plant `+inDoubt+`"display"`)
	s.expect("to the device", `unknown late plant `+inDoubt+`"display"`)
	for _, id := range []string{"asleep", "third"} {
		connectTestDevice(t, a, deviceOptions{id: id, user: "plant"}).expect(id)
		s.expect(id, "delivered "+id+" plant")
	}
}

func TestTwoSitesWithOneName(t *testing.T) {
	t.Parallel()
	s := newSender(t, 1)
	first, _ := s.start("")
	s.store("press/set", "before")
	second, _ := s.start("")
	n := 0
	await.True(t, func() bool {
		n++
		s.store("press/set", fmt.Sprint(n))
		return first.downlink.Status().NameConflict || second.downlink.Status().NameConflict
	}, "a gateway to notice the other one")
	await.True(t, func() bool {
		return first.hasWarning(api.SiteConflict) || second.hasWarning(api.SiteConflict)
	}, "the warning")
}

// A device that subscribes again doesn't get a retained message after the newer one from its backlog.
func TestRetainedMessageNotSentAfterNewerOne(t *testing.T) {
	t.Parallel()
	s := newSender(t, 1)
	a, _ := s.start("")
	panel, p := newTestDevice(t, a, "panel", ""), newTestDevice(t, a, "press", "a/set")
	p.subscribeTo("b/set", 1)
	p.disconnect()
	s.store("a/set", "run a", "mqtt.retain=1")
	panel.publishLocal("a/set", "stop a", false)
	p = newTestDevice(t, a, "press", "")
	p.expect("run a", "stop a")
	panel.publishLocal("b/set", "run b", true)
	s.store("b/set", "stop b")
	p.expect("run b", "stop b")
	s.store("c/set", "last", "mqtt.retain=1")
	for _, filter := range []string{"a/set", "b/set", "c/set"} {
		p.subscribeTo(filter, 1)
	}
	p.expect("last")
}

// The same holds when an unacknowledged command is redelivered. The second redelivery waits for the first
// PUBACK.
func TestRetainedMessageNotSentAfterRedelivery(t *testing.T) {
	t.Parallel()
	s := newSender(t, 1)
	a, _ := s.start("")
	p := newTestDevice(t, a, "press", "press/set")
	s.store("press/set", "run", "mqtt.retain=1")
	p.expect("run")
	p.subscribeTo("lamp/set", 1)
	s.store("lamp/set", "on")
	p.receive("on")
	s.store("press/set", "stop")
	p.receive("stop")
	p.disconnect()
	p = connectTestDevice(t, a, deviceOptions{id: "press", filter: "press/set", receiveMaximum: 1})
	p.expect("on", "stop")
	s.store("press/set", "last")
	p.expect("last")
}

// Retained commands are state: they don't expire, and they wait for a subscriber. Clocks play no part in
// choosing between them and local retained messages.
func TestRetainedCommands(t *testing.T) {
	t.Parallel()
	s := newSender(t, 1)
	s.reportTime(24 * time.Hour) // so commands have later timestamps than local messages
	a, stop := s.start("")
	a.awaitUpstreamTime(t)
	panel := newTestDevice(t, a, "panel", "")
	s.store("press/set", "run", "mqtt.retain=1")
	panel.publishLocal("press/set", "stop", true)
	panel.publishLocal("lamp/set", "off", true)
	deletion := newCommand("pump/set", "deletion", "mqtt.retain=1")
	deletion.Value = nil
	s.send(deletion)
	s.store("lamp/set", "on", "mqtt.retain=true")
	s.store("fan/set", "for another", "mqtt.retain=1", "cistern.device=fan")
	expiring := newCommand("door/set", "open", "mqtt.retain=1", "mqtt.expiry=1")
	expiring.Timestamp = time.Now().Add(24 * time.Hour)
	s.send(expiring)
	s.expect("open", "expired")
	s.expect("run", "unknown no device has acknowledged it: a newer retained message replaced it")
	s.expect("deletion", "unknown no device has acknowledged it: it deleted")
	stop()

	a, _ = runWithClock(t, a.config, synced())
	a.awaitUpstreamTime(t)
	p := newTestDevice(t, a, "late", "door/set")
	for _, filter := range []string{"fan/set", "press/set", "lamp/set"} {
		p.subscribeTo(filter, 1)
	}
	p.expect("stop")
	if m := p.receive("on"); m.Properties.Has(packet.MessageExpiryInterval) {
		t.Error("a retained command has an expiry")
	} else {
		p.ack(m, packet.Success)
	}
	p.subscribeTo("lamp/set", 1) // not earlier, or it could replace the subscription that still awaits its message
	p.expect("on")
	s.expect("on", "delivered late")
}

func (a *Agent) awaitUpstreamTime(t *testing.T) {
	t.Helper()
	a.awaitReading(t)
	a.reporter.Reports.SendSoon()
	await.True(t, func() bool { _, ok := a.upstream.UpstreamTime(); return ok }, "the upstream's time")
}

// reportTime makes the upstream include its time, offset by ahead, in its responses to reports.
func (s *sender) reportTime(ahead time.Duration) {
	s.upstream.ControlKey(int16(kmsg.Produce), func(r kmsg.Request) (kmsg.Response, error, bool) {
		s.upstream.KeepControl()
		req := r.(*kmsg.ProduceRequest)
		if h, _, _, _ := batch.Cut(req.Topics[0].Partitions[0].Records); h.Producer != batch.NoProducer { // not a report
			return nil, nil, false
		}
		resp := req.ResponseKind().(*kmsg.ProduceResponse)
		resp.Topics = []kmsg.ProduceResponseTopic{{Topic: req.Topics[0].Topic, TopicID: req.Topics[0].TopicID,
			Partitions: []kmsg.ProduceResponseTopicPartition{{Partition: req.Topics[0].Partitions[0].Partition, LogAppendTime: time.Now().Add(ahead).UnixMilli()}}}}
		return resp, nil, true
	})
}

// After a power loss the clock may be hours behind, so commands wait until it is set. They don't block local
// control.
func TestCommandsWaitForTheTime(t *testing.T) {
	t.Parallel()
	s := newSender(t, 1)
	a, stop := s.start("[status]\nreport = '0s'") // the upstream's time comes with the response to a report
	newTestDevice(t, a, "door", "door/set").disconnect()
	newTestDevice(t, a, "press", "press/set").disconnect()
	s.store("door/set", "open")
	s.store("press/set", "run")
	stop()

	synced := new(atomic.Bool)
	a, _ = runWithClock(t, a.config, synced)
	door, press := newTestDevice(t, a, "door", "door/state"), newTestDevice(t, a, "press", "")
	a.awaitWarning(t, api.CommandsStalled)
	door.publishLocal("door/state", "other topics go on", false)
	door.expect("other topics go on")
	door.publishLocal("press/set", "stop", false)
	press.expect("stop")
	s.expect("run", "rejected it was held up, and a newer message")
	synced.Store(true)
	a.clock.Check()
	door.expect("open")
	s.send(newCommand("press/set", "next"))
	press.expect("next")
}

// A site without any clock takes the time from a command that it sees arrive. For commands that were already
// queued, it asks the upstream.
func TestUpstreamHasTheTime(t *testing.T) {
	t.Parallel()
	s := newSender(t, 1)
	a, stop := runWithClock(t, newAgent(t, s.toml()).config, new(atomic.Bool))
	a.awaitReading(t)
	p := newTestDevice(t, a, "door", "door/set")
	s.send(newCommand("door/set", "live"))
	p.expect("live")
	p.disconnect()
	stop()

	s.reportTime(time.Hour)
	s.send(newCommand("door/set", "an hour old", "mqtt.expiry=60"), newCommand("door/set", "has waited"))
	a, _ = runWithClock(t, a.config, new(atomic.Bool))
	newTestDevice(t, a, "door", "").expect("has waited")
	s.expect("an hour old", "expired")
}

// After a crash, the saved session is older than the last acknowledgments. The device must receive neither
// the command again nor the older local message on its own.
func TestDeliveredCommandIsNotRedelivered(t *testing.T) {
	t.Parallel()
	s := newSender(t, 1)
	a, stop := s.start("")
	p := newTestDevice(t, a, "press", "a/set")
	before, _ := a.sessions.Get("press")
	p.publishLocal("a/set", "start", false)
	s.send(newCommand("a/set", "stop"))
	p.expect("start", "stop")
	s.expect("stop", "delivered")
	p.disconnect()
	await.True(t, func() bool { now, _ := a.sessions.Get("press"); return !slices.Equal(now, before) }, "the session to be saved")
	await.NoError(t, a.sessions.Delete(t.Context(), "press"))
	await.NoError(t, a.sessions.Put(t.Context(), "press", before))
	stop()

	a, _ = runWithClock(t, a.config, synced())
	p = newTestDevice(t, a, "press", "")
	s.send(newCommand("a/set", "next"))
	p.expect("next")
}

// A site holds back a command that it cannot prove to be new, whatever has happened to its disk and its
// consumer group.
func TestOldCommandsAreHeldBack(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct{ restored, hasGroup bool }{
		"new disk": {false, true}, "new disk, group expired": {false, false}, "restored": {true, true}, "restored, group expired": {true, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newSender(t, 1)
			a, stop := s.start("")
			newTestDevice(t, a, "press", "a/set").disconnect()
			newTestDevice(t, a, "door", "door/set").disconnect()
			s.store("door/set", "pending in the image")
			s.store("c/set", "retained in the image", "mqtt.retain=1")
			stop()
			c := cloneDisk(t, a.config)
			if !test.restored {
				c = newAgent(t, s.toml()).config
			}

			a, stop = runWithClock(t, a.config, synced())
			s.send(newCommand("a/set", "done"), newCommand("b/set", "state", "mqtt.retain=1"))
			newTestDevice(t, a, "press", "").expect("done")
			s.expect("done", "delivered")
			s.expect("state", "pending")
			admin, groups := kadm.NewClient(s.client), []string{"cistern/commands:plant"}
			await.True(t, func() bool {
				offsets, _ := admin.FetchOffsets(t.Context(), groups[0])
				o, _ := offsets.Lookup(commandsTopic, 0)
				return o.At == 4
			}, "the group's offset")
			stop()
			if !test.hasGroup {
				_, err := admin.DeleteGroups(t.Context(), groups...)
				await.NoError(t, err)
			}
			unread := newCommand("a/set", "unread")
			unread.Timestamp = time.Now().Add(-time.Second)
			s.send(unread)

			a, _ = runWithClock(t, c, synced())
			p := newTestDevice(t, a, "press", "a/set")
			p.subscribeTo("b/set", 1)
			s.expect("unread", "unknown the site held it back")
			if test.hasGroup {
				p.subscribeTo("c/set", 1)
			}
			s.send(newCommand("a/set", "new"))
			p.expect("new")
			s.expect("new", "delivered")
			a.awaitWarning(t, api.CommandsUndelivered)
			if test.restored && test.hasGroup {
				s.expect("pending in the image", "unknown the site's disk was restored from an old image")
			}
			if got := s.receipts["done"]; slices.ContainsFunc(got, func(r string) bool { return strings.HasPrefix(r, "expired") || strings.HasPrefix(r, "rejected") }) {
				t.Errorf("a delivered command has the receipts %q", got)
			}
		})
	}
}

// Other traffic never evicts a pending command. But a command is not delivered without the local message that
// followed it.
func TestFloodKeepsPendingCommands(t *testing.T) {
	t.Parallel()
	s := newSender(t, 1)
	c := newAgent(t, s.toml()).config
	c.Internal.SegmentBytes, c.Storage.MaxBytes, c.Streams[0].Partitions = 256<<10, 32*256<<10, 1
	a, stop := runWithClock(t, c, synced())
	a.awaitReading(t)
	newTestDevice(t, a, "press", "press/set").disconnect()
	newTestDevice(t, a, "door", "door/set").disconnect()
	s.store("press/set", "run")
	s.store("door/set", "open")
	camera := newTestDevice(t, a, "camera", "")
	camera.publishLocal("press/set", "stop", false)
	await.True(t, func() bool { return hasSuccessor(a) }, "the ledger to find the local message")
	stop()

	a, _ = runWithClock(t, c, synced())
	camera = newTestDevice(t, a, "camera", "")
	log := a.store.Log(metadata.PartitionID{Stream: metadata.DefaultStream})
	for log.StartOffset() < 40 { // more than the size of the commands' segment, and of those after it
		camera.publishLocal("cam/1", string(noise(100_000)), false)
		awaitDrained(t, log.HighWatermark(), a)
	}
	newTestDevice(t, a, "door", "").expect("open")
	p := newTestDevice(t, a, "press", "")
	s.expect("run", "rejected a newer message on its topic was deleted")
	s.send(newCommand("press/set", "next"))
	p.expect("next")
}

// hasSuccessor reports whether an entry of the downlink's table names a local message.
func hasSuccessor(a *Agent) bool {
	for _, value := range a.tables.Get(downlink.TableName).Range("c/") {
		if strings.Contains(string(value), "\xa2su") {
			return true
		}
	}
	return false
}

// A burst is not limited by the space for pending commands, and an offline device cannot take that space from
// the others.
func TestManyCommands(t *testing.T) {
	t.Parallel()
	s := newSender(t, 1)
	a, _ := s.start("")
	const n = 3200 // with these long topics, more than fit
	on, off := strings.Repeat("a", 1000)+"/set", strings.Repeat("b", 1000)+"/set"
	newTestDevice(t, a, "off", off).disconnect()
	p := newTestDevice(t, a, "on", on)
	burst := func(topic string) (all []*kgo.Record, payloads []string) {
		for i := range n {
			payloads = append(payloads, fmt.Sprint(i))
			all = append(all, &kgo.Record{Topic: commandsTopic, Key: []byte(topic), Value: []byte(payloads[i])})
		}
		return all, payloads
	}
	all, payloads := burst(on)
	s.send(all...)
	p.expect(payloads...)
	all, _ = burst(off)
	s.send(append(all, newCommand(off, "too many"), newCommand(on, "other"))...)
	s.expect("too many", "rejected the site has no space")
	p.expect("other")
	s.expect("other", "delivered")
}

// One gateway reads the commands, and devices on both receive them. The gateway without a clock gets the time
// from the other.
func TestCommandsOnASite(t *testing.T) {
	s := newSender(t, 1)
	with := newAgent(t, s.toml()+"[status]\nreport = '0s'").config
	var gateways [2]*Agent
	for i, c := range twoNodeConfigs(t) {
		c.Gateway.Site, c.Uplink, c.Downlink, c.Status.Report = with.Gateway.Site, with.Uplink, with.Downlink, 0
		c.Streams = append(c.Streams, with.Streams[1:]...)
		synced := new(atomic.Bool)
		synced.Store(i == 0)
		gateways[i], _ = runWithClock(t, c, synced)
	}
	electFirst(t, gateways[0])
	t.Cleanup(func() { gateways[0].removeG1(t) })
	for i, g := range gateways {
		p := connectTestDevice(t, g, deviceOptions{id: fmt.Sprint("p", i), filter: "all/set", qos2: true})
		await.True(t, func() bool { return gateways[0].downlink.Status().Reading || gateways[1].downlink.Status().Reading }, "a gateway to read commands")
		s.send(newCommand("all/set", p.id, "mqtt.qos=2", "cistern.device="+p.id))
		p.expect(p.id)
		s.expect(p.id, "delivered "+p.id)
	}
	for _, g := range gateways {
		g.awaitCounts(t, status.CommandCounts{Stored: 2, Delivered: 2})
	}
}

// Records, commands and receipts work with a fixed topic, against brokers that have the request versions of
// Azure Event Hubs and no consumer groups.
func TestLimitedUpstreamWithFixedTopic(t *testing.T) {
	t.Parallel()
	versions := kversion.Stable()
	for key, version := range map[kmsg.Key]int16{kmsg.Produce: 7, kmsg.Fetch: 6, kmsg.Metadata: 5, kmsg.DescribeProducers: -1, kmsg.FindCoordinator: -1} {
		versions.SetMaxKeyVersion(key.Int16(), version)
	}
	s := newSender(t, 1, kfake.MaxVersions(versions), kfake.SeedTopics(1, "telemetry"))
	early := newCommand("a/set", "early")
	early.Timestamp = time.Now().Add(-time.Minute)
	s.send(early)
	toml := strings.Replace(s.toml(), "[downlink]", "topic = 'telemetry'\n[downlink]", 1)
	a, stop := runWithClock(t, newAgent(t, toml).config, synced())
	s.expect("early", "unknown the site held it back")
	newTestDevice(t, a, "press", "b/set").disconnect()
	stop()
	s.send(newCommand("b/set", "1"))
	a, _ = runWithClock(t, a.config, synced())
	p := newTestDevice(t, a, "press", "")
	p.expect("1")
	s.expect("1", "delivered press")

	p.publishLocal("press/speed", "3", false)
	records := newClient(t, s.address, kgo.ConsumeTopics("telemetry")).PollFetches(await.Context(t)).Records()
	if len(records) != 1 || string(records[0].Key) != "press/speed" {
		t.Errorf("got %d records in the fixed topic, want only that of the device", len(records))
	}
}
