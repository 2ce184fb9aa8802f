//go:build e2e

package agent

import (
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/google/go-cmp/cmp"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/mqtt/mosquittotest"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/base/fault"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// replay runs a replay through the admin API, and returns its last report.
func (a *Agent) replay(ctx context.Context, r api.ReplayRequest) (last api.ReplayProgress, err error) {
	err = api.NewClient(a.status.Socket).Replay(ctx, r, func(p api.ReplayProgress) { last = p })
	return last, err
}

// awaitDrained waits until the gateways together have drained this many records of mqtt.
func awaitDrained(t *testing.T, records int64, gateways ...*Agent) {
	t.Helper()
	await.True(t, func() bool {
		sum := int64(0)
		for _, a := range gateways {
			for _, p := range a.upstream.Drain.Status().Partitions {
				if p.Partition.Stream == "mqtt" {
					sum += p.Cursor
				}
			}
		}
		return sum == records
	}, "%d records to be drained", records)
}

func wantError(t *testing.T, err error, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if err == nil || !strings.Contains(err.Error(), part) {
			t.Errorf("got error %v, want one with %q", err, part)
		}
	}
}

// One command replays the partitions of all gateways, each to its target. Records differ from the originals
// only in one header.
func TestReplayOnSite(t *testing.T) {
	upstream := newUpstream(t, 4)
	broker := upstream.ListenAddrs()[0]
	uplink := newAgent(t, fmt.Sprintf("[uplink.kafka]\nbrokers = ['%s']", broker)).config.Uplink
	g1 := startSite(t, func(c *config.Config) { c.Uplink = uplink })
	g0 := g1.g0
	defer g0.removeG1(t)
	began := time.Now().Add(-time.Hour).Truncate(time.Second)
	for p := range int32(4) {
		for _, minute := range []time.Duration{0, 2, 4, 1} {
			g0.append(t, metadata.PartitionID{Stream: "mqtt", Partition: p}, batch.Record{Key: fmt.Append(nil, "plant/", p), Value: fmt.Append(nil, int(minute)),
				Timestamp: began.Add(minute * time.Minute).UnixMilli(), Headers: []batch.RecordHeader{{Key: "unit", Value: []byte("C")}}})
		}
	}
	awaitDrained(t, 16, g0, g1.Agent)

	_, err := g0.replay(t.Context(), api.ReplayRequest{Stream: "mqt"})
	wantError(t, err, `there is no stream "mqt"`)
	_, err = g0.replay(t.Context(), api.ReplayRequest{Until: began})
	wantError(t, err, `stream "mqtt" has records from `+began.UTC().Format("2006-01-02T15:04:05.000Z"))
	for _, log := range g0.store.Logs() {
		if p := log.Partition(); metadata.IsTable(p.Stream) { // it may have secrets
			_, err = g0.replay(t.Context(), api.ReplayRequest{Partitions: []metadata.PartitionID{p}})
			wantError(t, err, "is not drained by this gateway")
		}
	}

	got, err := g0.replay(t.Context(), api.ReplayRequest{Since: began.Add(time.Minute), Until: began.Add(4 * time.Minute)})
	if want := (status.ReplayProgress{Records: 8, Sent: 8}); err != nil || !reflect.DeepEqual(got.ReplayProgress, want) {
		t.Fatalf("replay: got %+v, %v; want %+v", got.ReplayProgress, err, want)
	}
	want, replayed := map[int32][]string{}, map[int32][]string{}
	for _, r := range consume(t, broker, 24) {
		list := replayed
		if len(r.Headers) == 2 { // its own, and the ID
			list, r.Headers = want, slices.Insert(r.Headers, 1, kgo.RecordHeader{Key: record.HeaderReplayed, Value: []byte(got.ID)})
			if value := string(r.Value); value != "1" && value != "2" {
				continue
			}
		}
		list[r.Partition] = append(list[r.Partition], fmt.Sprintf("%s %s %d %s", r.Key, r.Value, r.Timestamp.UnixMilli(), r.Headers))
	}
	if diff := cmp.Diff(want, replayed); diff != "" {
		t.Errorf("replayed records by partition (-want +got):\n%s", diff)
	}

	// A gateway that stops during a replay makes it incomplete.
	_, err = g0.upstream.PauseDrain(t.Context(), api.PauseRequest{Partition: api.AllPartitions, On: true})
	await.NoError(t, err)
	g0.append(t, metadata.PartitionID{Stream: "mqtt"}, batch.Record{Timestamp: began.UnixMilli()})
	ctx, interrupt := context.WithCancel(await.Context(t))
	stopped := false
	err = api.NewClient(g0.status.Socket).Replay(ctx, api.ReplayRequest{}, func(p api.ReplayProgress) {
		got = p
		if !p.Searching && !stopped {
			stopped = true
			g1.stop()
		}
		if len(p.Problems) > 0 {
			interrupt()
		}
	})
	wantProgress := status.ReplayProgress{Records: 16, Backlog: 1, WaitReason: got.WaitReason, Problems: []string{"gateway g1 has not finished its partitions: the gateway is stopping"}}
	if err == nil || !reflect.DeepEqual(got.ReplayProgress, wantProgress) {
		t.Errorf("interrupted replay: got %+v, %v; want %+v and an error", got.ReplayProgress, err, wantProgress)
	}
	g1.start(2)
}

