package kafkasink

import (
	"reflect"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain"
	"cistern/bridge/kafka"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

func TestTraitsFromTopicConfig(t *testing.T) {
	const zstd = 7
	for _, c := range []struct {
		name     string
		settings map[string]string
		denied   bool  // the gateway is not allowed to read the config
		version  int16 // Produce API version
		want     drain.Traits
	}{
		{"Kafka's defaults", nil, false, zstd,
			drain.Traits{MaxBytes: 1048588, Times: status.TimestampPolicy{MaxAge: 7 * 24 * time.Hour, Setting: "retention.ms"}}},
		{"other limits", map[string]string{"max.message.bytes": "20000", "cleanup.policy": "compact"}, false, zstd,
			drain.Traits{MaxBytes: 20000}},
		{"LogAppendTime", map[string]string{"message.timestamp.type": "LogAppendTime"}, false, zstd,
			drain.Traits{MaxBytes: 1048588, Times: status.TimestampPolicy{Replaced: true, Setting: "message.timestamp.type"}}},
		{"unreadable", nil, true, zstd, drain.Traits{Times: status.TimestampPolicy{MaxAge: assumedRetention}}},
		{"no zstd", map[string]string{"cleanup.policy": "compact"}, false, zstd - 1,
			drain.Traits{MaxBytes: 1048588, Codecs: []metadata.Codec{metadata.CodecGzip, metadata.CodecLZ4, metadata.CodecSnappy, metadata.CodecNone}}},
	} {
		run(t, c.name, func(t *testing.T) {
			upstream, log := fakeTopic(t, 3)
			for key, value := range c.settings {
				upstream.alter("t", key, value)
			}
			if c.denied {
				upstream.fail(kerr.TopicAuthorizationFailed, kmsg.DescribeConfigs)
			}
			g := upstream.gateway(setup{}, log)
			g.AwaitDrained(nil, log)
			if got := g.sink.topics.traits("t", c.version); !reflect.DeepEqual(got, c.want) {
				t.Errorf("got %+v, want %+v", got, c.want)
			}
		})
	}
}

// Until the first Produce response, the topic is assumed to replace timestamps.
func TestProduceShowsReplacedTimes(t *testing.T) {
	var topics topics
	topics.init()
	replaced := func() bool { return topics.traits("any", 9).Times.Replaced }
	if !replaced() {
		t.Error("Times.Replaced before a response: got false, want true")
	}
	for _, outcome := range []timestampOutcome{timestampsKept, timestampsReplaced, timestampsKept, timestampsUnclear} {
		topics.setStored("any", outcome)
		if got, want := replaced(), outcome != timestampsKept; got != want {
			t.Errorf("Times.Replaced after the outcome %d: got %t, want %t", outcome, got, want)
		}
	}
}

// The response to a duplicate does not look like a change of the topic to LogAppendTime.
func TestDuplicateDoesNotShowReplacedTimes(t *testing.T) {
	var topics topics
	topics.init()
	topics.state("any").limits = topicLimits{reported: true}
	const stored = 1000
	for name, p := range map[string]*producerBatch{
		"old":       {latest: stored},
		"current":   {latest: stored, current: true},
		"restamped": {latest: stored + 500, current: true},
	} {
		topics.setStored("any", p.timestampOutcome(kafka.ProduceResult{LogAppendTime: stored}))
		if topics.traits("any", 9).Times.Replaced {
			t.Errorf("Times.Replaced after a duplicate of %s records: got true, want false", name)
		}
	}
}

func TestChangedTopicConfigIsRead(t *testing.T) {
	for _, rejected := range []bool{false, true} {
		run(t, map[bool]string{false: "after the cached config expires", true: "after a rejection"}[rejected], func(t *testing.T) {
			c, log := fakeTopic(t, 3)
			g := c.gateway(setup{}, log)
			g.AwaitDrained(nil, log)
			c.alter("t", "max.message.bytes", "20000")
			if rejected {
				time.Sleep(minConfigAge)
				appendLarge(t, log, 30_000)
			} else {
				time.Sleep(maxConfigAge)
			}
			since := time.Now()
			await.True(t, func() bool { return g.sink.topics.traits("t", 9).MaxBytes == 20000 }, "the new size limit")
			if took := time.Since(since); took > 30*time.Second || (rejected && took > time.Second) {
				t.Errorf("the config was read after %v", took)
			}
		})
	}
}
