package main

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	paho "github.com/eclipse/paho.mqtt.golang"
	natsgo "github.com/nats-io/nats.go"

	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
	"cistern/gossip/base/await"
)

// natsStream is the JetStream stream whose response a nats-server waits for before it sends each PUBACK.
const natsStream = "$MQTT_msgs"

// natsUpstream is a nats-server and a gateway that drains to it, both configured as in docs/guides/upstream.md.
type natsUpstream struct {
	t       *testing.T
	dir     string
	server  *rig.Process
	client  *natsgo.Conn
	streams natsgo.JetStreamContext
	gateway *rig.Gateway
}

func startNATSUpstream(t *testing.T) *natsUpstream {
	c := &natsUpstream{t: t, dir: t.TempDir()}
	rigtest.Must(t, rig.Build(t.Context(), "../../..", c.dir, "cistern/agent/cistern"))
	rigtest.Must(t, rig.Build(t.Context(), ".", c.dir, "github.com/nats-io/nats-server/v2"))
	doc, err := os.ReadFile("../../../docs/guides/upstream.md")
	rigtest.Must(t, err)
	_, section, _ := strings.Cut(string(doc), "### A nats-server")
	blocks := regexp.MustCompile("(?s)```\\w*\n(.*?)```").FindAllStringSubmatch(section, 3) // server, stream, gateway
	clients, err := rig.FreeAddress()
	rigtest.Must(t, err)
	mqtt, err := rig.FreeAddress()
	rigtest.Must(t, err)
	local := strings.NewReplacer("/var/lib/nats", c.dir, "0.0.0.0:1883", mqtt, "nats.example.com:1883", mqtt)
	rigtest.Must(t, os.WriteFile(filepath.Join(c.dir, "nats.conf"), []byte("listen: "+clients+"\n"+local.Replace(blocks[0][1])), 0o644))
	c.start()
	t.Cleanup(func() { c.server.Kill() })
	await.True(t, func() bool {
		c.client, err = natsgo.Connect(clients, natsgo.MaxReconnects(-1), natsgo.ReconnectWait(10*time.Millisecond))
		return err == nil
	}, "the nats-server")
	t.Cleanup(c.client.Close)
	c.streams, err = c.client.JetStream(natsgo.MaxWait(await.Limit))
	rigtest.Must(t, err)
	c.setStream("CREATE", -1)
	c.gateway, err = rig.NewGateway(filepath.Join(c.dir, cistern), c.dir, filepath.Join(c.dir, "data"), "", local.Replace(blocks[2][1]))
	rigtest.Must(t, err)
	rigtest.Must(t, c.gateway.Start(t.Context()))
	t.Cleanup(c.gateway.Kill)
	return c
}

func (u *natsUpstream) start() {
	var err error
	u.server, err = rig.Start(nil, filepath.Join(u.dir, nats), "-c", filepath.Join(u.dir, "nats.conf"))
	rigtest.Must(u.t, err)
}

// setStream creates or updates the stream, limiting it to maxMessages messages. A limit of -1 means
// unlimited.
func (u *natsUpstream) setStream(verb string, maxMessages int64) {
	config := fmt.Sprintf(`{"name":%q,"subjects":["$MQTT.msgs.>"],"retention":"limits","discard":"new","max_msgs":%d}`, natsStream, maxMessages)
	m, err := u.client.Request("$JS.API.STREAM."+verb+"."+natsStream, []byte(config), await.Limit)
	rigtest.Must(u.t, err)
	var response struct{ Error any }
	if err := json.Unmarshal(m.Data, &response); err != nil || response.Error != nil {
		u.t.Fatalf("%s of the stream: %s", verb, m.Data)
	}
}

// count returns the number of messages in the stream, retrying until the server responds.
func (u *natsUpstream) count() (n uint64) {
	await.True(u.t, func() bool {
		info, err := u.streams.StreamInfo(natsStream, natsgo.MaxWait(time.Second))
		if err == nil {
			n = info.State.LastSeq
		}
		return err == nil
	}, "the stream")
	return n
}

// each calls visit for each record in the stream, with the gateway's prefix removed from its subject.
func (u *natsUpstream) each(visit func(subject string, payload []byte)) {
	for i := range u.count() {
		m, err := u.streams.GetMsg(natsStream, i+1)
		rigtest.Must(u.t, err)
		if subject := strings.TrimPrefix(m.Subject, "$MQTT.msgs.plant-7."); !strings.HasPrefix(subject, "cistern//status.") {
			visit(subject, m.Data)
		}
	}
}

// Every acknowledged message arrives, even though the server is killed and its stream is temporarily full.
func TestNATSLosesNothing(t *testing.T) {
	c, ledger := startNATSUpstream(t), rig.NewLedger()
	fleet := rig.StartFleet(t.Context(), c.gateway.Address, ledger, 4, 10*time.Millisecond)
	for range 3 {
		before := c.count()
		await.True(t, func() bool { return c.count() > before+100 }, "records to arrive upstream")
		c.server.Kill()
		rigtest.Must(t, ledger.AwaitAcked(await.Context(t), 200))
		c.start()
	}
	c.setStream("UPDATE", int64(c.count())+1000)
	rigtest.Must(t, ledger.AwaitAcked(await.Context(t), 1500))
	rigtest.Must(t, fleet.Stop())
	await.True(t, func() bool { return strings.Contains(c.server.Output(), "maximum messages exceeded") }, "a full stream")
	c.setStream("UPDATE", -1)
	rigtest.Must(t, c.gateway.AwaitDrained(await.Context(t), nil))
	r, err := ledger.Compare(func(visit func(string, []byte)) error {
		c.each(func(subject string, payload []byte) { visit(strings.ReplaceAll(subject, ".", "/"), payload) })
		return nil
	})
	rigtest.Must(t, err)
	t.Logf("%d messages acknowledged, %d arrived twice", r.Acked, r.Duplicated)
	if r.Lost > 0 || r.Invented > 0 {
		t.Errorf("%d lost, %d invented, want none; %s", r.Lost, r.Invented, r.Example)
	}
}

// Records arrive even if their topics are not valid NATS subjects or their size is close to the limit.
func TestNATSTopicsAndSizes(t *testing.T) {
	c := startNATSUpstream(t)
	device := paho.NewClient(paho.NewClientOptions().AddBroker(c.gateway.Address).SetConnectRetry(true).SetConnectRetryInterval(10 * time.Millisecond))
	device.Connect().Wait()
	defer device.Disconnect(0)
	long := strings.Repeat("x", 5000)
	messages := []struct {
		topic, subject string
		bytes          int
	}{{"a b/c", "a%20b.c", 1}, {"a.b", "a//b", 1}, {"/a//b/", "/.a./.b./", 1}, {"a/*/>", "a.*.>", 1}, {"温度", "温度", 1}, {long, long, 1},
		{"empty", "empty", 0}, {"large", "large", 999_000}}
	for _, m := range messages {
		sent := device.Publish(m.topic, 1, false, make([]byte, m.bytes))
		sent.Wait()
		rigtest.Must(t, sent.Error())
	}
	rigtest.Must(t, c.gateway.AwaitDrained(await.Context(t), nil))
	got := map[string]int{}
	c.each(func(subject string, payload []byte) { got[subject] = len(payload) })
	for _, m := range messages {
		if bytes, ok := got[m.subject]; !ok || bytes != m.bytes {
			t.Errorf("topic %.20q: got %d bytes (arrived: %t), want %d with the subject %.20q", m.topic, bytes, ok, m.bytes, m.subject)
		}
	}
}