// A replay does not wait for an uplink that the site has replaced by that of another gateway.
func TestReplayEndsAfterTakeover(t *testing.T) {
	t.Parallel()
	address := mosquittotest.Start(t, "allow_anonymous true").Address
	uplinks := []*badUplink{newBadUplink(t, address), newBadUplink(t, address)}
	gateways := runTwo(t, func(i int, c *config.Config) {
		c.Uplink = newAgent(t, fmt.Sprintf("[uplink.mqtt]\nurl = 'mqtt://%s'", uplinks[i].Addr())).config.Uplink
		c.Internal.DrainAfter = time.Second
	})
	g0 := gateways[0]
	for _, a := range gateways {
		a.awaitMQTT(t)
	}
	for p := range int32(4) {
		g0.append(t, metadata.PartitionID{Stream: "mqtt", Partition: p}, batch.Record{Key: []byte("a"), Timestamp: time.Now().UnixMilli()})
	}
	awaitDrained(t, 4, gateways[:]...)

	// The pause holds the replay until it has started on both gateways.
	pause := func(on bool) {
		_, err := g0.upstream.PauseDrain(t.Context(), api.PauseRequest{Partition: api.AllPartitions, On: on})
		await.NoError(t, err)
	}
	pause(true)
	var got api.ReplayProgress
	waiting := ""
	err := api.NewClient(g0.status.Socket).Replay(await.Context(t), api.ReplayRequest{}, func(p api.ReplayProgress) {
		got = p
		if !p.Searching && p.WaitReason != "" && waiting == "" {
			waiting = p.WaitReason
			uplinks[1].Close()
			uplinks[1].network.Cut()
			pause(false)
		}
	})
	if !strings.HasPrefix(waiting, "at g") {
		t.Errorf("the replay waits with %q, which names no gateway", waiting)
	}
	const want = "gateway g1 has not finished its partitions: its uplink is down, and gateway g0 has taken over"
	if err != nil || !strings.HasPrefix(strings.Join(got.Problems, "\n"), want) {
		t.Fatalf("got %+v, %v; want the problem %q", got, err, want)
	}
	await.True(t, func() bool { // the drains may still be moving
		got, err = g0.replay(await.Context(t), api.ReplayRequest{})
		return err == nil && got.Sent == 4
	}, "a new replay to send all records")
}

