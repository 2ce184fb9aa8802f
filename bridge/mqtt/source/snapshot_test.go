package source

import (
	"context"
	"fmt"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/eclipse/paho.mqtt.golang/packets"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/topicmap"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
)

// With MQTT 3.1.1, only a topic's first retained message after SUBACK can be skipped, and only if the site
// already has its value.
func TestSnapshotWithoutIdentifiers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &fakeAppender{}
		s, b, _ := start(t, testConfig, a, func(s *Source) {
			s.SetRetained(func(string) (*record.Message, bool) { return &record.Message{Payload: []byte("same")}, false })
		})
		p, id := b.accept(true), 0
		send := func(topic, value string) {
			id++
			p.publish(id, id, retained, on(topic), payload([]byte(value)))
			synctest.Wait()
		}
		subscribe := expect[*packets.SubscribePacket](p)
		send("plant/queued", "same") // from the session
		send("plant/changed", "new")
		p.suback(subscribe.MessageID, 1)
		send("plant/queued", "same") // skipped
		send("plant/changed", "new") // skipped, although the site's index has not seen it yet
		send("plant/other", "other")
		send("plant/queued", "same") // live
		send("plant/deleted", "")
		time.Sleep(snapshotGap)
		send("plant/late", "same")
		a.expectStored(t, []string{"same", "new", "other", "same", "", "same"})
		p.expectAcks(ids(1, id)...)
		if got := s.Status().SkippedRetained; got != 2 {
			t.Errorf("got %d skipped messages, want 2", got)
		}
	})
}

func TestEchoes(t *testing.T) {
	var e echoes
	now := time.Now()
	x, y := &packet.Publish{Topic: []byte("t"), Payload: []byte("x")}, &packet.Publish{Topic: []byte("t"), Payload: []byte("y")}
	e.expect(x, now)
	e.expect(y, now)
	e.expect(x, now.Add(echoTimeout))
	e.expect(x, now.Add(echoTimeout))
	later := now.Add(echoTimeout + 1)
	for _, step := range []struct {
		name   string
		p      *packet.Publish
		at     time.Time
		isEcho bool
	}{
		{name: "x in time", p: x, at: now, isEcho: true},
		{name: "y after its timeout", p: y, at: later},
		{name: "the second x", p: x, at: later, isEcho: true},
		{name: "the third x", p: x, at: later, isEcho: true},
		{name: "one x more than expected", p: x, at: later},
	} {
		if got := e.take(step.p, step.at); got != step.isEcho {
			t.Errorf("%s: recognized as an echo: got %t, want %t", step.name, got, step.isEcho)
		}
	}
	for i := range 2 * maxEchoes {
		e.expect(&packet.Publish{Payload: fmt.Append(nil, i)}, later)
	}
	if n := max(len(e.queue), len(e.queued), len(e.pending)); n > maxEchoes+1 {
		t.Errorf("got %d expected echoes, want at most %d", n, maxEchoes+1)
	}
}

// An old value of the broker may have to wait until the uplink has sent its deletion. The uplink must still not start
// before the messages ahead of that value are committed, or its backlog would replace them at the broker.
func TestCatchUpWhileAwaitingDeletion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		config, a := testConfig, &fakeAppender{manual: true}
		config.Topics = topicmap.Rules{{Filter: "#", Direction: topicmap.Both, QoS: 1}}
		s := New(config, nil, fakeRouter{}, a, slog.New(slog.DiscardHandler))
		s.Subscriber(t.Context())
		s.SetRetained(func(string) (*record.Message, bool) { return nil, true })
		conn := &client.Conn{Protocol: client.V311Bridge, In: packet.NewReader(nil, 0, nil)}
		r := s.Attach(client.Shared{Conn: conn, Send: func([]byte) error { return nil }, Fail: func(error) {}})
		defer r.Detach(context.Canceled)
		receive := func(raw []byte) {
			synctest.Wait()
			h, n, _ := packet.ParseHeader(raw)
			await.NoError(t, r.Receive(h, raw[n:]))
		}
		receive((&packet.Publish{QoS: 1, PacketID: 1, Retain: true, Topic: []byte("lamp"), Payload: []byte("queued")}).AppendTo(nil, packet.V311))
		receive((&packet.Suback{PacketID: lastSubscribeID, Reasons: []byte{1}}).AppendTo(nil, packet.V311, packet.TypeSuback))
		receive((&packet.Publish{QoS: 1, PacketID: 2, Retain: true, Topic: []byte("deleted"), Payload: []byte("old")}).AppendTo(nil, packet.V311))

		const commitTime = catchUpTimeout / 5
		start := time.Now()
		time.AfterFunc(commitTime, func() { a.commit(nil) })
		r.CatchUp()
		if took := time.Since(start); took < commitTime || took > 2*commitTime {
			t.Errorf("CatchUp returned after %v, want just after the commit at %v", took, commitTime)
		}
		a.expectStored(t, []string{"queued"})
	})
}
