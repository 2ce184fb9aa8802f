package source

import (
	"bytes"
	"context"
	"fmt"
	"log/slog"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/topicmap"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// brokerV5 is the broker's end of an MQTT 5 connection.
type brokerV5 struct {
	t    *testing.T
	conn net.Conn
	in   chan string // the source's PUBACKs and SUBSCRIBEs
}

// startV5 runs a source in a synctest bubble and accepts its first connection. The broker grants every
// subscription.
func startV5(t *testing.T, config Config, a Appender) (*Source, *brokerV5) {
	s := New(config, openCredentials(config), fakeRouter{}, a, slog.New(slog.DiscardHandler))
	ours, theirs := net.Pipe()
	conns := make(chan net.Conn, 1)
	conns <- theirs
	s.config.Dial = func(ctx context.Context, _, _ string) (net.Conn, error) {
		select {
		case c := <-conns:
			return c, nil
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
	b := &brokerV5{t, ours, make(chan string, 1000)}
	go b.serve()
	run(t, s)
	synctest.Wait()
	return s, b
}

func (b *brokerV5) serve() {
	defer b.conn.Close()
	in := packet.NewReader(b.conn, client.MaxResponseSize, nil)
	for h, body, err := in.Next(); err == nil && h.Type != packet.TypeDisconnect; h, body, err = in.Next() {
		switch h.Type {
		case packet.TypeConnect:
			b.conn.Write(new(packet.Connack).AppendTo(nil, packet.V5))
		case packet.TypePuback:
			b.in <- fmt.Sprint(body[1])
		case packet.TypeSubscribe:
			var p packet.Subscribe
			p.Decode(packet.V5, body)
			ack := packet.Suback{PacketID: p.PacketID}
			for _, options := range p.Filters() {
				ack.Reasons = append(ack.Reasons, options.QoS())
			}
			if len(ack.Reasons) > maxFiltersPerPacket {
				b.t.Errorf("SUBSCRIBE has %d filters, want at most %d", len(ack.Reasons), maxFiltersPerPacket)
			}
			b.conn.Write(ack.AppendTo(nil, packet.V5, packet.TypeSuback))
		}
	}
}

// publish sends a message for the given subscriptions, with its packet ID as the payload.
func (b *brokerV5) publish(id uint16, topic string, subscriptions ...uint32) {
	p := packet.Publish{QoS: 1, PacketID: id, Topic: []byte(topic), Payload: fmt.Append(nil, id)}
	p.Properties.AddSubscriptions(subscriptions)
	b.conn.Write(p.AppendTo(nil, packet.V5))
}

func (b *brokerV5) expectAcks(want string) {
	b.t.Helper()
	synctest.Wait()
	var got []string
	for len(b.in) > 0 {
		got = append(got, <-b.in)
	}
	if strings.Join(got, " ") != want {
		b.t.Errorf("acknowledged: got %q, want %q", got, want)
	}
}

// With MQTT 5 as well, messages are acknowledged after their commit and in order, even behind ones that cannot
// be kept and get no acknowledgment.
func TestAckAfterCommitWithMQTT5(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &fakeAppender{manual: true}
		s, b := startV5(t, testConfig, a)
		b.publish(1, "plant/a")
		tooLarge := packet.Publish{QoS: 1, PacketID: 2, Topic: []byte("plant/a"), Payload: large(2 * maxPacketSize)}
		tooMany := packet.Publish{QoS: 1, PacketID: 3, Topic: []byte("plant/a")}
		for range packet.MaxUserProperties + 1 {
			tooMany.Properties.AddUserProperty("a", "b")
		}
		b.conn.Write(tooMany.AppendTo(tooLarge.AppendTo(nil, packet.V5), packet.V5))
		b.publish(4, "plant/a")
		b.expectAcks("")
		a.commit(nil)
		b.expectAcks("1 4")
		a.expectStored(t, []string{"1", "4"})
		if st := s.Status(); st.Rejected != 2 || st.Protocol != string(client.V5) {
			t.Errorf("status: got %+v, want MQTT 5 and 2 rejected messages", st)
		}
	})
}

func TestMalformedPacketWithMQTT5(t *testing.T) {
	for name, bytes := range map[string][]byte{
		"SUBACK without SUBSCRIBE":   {0x90, 4, 0xff, 0xff, 0, 1},
		"SUBACK of 256 MiB":          {0x90, 0xff, 0xff, 0xff, 0x7f},
		"PUBACK":                     {0x40, 2, 0, 1},
		"second CONNACK":             {0x20, 3, 0, 0, 0},
		"PUBLISH with QoS 3":         {0x36, 6, 0, 1, 'a', 0, 1, 0},
		"empty PUBLISH":              {0x32, 0},
		"PUBLISH with packet id 0":   {0x32, 6, 0, 1, 'a', 0, 0, 0},
		"PUBLISH to a wildcard":      {0x32, 6, 0, 1, '#', 0, 1, 0},
		"PUBLISH with only an alias": {0x32, 8, 0, 0, 0, 1, 3, 35, 0, 1},
		"PUBREL without a packet id": {0x62, 0},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s, b := startV5(t, testConfig, &fakeAppender{})
				b.conn.Write(bytes)
				expectError(t, s, client.ErrProtocol.Error())
			})
		})
	}
}