// A replay must not silently skip a stream whose topic does not exist.
func TestStreamWithoutTopic(t *testing.T) {
	t.Parallel()
	a := newAgent(t, "[[stream]]\nname = 'alarm'\npartitions = 1")
	end := run(t, a)
	a.awaitMQTT(t)
	a.append(t, metadata.PartitionID{Stream: "alarm"}, batch.Record{Timestamp: time.Now().UnixMilli()})
	end()
	broker := newUpstream(t, 1).ListenAddrs()[0]
	c := newAgent(t, fmt.Sprintf("[uplink.kafka]\nbrokers = ['%s']\ncreate_topics = false", broker)).config
	c.Gateway.Data = a.config.Gateway.Data
	a = New(c, "test", testLog(t))
	run(t, a)
	a.awaitMQTT(t)
	await.True(t, func() bool { return a.hasWarning(api.DrainStopped) }, "the warning")
	got, err := a.replay(t.Context(), api.ReplayRequest{Stream: "alarm"})
	if err != nil || !strings.HasPrefix(strings.Join(got.Problems, "\n"), "alarm/0: the drain has stopped, with 1 record") {
		t.Errorf("replay: got %+v, %v; want a problem for the stream", got, err)
	}
	_, err = a.replay(t.Context(), api.ReplayRequest{Stream: "mqtt"})
	wantError(t, err, `stream "mqtt" is empty`)
}

// A range that retention has partly deleted is rejected before anything is sent. The error gives the time
// from which all records are still stored.
func TestReplayOfDeletedRange(t *testing.T) {
	broker := newUpstream(t, 1).ListenAddrs()[0]
	a := newAgent(t, fmt.Sprintf("[storage]\nmax_bytes = '8MiB'\n[[stream]]\nname = 'mqtt'\npartitions = 1\ncodec = 'none'\n[uplink.kafka]\nbrokers = ['%s']", broker))
	run(t, a)
	a.awaitMQTT(t)
	p, began, value := metadata.PartitionID{Stream: "mqtt"}, time.Now().Add(-time.Hour).Truncate(time.Second), make([]byte, 200_000)
	rand.NewChaCha8([32]byte{}).Read(value)
	log := a.store.Log(p)
	for n := int64(0); log.StartOffset() == 0; n++ {
		a.append(t, p, batch.Record{Value: value, Timestamp: began.UnixMilli() + 1000*n})
		awaitDrained(t, n+1, a)
	}
	start := log.StartOffset()
	oldest := began.Add(time.Duration(start) * time.Second)
	for _, r := range []api.ReplayRequest{{Since: began}, {Since: began, Until: oldest}} {
		got, err := a.replay(t.Context(), r)
		wantError(t, err, "retention has deleted", "--since "+oldest.UTC().Format("2006-01-02T15:04:05.000Z"))
		if got.ID != "" {
			t.Errorf("the replay has begun: %+v", got)
		}
	}
	until := oldest.Add(2 * time.Second)
	for _, r := range []api.ReplayRequest{{Since: oldest, Until: until}, {Since: began, Until: until, Force: true}, {Until: until}} {
		if got, err := a.replay(t.Context(), r); err != nil || got.Sent != 2 {
			t.Errorf("%+v on a full disk: got %+v, %v; want 2 records sent", r, got, err)
		}
	}
}

// Each replay reaches an MQTT upstream in full, but no subscriber on site.
func TestReplayToMQTTUpstream(t *testing.T) {
	address := mosquittotest.Start(t, "allow_anonymous true").Address
	upstream := observe(t, address)
	a := newAgent(t, fmt.Sprintf("[uplink.mqtt]\nurl = 'mqtt://%s'", address))
	run(t, a)
	device := observe(t, a.awaitMQTT(t))
	device.publish("1", "2")
	awaitDrained(t, 2, a)
	for range 2 {
		if got, err := a.replay(t.Context(), api.ReplayRequest{}); err != nil || got.Sent != 2 {
			t.Fatalf("got %+v, %v; want 2 records sent", got, err)
		}
	}
	device.publish("end")
	if got := upstream.until("end"); got != "1 1 1 2 2 2" {
		t.Errorf("the upstream got %s, want each message three times", got)
	}
	if got := device.until("end"); got != "1 2" {
		t.Errorf("the device got %s, want each message once", got)
	}
}

