package relay

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"maps"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/VictoriaMetrics/metrics"
	"github.com/google/go-cmp/cmp"
	"github.com/google/go-cmp/cmp/cmpopts"

	"cistern/bridge/interest"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/porttest"
	"cistern/gossip/metadata"
	"cistern/gossip/transport"
	"cistern/gossip/transport/sitekey"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

var testPartition = metadata.PartitionID{Stream: "s", Partition: 3}

// gateway is a Relay and its Receiver. Its records are never waiting.
type gateway struct {
	*Relay
	t            *testing.T
	got          chan record.Live
	disconnected chan uint64
}

func (g *gateway) Receive(l record.Live)                     { g.got <- l }
func (g *gateway) Disconnected(origin uint64)                { g.disconnected <- origin }
func (g *gateway) Flush(func(string) bool) []<-chan struct{} { return nil }

func newGateway(t *testing.T) *gateway {
	g := &gateway{t: t, got: make(chan record.Live, 1<<12), disconnected: make(chan uint64, 16)}
	g.Relay = New(Config{Interest: interest.New(), Missed: new(metrics.Counter), Logger: slog.New(slog.DiscardHandler)})
	g.cfg.Interest.SetRecords(g)
	g.SetReceiver(g)
	return g
}

// publish queues a record, and reports whether subscribers wait for its commit.
func (g *gateway) publish(client, topic string, isLive bool, size int) (isAwaited bool) {
	return g.Watch(testPartition).Queued(ingest.Sender{Client: client, Topic: topic, IsLive: isLive}, &batch.Record{Value: make([]byte, size)})
}

func (g *gateway) next() record.Live {
	g.t.Helper()
	select {
	case l := <-g.got:
		return l
	case <-time.After(await.Limit):
		g.t.Fatal("nothing has arrived")
		return record.Live{}
	}
}

// expect checks the numbers of the next message.
func (g *gateway) expect(when string, number, after uint64) {
	g.t.Helper()
	if l := g.next(); l.Message == nil || l.Number != number || l.After != after {
		g.t.Errorf("%s: got %+v, want message %d after record %d", when, l, number, after)
	}
}

func TestMessageNamesTheRecordThatItFollows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGateway(t)
		g.cfg.Interest.AddLive("a")
		if g.publish("x", "b", true, 1) || g.publish("y", "c", false, 1) || g.publish("x", "a", true, 1) {
			t.Error("a record that no subscriber needs is awaited")
		}
		g.expect("after records that nobody wants", 3, 0)
		if !g.publish("y", "a", false, 1) {
			t.Error("a record that a subscriber needs is not awaited")
		}
		g.publish("x", "a", true, 1)
		g.expect("from another client", 5, 0)
		g.publish("y", "a", true, 1)
		g.expect("from the same client", 6, 4)

		g.cfg.Interest.AddLive("b")
		g.publish("x", "b", true, 1)
		g.expect("after a new subscription to an earlier record", 7, 1)
		g.publish("z", "b", true, 1)
		g.expect("from a client without earlier records", 8, 0)

		g.Watch(testPartition).Completed(8, 100, nil)
		if l := g.next(); l.Message != nil || l.Progress != (record.Progress{Completed: 8, End: 100}) {
			t.Errorf("got %+v, want a report of 8 records below offset 100", l)
		}
		for range maxRecent + 1 {
			time.Sleep(time.Second)
			g.publish("x", "d", true, 1)
			g.Watch(testPartition).Completed(1, -1, ingest.ErrUnavailable)
		}
		g.publish("y", "a", true, 1)
		g.expect("minutes later", 10+maxRecent, 0)
		g.cfg.Interest.AddLive("d")
		g.publish("z", "a", true, 1)
		g.expect("after a new subscription to records that are forgotten", 11+maxRecent, 10)
	})
}

// In a flood, a quiet client's messages still go live. The others' do again when it has ended.
func TestFloodComesFromTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		g := newGateway(t)
		g.cfg.Interest.AddLive("a")
		countLive := func(messages int, isQuiet bool) (live int) {
			for range messages {
				g.Watch(testPartition).Queued(ingest.Sender{Topic: "a", IsLive: true, IsQuiet: isQuiet}, &batch.Record{Timestamp: time.Now().UnixMilli()})
				for ; len(g.got) > 0; <-g.got {
					live++
				}
			}
			return live
		}
		for second, test := range []struct{ messages, want int }{{floodRate, floodRate}, {2 * floodRate, floodRate}, {2 * floodRate, 0}, {10, 0}, {10, 10}} {
			if got := countLive(test.messages, false); got != test.want {
				t.Errorf("second %d: %d of %d messages went live, want %d", second, got, test.messages, test.want)
			}
			if test.want < test.messages && countLive(1, true) != 1 {
				t.Errorf("second %d: a quiet client's message did not go live", second)
			}
			time.Sleep(time.Second)
		}
	})
}