// Only one of the copies for overlapping subscriptions is stored. When in doubt, the source stores a copy.
func TestOverlappingSubscriptions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a, config := &fakeAppender{}, testConfig
		config.Topics = rules(1, "a/+", "+/b", "c", "d", "e", "f", "g", "h", "i", "j", "k")
		s, b := startV5(t, config, a)
		second := s.subscriptions[1].overlapID
		b.publish(1, "a/b", idPlain)
		b.publish(2, "a/b", second)          // the copy
		b.publish(3, "x/b", second)          // no other subscription matches
		b.publish(4, "a/b", second, idPlain) // one message for both
		b.publish(5, "a/b", second^1<<20)    // from an earlier config
		b.publish(6, "a/b")
		b.expectAcks("1 2 3 4 5 6")
		a.expectStored(t, []string{"1", "3", "4", "5", "6"})
		if got := len(s.Status().Subscriptions); got != len(config.Topics) {
			t.Errorf("got %d subscriptions, want %d", got, len(config.Topics))
		}
	})
}

// While the disk is full, QoS 0 messages do not block the uplink from reading its acknowledgments.
func TestSharedConnectionIsNotBlockedByQoS0(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(testConfig, nil, fakeRouter{}, &fakeAppender{appendErr: ingest.ErrFull}, slog.New(slog.DiscardHandler))
		s.Subscriber(t.Context())
		conn := &client.Conn{Protocol: client.V5, In: packet.NewReader(nil, 0, nil)}
		r := s.Attach(client.Shared{Conn: conn, Send: func([]byte) error { return nil }, Fail: func(err error) { t.Errorf("the connection was closed: %v", err) }})
		defer r.Detach(context.Canceled)
		for i := range 3 * testConfig.Window {
			p := packet.Publish{Topic: []byte("plant/a")}
			if i == 0 {
				p.QoS, p.PacketID = 1, 1
			}
			raw := p.AppendTo(nil, packet.V5)
			h, n, _ := packet.ParseHeader(raw)
			if err := r.Receive(h, raw[n:]); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		if got, want := s.Status().DroppedQoS0, int64(2*testConfig.Window); got != want {
			t.Errorf("got %d dropped messages, want %d", got, want)
		}
	})
}

func TestQoS0ReachesSubscribersWhileTheDiskIsFull(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := New(testConfig, nil, fakeRouter{}, &fakeAppender{appendErr: ingest.ErrFull}, slog.New(slog.DiscardHandler))
		s.Subscriber(t.Context())
		got := ""
		s.SetUnstored(func(_ metadata.PartitionID, r *batch.Record) { got += string(r.Value) })
		conn := &client.Conn{Protocol: client.V5, In: packet.NewReader(nil, 0, nil)}
		r := s.Attach(client.Shared{Conn: conn, Send: func([]byte) error { return nil }, Fail: func(error) {}})
		defer r.Detach(context.Canceled)
		raw := (&packet.Publish{Topic: []byte("plant/a"), Payload: []byte("ON")}).AppendTo(nil, packet.V5)
		h, n, _ := packet.ParseHeader(raw)
		if err := r.Receive(h, raw[n:]); err != nil {
			t.Fatal(err)
		}
		if synctest.Wait(); got != "ON" {
			t.Errorf("subscribers got %q, want ON", got)
		}
	})
}