// A replayed record keeps its mark on another gateway, whether that gateway is the upstream or reads from the
// upstream broker, so it reaches no device there.
func TestReplayThroughAnotherGateway(t *testing.T) {
	for _, isSource := range []bool{false, true} {
		t.Run(fmt.Sprint("source=", isSource), func(t *testing.T) {
			var second *Agent
			var upstream string
			if isSource {
				upstream = mosquittotest.Start(t, "allow_anonymous true").Address
				second = newAgent(t, bridgeConfig(upstream, "topics = [{ filter = 'plant/#', direction = 'in' }]\n[[stream]]\nname = 'mqtt'\npartitions = 1"))
				second.useACL(t, "topic readwrite #\nuser "+second.config.Bridges[0].Name+"\ntopic write $kafka/mirror\n")
				run(t, second)
				second.awaitInbound(t, func(s *status.BridgeInbound) bool { return len(s.Subscriptions) > 0 })
			} else {
				second = newAgent(t, "[[stream]]\nname = 'mqtt'\npartitions = 1")
				second.allowMirrors(t)
				run(t, second)
				upstream = second.awaitMQTT(t)
			}
			device := observe(t, second.awaitMQTT(t))
			first := newAgent(t, fmt.Sprintf("[uplink.mqtt]\nurl = 'mqtt://%s'\nprefix = ''", upstream))
			run(t, first)
			publisher := observe(t, first.awaitMQTT(t))
			publisher.publish("OPEN")
			awaitDrained(t, 1, first)
			replayed, err := first.replay(t.Context(), api.ReplayRequest{})
			await.NoError(t, err)
			publisher.publish("end")
			if got := device.until("end"); got != "OPEN" {
				t.Errorf("the device got %q, want OPEN once", got)
			}

			var marked []string
			rest, err := second.store.Log(metadata.PartitionID{Stream: "mqtt"}).Read(0, nil, 1<<20)
			for err == nil && len(rest) > 0 {
				var one []byte
				_, one, rest, err = batch.Cut(rest)
				for r := range batch.Records(one, batch.MaxDecodedBytes) {
					for _, h := range r.Headers {
						if h.Key == record.HeaderReplayed {
							marked = append(marked, fmt.Sprintf("%s %s %s", r.Key, r.Value, h.Value))
						}
					}
				}
			}
			if want := []string{"plant/a OPEN " + replayed.ID}; err != nil || !slices.Equal(marked, want) {
				t.Errorf("stored with the mark: got %q, %v; want %q", marked, err, want)
			}
		})
	}
}

// allowMirrors lets anonymous clients mark their messages as copies.
func (a *Agent) allowMirrors(t *testing.T) {
	a.useACL(t, "topic readwrite #\ntopic write $kafka/mirror\n")
}

func (a *Agent) useACL(t *testing.T, rules string) {
	a.config.MQTT.ACLFile = filepath.Join(t.TempDir(), "acl")
	await.NoError(t, os.WriteFile(a.config.MQTT.ACLFile, []byte(rules), 0o600))
}

// payload returns the payload of the next message, which has QoS 1.
func (c *rawClient) payload() string {
	body := c.next(packet.TypePublish)
	if c.err != nil {
		return c.err.Error()
	}
	return string(body[2+len(packet.PeekTopic(body))+2:])
}

