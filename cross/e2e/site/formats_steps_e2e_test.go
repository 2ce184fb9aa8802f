//go:build e2e

package site

import (
	"encoding/json"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	mqtt "github.com/eclipse/paho.mqtt.golang"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/agent/verify"
	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/await"
)

// This file has the steps that the fixtures and TestRollingUpgrade use to store state and to find it again.

func readingTopic(n int) string { return fmt.Sprint("reading/", n) }

func reading(seq int64) string { return fmt.Sprintf(`{"seq":%d}`, seq) }

// publishRounds publishes the next readings on all topics.
func (s *Site) publishRounds(t *testing.T, rounds int) {
	t.Helper()
	c := s.connect(t, s.Gateways[0], "sensor")
	defer c.Disconnect(0)
	for range rounds {
		for topic := range fixtureTopics {
			s.publishReading(t, c, readingTopic(topic))
		}
	}
}

// publishReading publishes a topic's next reading as a retained message.
func (s *Site) publishReading(t *testing.T, c mqtt.Client, topic string) {
	t.Helper()
	seq := s.Ledger.Next(topic)
	s.Ledger.Published(topic, seq, []byte(reading(seq)))
	awaitToken(t, c.Publish(topic, 1, true, reading(seq)))
	s.Ledger.Acked(topic, seq)
}

// subscribeAndLeave creates a persistent session that is named after its topic.
func (s *Site) subscribeAndLeave(t *testing.T, g *Gateway, topic string) {
	t.Helper()
	c := s.connect(t, g, topic, func(o *mqtt.ClientOptions) { o.SetCleanSession(false) })
	awaitToken(t, c.Subscribe(topic, 1, nil))
	c.Disconnect(1000)
}

// expectQueued resumes the session of subscribeAndLeave, which must receive the first readings of its topic in order.
func (s *Site) expectQueued(t *testing.T, g *Gateway, topic string, readings int64) {
	t.Helper()
	received := make(chan string, readings)
	c := s.connect(t, g, topic, func(o *mqtt.ClientOptions) {
		o.SetCleanSession(false)
		o.SetDefaultPublishHandler(func(_ mqtt.Client, m mqtt.Message) { received <- string(m.Payload()) })
	})
	defer c.Disconnect(1000)
	for i := range readings {
		want := reading(i + 1)
		if got := await.Value(t, received, "the queued message %s on %s", want, topic); got != want {
			t.Fatalf("the session received %s on %s, want %s", got, topic, want)
		}
	}
}

// login waits until a gateway lists a user and accepts the password.
func (s *Site) login(t *testing.T, g *Gateway, user, password string) {
	t.Helper()
	poll(t, func() bool { // the listener also accepts anonymous clients, so a connection alone proves little
		out, err := g.Run("user")
		return err == nil && slices.Contains(strings.Fields(out), user)
	}, "%s to list the user %s", g.Gateway.Name, user)
	c := s.connect(t, g, user, func(o *mqtt.ClientOptions) { o.SetUsername(user).SetPassword(password) })
	c.Disconnect(0)
}

// kafkaAdmin returns a Kafka client of the first gateway.
func (s *Site) kafkaAdmin(t *testing.T) *kadm.Client {
	t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(net.JoinHostPort(s.Gateways[0].IP, kafkaPort)), kgo.Dialer(dialerOf(s.DeviceHost)))
	must(t, err)
	t.Cleanup(client.Close)
	return kadm.NewClient(client)
}

// upstreamAdmin returns a client of the upstream that bypasses the uplink.
func upstreamAdmin(t *testing.T, s *Site) *kadm.Client {
	t.Helper()
	client, err := fakekafka.NewReader(s.Upstream.Address()).Client()
	must(t, err)
	t.Cleanup(client.Close)
	return kadm.NewClient(client)
}

// limitMessageBytes sets the size limit of rejectedStream's Kafka topic, which it creates if necessary.
func limitMessageBytes(t *testing.T, s *Site, limit string) {
	t.Helper()
	admin := upstreamAdmin(t, s)
	admin.CreateTopic(await.Context(t), 1, 1, map[string]*string{"retention.ms": new("-1")}, rejectedStream)
	_, err := admin.AlterTopicConfigs(await.Context(t), []kadm.AlterConfig{{Name: "max.message.bytes", Value: &limit}}, rejectedStream)
	must(t, err)
}

func mustRun(t *testing.T, g *Gateway, args ...string) {
	t.Helper()
	_, err := g.Run(args...)
	must(t, err)
}

// awaitSiteConfig waits until a revision of the site config is committed and in effect on a gateway.
func awaitSiteConfig(t *testing.T, g *Gateway, revision int64) {
	t.Helper()
	awaitState(t, g, fmt.Sprint("revision ", revision, " of the site config"), func(d *api.Document) bool {
		return d.SiteConfig != nil && d.SiteConfig.Revision == revision && !d.SiteConfig.RollingOut
	})
}

// awaitBacklog waits until the site has exactly this many undrained records.
func awaitBacklog(t *testing.T, s *Site, records int64) {
	t.Helper()
	awaitView(t, s, func(v *rig.View) bool { return v.Backlog() == records })
}

// awaitUpstreamCount waits until a Kafka topic has exactly this many records.
func awaitUpstreamCount(t *testing.T, s *Site, topic string, records int64) {
	t.Helper()
	poll(t, func() bool {
		n, err := s.Upstream.Count(t.Context(), topic)
		return err == nil && n == records
	}, "%d records in the topic %s", records, topic)
}

// awaitLeftBehind waits until a gateway reports that secondCluster has unexpectedly replaced a cluster with this many records.
func awaitLeftBehind(t *testing.T, g *Gateway, records int64) {
	t.Helper()
	awaitState(t, g, fmt.Sprint(records, " records that only the previous cluster has"), func(d *api.Document) bool {
		var sum int64
		for _, b := range d.Uplink.LeftBehind {
			if !b.Unplanned {
				return false
			}
			sum += b.Stored
		}
		return d.Uplink.ClusterID == secondCluster && sum == records
	})
}

// awaitVerified waits until `cistern verify` finds the site complete up to now. The gateways have to report often.
func awaitVerified(t *testing.T, s *Site) {
	t.Helper()
	until := time.Now().Format(time.RFC3339Nano)
	var r verify.Result
	var err error
	_ = rig.Poll(await.Context(t), func() bool { // a timeout shows in the outcome
		err = s.DeviceHost.do(func() (err error) { // the upstream advertises an address in that namespace
			r, err = programs.Verify(t.Context(), "--brokers", s.Uplink.Address(), "--until", until)
			return err
		})
		return err == nil && r.Outcome != verify.Unproven // it fails until the first report has arrived
	})
	must(t, err)
	if r.Outcome != verify.Complete || len(r.Sites) != 1 {
		text, _ := json.Marshal(r)
		t.Fatalf("cistern verify: got %s, want one complete site", text)
	}
	if got, want := r.Sites[0].Records, s.Ledger.Tally().Acked; got < want {
		t.Errorf("cistern verify found %d records, want at least %d", got, want)
	}
}
