package kafkasink

import (
	"errors"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/kafka"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
)

// Values are posted to a compacted topic, which Post creates. A partition that can't be drained does not delay them.
func TestPost(t *testing.T) {
	c := tcpUpstream(t)
	topic := uniqueName()
	paused := sinktest.NewLog(uniqueName(), 0).Fill(t, 100, 10)
	g := c.gateway(setup{sink: Config{CreateTopics: true, Topic: "other.{stream}"}}, paused)
	ctx := await.Context(t)
	for _, post := range [][2]string{{"plant/a", "1"}, {"plant/b", "2"}, {"plant/a", "3"}, {"plant/b", ""}} {
		await.NoError(t, g.sink.Post(ctx, topic, post[0], []byte(post[1])))
	}
	var got []string
	for _, r := range c.records(topic, 0) {
		value := string(r.Value)
		if r.Value == nil {
			value = "none"
		}
		got = append(got, string(r.Key)+"="+value)
		if age := time.Since(r.Timestamp); age < 0 || age > await.Limit {
			t.Errorf("%s: got the time %s", r.Key, r.Timestamp)
		}
	}
	if all := strings.Join(got, " "); all != "plant/a=1 plant/b=2 plant/a=3 plant/b=none" {
		t.Errorf("got %q", all)
	}
	configs, err := c.admin().DescribeTopicConfigs(ctx, topic)
	await.NoError(t, err)
	settings := map[string]string{}
	for _, s := range configs[0].Configs {
		settings[s.Key] = s.MaybeValue()
	}
	for _, setting := range kafka.Preferred(postSettings) {
		name, value := setting.Name, setting.Value
		if settings[name] != value {
			t.Errorf("setting %s: got %q, want %q", name, settings[name], value)
		}
	}
	g.AwaitDrained(nil, paused)
}

// An upstream that rejects posts still receives all records. The error suggests a command as the fix.
func TestPostRejected(t *testing.T) {
	const topic = "cistern.status"
	rejectProduce := func(e *kerr.Error) func(*testUpstream) {
		return func(c *testUpstream) {
			c.create(topic, 1)
			c.control(kmsg.Produce, func(req kmsg.Request) kmsg.Response {
				if req.(*kmsg.ProduceRequest).Topics[0].Topic != topic {
					return nil
				}
				return produceResponse(req, kmsg.ProduceResponseTopicPartition{ErrorCode: e.Code})
			})
		}
	}
	for name, test := range map[string]struct {
		prepare func(*testUpstream)
		kind    drain.ErrorKind
		want    string
	}{
		"no topic":      {func(*testUpstream) {}, drain.Denied, "--create --topic cistern.status --partitions 1 --config cleanup.policy=compact"},
		"no permission": {rejectProduce(kerr.TopicAuthorizationFailed), drain.Denied, "--operation Write"},
		"rejected":      {rejectProduce(kerr.InvalidRecord), drain.Rejected, "--describe --topic cistern.status"},
		"no leader":     {rejectProduce(kerr.NotLeaderForPartition), drain.Retry, "NOT_LEADER"},
	} {
		t.Run(name, func(t *testing.T) {
			c := tcpUpstream(t, kfake.SeedTopics(1, "records"))
			test.prepare(c)
			log := sinktest.NewLog("records", 0).Fill(t, 20, 10)
			g := c.gateway(setup{}, log)
			for range 3 {
				err := g.sink.Post(await.Context(t), topic, "plant/a", []byte("1"))
				if drain.KindOf(err) != test.kind || !strings.Contains(err.Error(), test.want) {
					t.Errorf("got %v (kind %v), want kind %v and %q", err, drain.KindOf(err), test.kind, test.want)
				}
			}
			log.Fill(t, 1, 10)
			g.AwaitDrained(nil, log)
			if u := g.sink.Uplink(); u.State != status.UplinkUp || u.Ups != 1 {
				t.Errorf("the uplink is %s, and has come up %d times", u.State, u.Ups)
			}
		})
	}
}

var _ drain.Poster = (*Sink)(nil)

// A report says what the upstream has, so it must not reach a new cluster before the gateway knows of that one.
func TestPostToReplacedCluster(t *testing.T) {
	virtual(t, func(t *testing.T) {
		const topic = "reports"
		c := fakeUpstream(t, kfake.ClusterID("a"), kfake.SeedTopics(1, topic))
		g := c.gateway(setup{})
		g.awaitUplink(status.UplinkUp)
		await.NoError(t, g.sink.Post(t.Context(), topic, "plant/a", []byte("1")))
		synctest.Sleep(time.Minute) // the sink has settled

		c.fake.Close()
		c.opts = append(c.opts, kfake.ClusterID("b"))
		c.start()
		synctest.Wait()
		if err := g.sink.Post(t.Context(), topic, "plant/a", []byte("about a")); !errors.Is(err, errOtherCluster) || drain.KindOf(err) != drain.Retry {
			t.Errorf("got %v, want an error that allows a retry", err)
		}
		await.True(t, func() bool { return g.sink.Uplink().ClusterID == "b" }, "the sink to notice the new cluster")
		await.NoError(t, g.sink.Post(t.Context(), topic, "plant/a", []byte("about b")))
		if got := c.records(topic, 0); len(got) != 1 || string(got[0].Value) != "about b" {
			t.Errorf("got %d reports, want only the one about the new cluster", len(got))
		}
	})
}