// Replayed records that a mirror copies from another site reach no subscriber of any
// kind. They neither set nor delete a retained message, even after a restart.
func TestCopiesReachNoDevice(t *testing.T) {
	a := newAgent(t, "[[stream]]\nname = 'mqtt'\npartitions = 1")
	a.allowMirrors(t)
	end := run(t, a)
	address := a.awaitMQTT(t)
	publisher := dialMQTT(address, "", "publisher", true)
	publisher.publish("oven/set", []byte("20"), true)
	subscribers := map[string]*rawClient{}
	for id, filter := range map[string]string{"live": "door/#", "shared": "$share/doors/door/#", "away": "door/#"} {
		subscribers[id] = dialMQTT(address, "", id, id != "away")
		subscribers[id].subscribe(filter)
	}
	await.NoError(t, subscribers["away"].leave())
	delete(subscribers, "away")

	retain := batch.RecordHeader{Key: record.HeaderRetain, Value: []byte("1")}
	old := []batch.Record{
		{Key: []byte("door/set"), Value: []byte("OPEN")},
		{Key: []byte("oven/fan"), Value: []byte("on"), Headers: []batch.RecordHeader{retain}},
		{Key: []byte("oven/set"), Value: []byte("250"), Headers: []batch.RecordHeader{retain}},
		{Key: []byte("oven/set"), Value: []byte{}, Headers: []batch.RecordHeader{retain}},
	}
	p := metadata.PartitionID{Stream: "mqtt"}
	for _, r := range old {
		r.Timestamp = time.Now().Add(time.Minute).UnixMilli() // so that the retained message does not win by its time
		r.Headers = append(slices.Clone(r.Headers), batch.RecordHeader{Key: record.HeaderReplayed})
		a.append(t, p, r)
	}
	// QoS 0 has a fast path to subscribers.
	other := dialMQTTVersion(packet.V5, address, "", "other", true)
	for _, topic := range []string{"door/set", "oven/set"} {
		marked := packet.Publish{Topic: []byte(topic), Payload: []byte("old"), Retain: true}
		marked.Properties.AddUserProperty(record.HeaderReplayed, "")
		other.send(marked.AppendTo(nil, packet.V5))
	}
	other.send((&packet.Publish{Topic: []byte("sync"), QoS: 1, PacketID: 1}).AppendTo(nil, packet.V5))
	other.next(packet.TypePuback)
	await.NoError(t, other.leave())
	publisher.publish("door/set", []byte("CLOSE"), false)

	check := func(when string) {
		t.Helper()
		for id, c := range subscribers {
			if got := c.payload(); got != "CLOSE" {
				t.Errorf("%s: subscriber %s got %q first, want CLOSE", when, id, got)
			}
			c.close()
		}
		c := dialMQTT(address, "", "oven", true)
		defer c.close()
		c.subscribe("oven/fan")
		c.subscribe("oven/set")
		if got := c.payload(); got != "20" {
			t.Errorf("%s: the first retained message is %q, want 20", when, got)
		}
	}
	check("after the replay")
	await.NoError(t, publisher.leave())
	end()
	a = New(a.config, "test", testLog(t))
	run(t, a)
	address = a.awaitMQTT(t)
	subscribers = map[string]*rawClient{"away": dialMQTT(address, "", "away", false)}
	check("after a restart")
}

// badUplink is a link to a broker that a test can break.
type badUplink struct {
	net.Listener
	network sinktest.Network
}

func newBadUplink(t *testing.T, broker string) *badUplink {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	await.NoError(t, err)
	t.Cleanup(func() { l.Close() })
	u := &badUplink{Listener: l}
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go proxyConn(u.network.Wrap(c), broker)
		}
	}()
	return u
}

// proxyConn copies the bytes between a gateway and a broker.
func proxyConn(gateway net.Conn, address string) {
	defer gateway.Close()
	broker, err := net.Dial("tcp", address)
	if err != nil {
		return
	}
	defer broker.Close()
	go func() { io.Copy(gateway, broker); gateway.Close() }()
	io.Copy(broker, gateway)
}

// Trying again would not help.
func TestReplayOfUnknownPartition(t *testing.T) {
	a := newAgent(t, fmt.Sprintf("[uplink.kafka]\nbrokers = [%q]\n", newUpstream(t, 1).ListenAddrs()[0]))
	run(t, a)
	a.awaitMQTT(t)
	for p, want := range map[metadata.PartitionID]fault.Code{
		{Stream: "mqtt", Partition: 99}: fault.NotFound,
		{Stream: "none"}:                fault.NotFound,
		{Stream: "mqtt", Partition: -1}: fault.Invalid,
	} {
		if _, err := a.replay(await.Context(t), api.ReplayRequest{Partitions: []metadata.PartitionID{p}}); fault.CodeOf(err) != want {
			t.Errorf("%s: got %v, want the code %s", p, err, want)
		}
	}
}
