package mqttsink

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"cistern/bridge/drain"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

var _ drain.Poster = (*Sink)(nil)

// Values are posted as retained messages, on a separate connection from the records. If the broker closes it,
// the error suggests the fix. No record is ever published to the topic of a post.
func TestPost(t *testing.T) {
	b := newBroker(t)
	var mu sync.Mutex
	var clients []string
	var got []published
	b.connack = func(n int, p *packet.Connect) reply {
		clients = append(clients, string(p.ClientID))
		return acceptConnect(n, p)
	}
	b.reply = func(p *packet.Publish) reply {
		mu.Lock()
		defer mu.Unlock()
		got = append(got, publishedOf(p))
		if strings.HasSuffix(string(p.Topic), "forbidden") {
			return disconnect(packet.NotAuthorized)
		}
		return puback(p, packet.Success)
	}
	c := b.config()
	c.Prefix = "x/"
	s := sink(t, c)
	if err := s.Post(t.Context(), "cistern.status", "plant/a", []byte("1")); err == nil {
		t.Error("a value was posted before Run")
	}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- s.Run(ctx) }()
	await.True(t, func() bool { return s.Uplink().State == status.UplinkUp }, "the uplink")
	post := func(key, value string) error { return s.Post(await.Context(t), "cistern.status", key, []byte(value)) }
	for _, p := range [][2]string{{"plant/a", "1"}, {"plant/a", ""}} {
		if err := post(p[0], p[1]); err != nil {
			t.Fatal(err)
		}
	}
	if err := post("plant/forbidden", "1"); drain.KindOf(err) != drain.Denied || !strings.Contains(err.Error(), `allow client "c-status" to publish retained messages to topic "x/cistern.status/plant/forbidden"`) {
		t.Errorf("a forbidden topic: got %v", err)
	}
	if err := post("plant/#", "1"); drain.KindOf(err) != drain.Denied {
		t.Errorf("an invalid topic: got %v", err)
	}
	if err := post("plant/b", "2"); err != nil {
		t.Error(err)
	}
	if u := s.Uplink(); u.Ups != 1 || u.State != status.UplinkUp {
		t.Errorf("the connection for records was closed: %+v", u)
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
	want := []published{
		{topic: "x/cistern.status/plant/a", value: "1", qos: 1, retain: true},
		{topic: "x/cistern.status/plant/a", value: "", qos: 1, retain: true},
		{topic: "x/cistern.status/plant/forbidden", value: "1", qos: 1, retain: true},
		{topic: "x/cistern.status/plant/b", value: "2", qos: 1, retain: true},
	}
	if !slices.Equal(got, want) || !slices.Equal(clients, []string{"c", "c-status", "c-status"}) {
		t.Errorf("got %+v from clients %q, want %+v", got, clients, want)
	}
	if topic := s.topicOf(metadata.PartitionID{Stream: "mqtt"}, []byte("cistern.status/plant/a")); topic != "x/mqtt/0" {
		t.Errorf("a record has the topic %s", topic)
	}
}

// runSink runs a sink until the test ends, and waits for its connection.
func runSink(t *testing.T, s *Sink) {
	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { s.Run(t.Context()) })
	await.True(t, func() bool { return s.Uplink().State == status.UplinkUp }, "the uplink")
}

// If the broker's quota allows one session, posts use the connection for records. Other rejections need an operator.
func TestPostWithoutSecondConnection(t *testing.T) {
	for reason, want := range map[packet.Reason]string{packet.QuotaExceeded: "", packet.NotAuthorized: `with the client id "c-status"`} {
		t.Run(reason.String(), func(t *testing.T) {
			b := newBroker(t)
			b.reply = func(p *packet.Publish) reply { return puback(p, packet.Success) }
			b.connack = func(n int, p *packet.Connect) reply {
				if n > 1 {
					return connack(p.Version, reason, nil)
				}
				return acceptConnect(n, p)
			}
			s := sink(t, b.config())
			runSink(t, s)
			post := func(value string) error { return s.Post(await.Context(t), "cistern.status", "plant/a", []byte(value)) }
			if want != "" {
				if err := post("1"); drain.KindOf(err) != drain.Denied || !strings.Contains(err.Error(), want) {
					t.Errorf("got %v, want an error of the kind Denied with %q", err, want)
				}
				return
			}
			await.NoError(t, post("1"))
			await.NoError(t, post("2"))
			if got := b.values(); !slices.Equal(got, []string{"1", "2"}) {
				t.Errorf("got the posts %q, want 1 and 2", got)
			}
			if u := s.Uplink(); u.FallbackNames() != drain.OneConnection || u.Ups != 1 {
				t.Errorf("got the fallbacks %q after %d connections, want %s after one", u.FallbackNames(), u.Ups, drain.OneConnection)
			}
			b.mu.Lock()
			defer b.mu.Unlock()
			if b.conns != 2 {
				t.Errorf("got %d attempts to connect, want one for records and one for posts", b.conns)
			}
		})
	}
}

// The post connection never keeps the records from getting the broker's only session.
func TestPostsYieldTheSession(t *testing.T) {
	b := newBroker(t)
	b.reply = func(p *packet.Publish) reply { return puback(p, packet.Success) }
	s := sink(t, b.config())
	var forPosts atomic.Pointer[conn]
	b.connack = func(n int, p *packet.Connect) reply {
		if c := forPosts.Load(); c != nil && c.ctx.Err() == nil {
			return connack(p.Version, packet.QuotaExceeded, nil)
		}
		return acceptConnect(n, p)
	}
	runSink(t, s)
	await.NoError(t, s.Post(await.Context(t), "cistern.status", "plant/a", []byte("1")))
	forPosts.Store(s.posts.conn)
	s.latest.Load().net.Close()
	await.True(t, func() bool { s.RetryNow(); return s.Uplink().Ups == 2 }, "a new connection for records")
}

// A connection that breaks after it has carried a post says nothing about permissions.
func TestPostAfterBrokenLink(t *testing.T) {
	b := newBroker(t)
	b.reply = func(p *packet.Publish) reply {
		if string(p.Payload) == "lost" {
			return reply{end: true}
		}
		return puback(p, packet.Success)
	}
	s := sink(t, b.config())
	runSink(t, s)
	await.NoError(t, s.Post(await.Context(t), "cistern.status", "plant/a", []byte("1")))
	if err := s.Post(await.Context(t), "cistern.status", "plant/a", []byte("lost")); err == nil || drain.KindOf(err) != drain.Retry {
		t.Errorf("got %v, want an error that is worth a retry", err)
	}
}