// site connects gateways through real site ports.
type site struct {
	t       *testing.T
	key     sitekey.Key
	changed chans.Watchers

	mu        sync.Mutex
	addresses map[string]string
	conns     []net.Conn // the relays' outbound connections
	silent    string     // the address at which the relays' connections hang
}

func newSite(t *testing.T, names ...string) (s *site, all []*gateway) {
	key, err := sitekey.Generate()
	await.NoError(t, err)
	s = &site{t: t, key: key, addresses: map[string]string{}}
	for _, name := range names {
		s.addresses[name] = porttest.Reserve(t)
	}
	for _, name := range names {
		all = append(all, s.start(name))
	}
	return s, all
}

func (s *site) start(name string) *gateway {
	port, err := transport.Listen(s.addresses[name], s.key, name)
	await.NoError(s.t, err)
	links := interest.Site{Watch: s.changed.Watch}
	links.Peers = func() map[string]string {
		s.mu.Lock()
		defer s.mu.Unlock()
		others := maps.Clone(s.addresses)
		delete(others, name)
		return others
	}
	links.Dial = func(ctx context.Context, addr, protocol string) (net.Conn, error) {
		conn, err := port.Dial(ctx, addr, protocol)
		if err != nil || protocol != Protocol {
			return conn, err
		}
		s.mu.Lock()
		defer s.mu.Unlock()
		if addr == s.silent {
			conn.Close()
			conn, _ = net.Pipe()
		}
		s.conns = append(s.conns, conn)
		return conn, nil
	}
	g := newGateway(s.t)
	var running sync.WaitGroup
	s.t.Cleanup(running.Wait)
	ctx, interests, messages := s.t.Context(), port.Listener(interest.Protocol), port.Listener(Protocol)
	running.Go(func() { _ = port.Run(ctx) })
	running.Go(func() { _ = g.cfg.Interest.Run(ctx, links, interests) })
	running.Go(func() { _ = g.Run(ctx, links, messages) })
	return g
}

// awaitLink waits until g would send a message on topic "a" to a gateway.
func (g *gateway) awaitLink(to string) {
	await.True(g.t, func() bool {
		g.mu.Lock()
		l := g.linkTo(to)
		g.mu.Unlock()
		l.mu.Lock()
		defer l.mu.Unlock()
		return l.isOpen && g.cfg.Interest.IsTarget(to, "a")
	}, "the link to %s", to)
}

// Messages arrive in order although another gateway hangs. Its queue is bounded, and its subscribers wait for the log.
func TestGatewayThatHangsDelaysNobody(t *testing.T) {
	s, all := newSite(t, "publisher", "b", "c")
	publisher, b := all[0], all[1]
	s.mu.Lock()
	s.silent = s.addresses["c"]
	s.mu.Unlock()
	for i, name := range []string{"b", "c"} {
		all[1+i].cfg.Interest.AddLive("a")
		publisher.awaitLink(name)
	}
	const size = 100 << 10
	awaited := 0
	for n := range uint64(3 * maxQueueBytes / size) {
		if publisher.publish("x", "a", true, size) {
			awaited++
		}
		b.expect("at the gateway that works", 1+n, 0)
	}
	if awaited == 0 {
		t.Error("no record was awaited, want all beyond twice the queue's size")
	}
}

func TestMessagesFollowThoseOfAFailedConnection(t *testing.T) {
	s, all := newSite(t, "publisher", "subscriber")
	publisher, subscriber := all[0], all[1]
	subscriber.cfg.Interest.AddLive("a")
	publisher.awaitLink("subscriber")
	publisher.publish("x", "a", true, 1)
	subscriber.expect("at first", 1, 0)

	s.mu.Lock()
	s.conns[0].Close()
	s.mu.Unlock()
	if origin := <-subscriber.disconnected; origin != publisher.origin {
		t.Errorf("origin %d has disconnected, want %d", origin, publisher.origin)
	}
	await.True(t, func() bool {
		_, epoch := publisher.links["subscriber"].enqueue(record.Live{}, 99)
		return epoch > 0
	}, "the publisher to notice")
	publisher.awaitLink("subscriber")
	publisher.publish("y", "a", true, 1)
	subscriber.expect("on the next connection", 2, 1)

	s.mu.Lock()
	delete(s.addresses, "publisher")
	s.mu.Unlock()
	s.changed.Wake()
	<-subscriber.disconnected // without waiting for TCP
}

