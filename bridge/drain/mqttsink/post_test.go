package mqttsink

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"cistern/bridge/drain"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/await"
	"cistern/gossip/metadata"
)

var _ drain.Poster = (*Sink)(nil)

// Values are posted as retained messages, over another connection than the records. If the broker closes it, the error has
// the cure. No record gets the topic of a post.
func TestPost(t *testing.T) {
	b := newBroker(t)
	var mu sync.Mutex
	var clients, got []string
	b.connack = func(n int, p *packet.Connect) reply {
		clients = append(clients, string(p.ClientID))
		return welcome(n, p)
	}
	b.reply = func(p *packet.Publish) reply {
		mu.Lock()
		defer mu.Unlock()
		got = append(got, fmt.Sprintf("%s=%s %v", p.Topic, p.Payload, p.Retain))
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
	await.True(t, func() bool { return s.Uplink().State == drain.UplinkUp }, "the uplink")
	post := func(key, value string) error { return s.Post(await.Context(t), "cistern.status", key, []byte(value)) }
	for _, p := range [][2]string{{"plant/a", "1"}, {"plant/a", ""}} {
		if err := post(p[0], p[1]); err != nil {
			t.Fatal(err)
		}
	}
	if err := post("plant/forbidden", "1"); drain.KindOf(err) != drain.Denied || !strings.Contains(err.Error(), `allow client "c-status" the topic "x/cistern.status/plant/forbidden"`) {
		t.Errorf("a forbidden topic: got %v", err)
	}
	if err := post("plant/#", "1"); drain.KindOf(err) != drain.Denied {
		t.Errorf("an invalid topic: got %v", err)
	}
	if err := post("plant/b", "2"); err != nil {
		t.Error(err)
	}
	if u := s.Uplink(); u.Ups != 1 || u.State != drain.UplinkUp {
		t.Errorf("the connection for records was closed: %+v", u)
	}
	cancel()
	if err := <-done; err != nil {
		t.Error(err)
	}
	want := []string{"x/cistern.status/plant/a=1 true", "x/cistern.status/plant/a= true", "x/cistern.status/plant/forbidden=1 true", "x/cistern.status/plant/b=2 true"}
	if !slices.Equal(got, want) || !slices.Equal(clients, []string{"c", "c-status", "c-status"}) {
		t.Errorf("got %q from clients %q, want %q", got, clients, want)
	}
	if topic := s.topicOf(metadata.PartitionID{Stream: "mqtt"}, []byte("cistern.status/plant/a")); topic != "x/mqtt/0" {
		t.Errorf("a record has the topic %s", topic)
	}
}
