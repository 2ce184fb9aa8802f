//go:build e2e && verify

package kafka

import (
	"cmp"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/record"
	"cistern/cross/internal/apachekafka"
	"cistern/gossip/base/await"
)

// setTopicConfig changes a topic's config. The broker applies it some time later. The drain still has the old value,
// so the broker may reject its batches.
func setTopicConfig(t *testing.T, b *apachekafka.Broker, topic, key, value string) {
	t.Helper()
	altered, err := admin(t, b).AlterTopicConfigs(await.Context(t), []kadm.AlterConfig{{Name: key, Value: &value}}, topic)
	must(t, err)
	must(t, altered[0].Err)
}

// ageConfigKey returns the name of the topic config that limits the age of records.
func ageConfigKey() string {
	if strings.HasPrefix(cmp.Or(os.Getenv("KAFKA_VERSION"), apachekafka.Version), "2.") {
		return "message.timestamp.difference.max.ms"
	}
	return "message.timestamp.before.max.ms"
}

// The drain handles error codes of a real broker as described in bridge/drain/RESPONSES.md.
func TestErrorCodesAreHandled(t *testing.T) {
	t.Parallel()
	b := sharedBroker(t)
	for code, setting := range map[string][2]string{
		"MESSAGE_TOO_LARGE": {"max.message.bytes", "190"}, // enough for a batch with one record and its ID
		"INVALID_TIMESTAMP": {ageConfigKey(), "3600000"},
	} {
		t.Run(code, func(t *testing.T) {
			log := newBacklog(newTopic(t, b, "responses"), 0)
			log.fill(t, 5, 10)
			g := drainTo(t, b, log, newState(), nil)
			g.awaitDrained()
			setTopicConfig(t, b, log.id.Stream, setting[0], setting[1])
			await.True(t, func() bool { // the broker applies the change some time after acknowledging it
				log.fillAged(t, 1, 10, 3*time.Hour)
				g.awaitDrained()
				return strings.Contains(g.logs.String(), code)
			}, "error code %s in the drain's log", code)
			checkReceived(t, b, log, 0)
		})
	}
}

// A gateway whose clock is years ahead learns the broker's time from a rejection. The broker returns an error
// message for each record.
func TestClockAhead(t *testing.T) {
	t.Parallel()
	const ahead = 5 * 365 * day
	b := sharedBroker(t)
	log := newBacklog(newTopic(t, b, "ahead"), 0)
	setTopicConfig(t, b, log.id.Stream, strings.Replace(ageConfigKey(), "before", "after", 1), "3600000")
	g := drainTo(t, b, log, newState(), func(c *kafkasink.Config) { c.Now = func() time.Time { return time.Now().Add(ahead) } })
	await.True(t, func() bool { // the broker applies the change some time after acknowledging it
		log.fillAged(t, 1, 15_000, -ahead)
		g.awaitDrained()
		return g.d.Status().Partitions[0].Restamped > 0
	}, "restamped records")
	if got := time.Duration(g.d.Status().Uplink.ClockAheadSeconds) * time.Second; (got - ahead).Abs() > time.Minute {
		t.Errorf("the clock is %s ahead in the status, want %s", got, ahead)
	}
	checkReceived(t, b, log, 0)
}

// If a topic uses the arrival time as its timestamp (LogAppendTime), a record's original time is in a header.
func TestReplacedTimestampIsInHeader(t *testing.T) {
	t.Parallel()
	b := sharedBroker(t)
	log := newBacklog(newTopic(t, b, "replaced", "message.timestamp.type=LogAppendTime"), 0)
	const age = 3 * time.Hour
	log.fillAged(t, 5, 10, age)
	g := drainTo(t, b, log, newState(), nil)
	g.awaitDrained()
	g.stop()
	checkReceived(t, b, log, 0)
	for _, r := range readRecords(t, b, log.id.Stream) {
		own := int64(0)
		for _, h := range r.Headers {
			if h.Key == record.HeaderTime {
				own, _ = strconv.ParseInt(string(h.Value), 10, 64)
			}
		}
		if since := r.Timestamp.Sub(time.UnixMilli(own)); since < age || since > age+time.Hour {
			t.Fatalf("got timestamp %s and %s in the header, want a difference of about %s", r.Timestamp, time.UnixMilli(own), age)
		}
	}
}

// If a topic changes to LogAppendTime during the drain, only the batch that reveals this lacks the header.
func TestChangeToLogAppendTime(t *testing.T) {
	t.Parallel()
	b := sharedBroker(t)
	log := newBacklog(newTopic(t, b, "changed"), 0)
	g := drainTo(t, b, log, newState(), nil)
	const age = 3 * time.Hour
	send := func() *kgo.Record {
		log.fillAged(t, 1, 1, age)
		g.awaitDrained()
		all := readRecords(t, b, log.id.Stream)
		return all[len(all)-1]
	}
	send()
	setTopicConfig(t, b, log.id.Stream, "message.timestamp.type", "LogAppendTime")
	await.True(t, func() bool { return time.Since(send().Timestamp) < age }, "a replaced timestamp")
	if got := send().Headers; !slices.ContainsFunc(got, func(h kgo.RecordHeader) bool { return h.Key == record.HeaderTime }) {
		t.Errorf("the next record has the headers %v, want %s", got, record.HeaderTime)
	}
	if got := g.d.Status().Partitions[0].Restamped; got != 2 {
		t.Errorf("%d records are reported as restamped, want 2", got)
	}
}