// Of the messages in a write that fails, only those without a record are missed.
func TestFailedWriteIsCounted(t *testing.T) {
	g := newGateway(t)
	l := g.linkTo("b")
	l.open()
	for number := range uint64(2) {
		l.enqueue(record.Live{Message: &record.Message{Topic: "a"}, Number: number}, 0)
	}
	conn, far := net.Pipe()
	far.Close()
	l.write(t.Context(), conn)
	if got := g.cfg.Missed.Get(); got != 1 {
		t.Errorf("%d messages are counted as missed, want 1", got)
	}
}

func TestUncommittedValue(t *testing.T) {
	_, all := newSite(t, "publisher", "subscriber")
	publisher, subscriber := all[0], all[1]
	subscriber.cfg.Interest.AddLive("+")
	publisher.awaitLink("subscriber")
	check := func(when string, want bool) {
		t.Helper()
		subscriber.next()
		if got := subscriber.HasUncommittedValue("a"); got != want || subscriber.HasUncommittedValue("b") {
			t.Errorf("%s: got %t for the topic, want %t, and false for another one", when, got, want)
		}
	}
	publisher.publish("x", "a", true, 1)
	check("after a message that is not retained", false)
	p := publisher.Watch(testPartition)
	p.Queued(ingest.Sender{Topic: "a", IsLive: true}, &batch.Record{Headers: []batch.RecordHeader{{Key: record.HeaderRetain, Value: []byte("1")}}})
	check("after a retained one", true)
	p.Completed(1, 1, nil)
	check("after an earlier commit", true)
	p.Completed(1, 2, nil)
	check("after its commit", false)
}

func TestFrames(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := &record.Message{Topic: "a/b", Client: "c", Payload: []byte("x"), QoS: 1, Retain: true, Time: time.UnixMilli(1798459200123), ClockUnset: true}
		m.Properties.AddUserProperty("unit", "bar")
		m.Properties.SetField(packet.ContentType, []byte("text/plain"))
		report := record.Live{Origin: 5, Partition: testPartition, Progress: record.Progress{Completed: 1 << 40, End: 1 << 41}, IsFull: true}
		message := report
		message.Message, message.Number, message.After, message.SentAt = m, 1<<42, 7, time.Now()

		var wire bytes.Buffer
		await.NoError(t, newFrameWriter(&wire, 5, time.Now().Add(-time.Hour)).write([]record.Live{report, message}))
		in, err := newFrameReader(&wire)
		await.NoError(t, err)
		time.Sleep(time.Minute) // the frames are held up
		describe := cmp.Transformer("message", func(m *record.Message) string {
			if m == nil {
				return ""
			}
			p := m.Publish(time.Now())
			return fmt.Sprint(p.AppendTo(nil, packet.V5), m.Client, m.QoS, m.Retain, m.Time.UnixMilli(), m.ClockUnset)
		})
		for _, want := range []record.Live{report, message} {
			got, err := in.read()
			await.NoError(t, err)
			if diff := cmp.Diff(want, got, describe, cmpopts.EquateApproxTime(time.Minute/maxDrift)); diff != "" {
				t.Errorf("(-want +got):\n%s", diff)
			}
		}
	})
}

func TestMalformedFrames(t *testing.T) {
	for name, bad := range map[string][]byte{
		"too long":    {0xff, 0xff, 0xff, 0xff},
		"not msgpack": {0, 0, 0, 1, 0xc1},
		"no PUBLISH":  {0, 0, 0, 6, 0x81, 0xa1, 'm', 0xc4, 1, 0},
	} {
		in, err := newFrameReader(io.MultiReader(bytes.NewReader(make([]byte, 16)), bytes.NewReader(bad)))
		await.NoError(t, err)
		if _, err := in.read(); !errors.Is(err, errMalformed) {
			t.Errorf("%s: got %v, want errMalformed", name, err)
		}
	}
}