// A broker can send any topic. Those outside the inbound rules are refused, but reach neither the log nor a subscriber.
func TestOnlyRulesLetMessagesIn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		config := testConfig
		config.Topics = topicmap.Rules{{Filter: "weather/#", Direction: topicmap.In, LocalPrefix: "ext/"}, {Filter: "alarm/#", Direction: topicmap.Out}}
		s := New(config, nil, fakeRouter{}, &fakeAppender{appendErr: ingest.ErrFull}, slog.New(slog.DiscardHandler))
		delivered, acks := "", 0
		s.SetUnstored(func(_ metadata.PartitionID, r *batch.Record) { delivered += string(r.Value) })
		send := func(b []byte) error {
			if packet.Type(b[0]>>4) == packet.TypePuback && packet.Reason(b[len(b)-1]) == packet.NotAuthorized {
				acks++
			}
			return nil
		}
		r := s.Subscriber(t.Context()).Attach(client.Shared{Conn: &client.Conn{Protocol: client.V5, In: packet.NewReader(nil, 0, nil)}, Send: send, Fail: func(error) {}})
		defer r.Detach(context.Canceled)
		receive := func(topic string, qos byte) {
			p := packet.Publish{Topic: []byte(topic), Payload: []byte(topic), QoS: qos, PacketID: 1}
			h, body, err := packet.NewReader(bytes.NewReader(p.AppendTo(nil, packet.V5)), 1000, nil).Next()
			await.NoError(t, err)
			await.NoError(t, r.Receive(h, body))
			synctest.Wait()
		}
		for _, topic := range []string{"press/set", "alarm/fire", "ext/weather/wind", "$SYS/x"} {
			receive(topic, 0)
			receive(topic, 1)
		}
		receive("weather/wind", 0)
		if unmatched := s.Status().Unmatched; delivered != "weather/wind" || unmatched != 8 || acks != 4 {
			t.Errorf("got %q, %d unmatched and %d refused; want weather/wind, 8 and 4", delivered, unmatched, acks)
		}
	})
}

// While messages can't be stored, a shared connection stays open for the sink. Afterwards it closes, so that the broker
// redelivers what did not fit.
func TestSharedConnectionOutlastsFullDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &fakeAppender{appendErr: ingest.ErrFull}
		s := New(testConfig, nil, fakeRouter{}, a, slog.New(slog.DiscardHandler))
		var closed atomic.Bool
		conn := &client.Conn{Protocol: client.V5, In: packet.NewReader(nil, 0, nil)}
		r := s.Subscriber(t.Context()).Attach(client.Shared{Conn: conn, Send: func([]byte) error { return nil }, Fail: func(error) { closed.Store(true) }})
		defer r.Detach(context.Canceled)
		for id := range uint16(3 * testConfig.Window) {
			p := packet.Publish{Topic: []byte("plant/a"), QoS: 1, PacketID: id + 1}
			h, body, err := packet.NewReader(bytes.NewReader(p.AppendTo(nil, packet.V5)), 1000, nil).Next()
			await.NoError(t, err)
			await.NoError(t, r.Receive(h, body))
		}
		if time.Sleep(time.Minute); closed.Load() {
			t.Fatal("the connection was closed while the disk was full")
		}
		a.mu.Lock()
		a.appendErr = nil
		a.mu.Unlock()
		time.Sleep(time.Minute)
		if stored := s.Status().Committed; stored != int64(testConfig.Window) || !closed.Load() {
			t.Errorf("got %d messages, closed: %t; want one window, and then a new connection", stored, closed.Load())
		}
	})
}
