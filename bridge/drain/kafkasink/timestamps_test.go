package kafkasink

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/record"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

const day = 24 * time.Hour

// rejectSettings makes the cluster reject new topics that have one of these settings, each given as
// "name=value" or a prefix of that.
func (tu *testUpstream) rejectSettings(rejected ...string) {
	tu.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.CreateTopics}, Err: kerr.PolicyViolation, Count: -1, When: func(req kmsg.Request) bool {
		return slices.ContainsFunc(req.(*kmsg.CreateTopicsRequest).Topics[0].Configs, func(s kmsg.CreateTopicsRequestTopicConfig) bool {
			return slices.ContainsFunc(rejected, func(prefix string) bool { return strings.HasPrefix(s.Name+"="+*s.Value, prefix) })
		})
	}})
}

// An old record keeps its timestamp if the topic is known to retain it. Otherwise it gets a new timestamp,
// and that is reported.
func TestTimestampsAfterOutage(t *testing.T) {
	denyConfig := func(c *testUpstream) { c.fail(kerr.TopicAuthorizationFailed, kmsg.DescribeConfigs) }
	recreate := func(c *testUpstream) { c.remove("t"); c.create("t", 1) }
	for name, test := range map[string]struct {
		age     time.Duration
		before  func(*testUpstream) // runs before the first start
		between func(*testUpstream) // if set, the gateway drains a new record and crashes before this runs
		kept    bool
	}{
		"own topic":                              {age: 14 * day, kept: true},
		"own topic, years":                       {age: 800 * day, kept: true},
		"own topic without DescribeConfigs":      {age: 14 * day, before: denyConfig, kept: true},
		"the same after a crash":                 {age: 14 * day, before: denyConfig, between: func(*testUpstream) {}, kept: true},
		"config is unreadable after a crash":     {age: 14 * day, between: denyConfig, kept: true},
		"own topic, replaced by another":         {age: 14 * day, before: denyConfig, between: recreate},
		"own topic, retention lowered":           {age: 14 * day, between: func(c *testUpstream) { c.alter("t", retention, "86400000") }},
		"cluster lacks a setting":                {age: 14 * day, before: func(c *testUpstream) { c.rejectSettings(maxDifference) }, kept: true},
		"cluster limits retention":               {age: 60 * day, before: func(c *testUpstream) { c.rejectSettings("retention.ms=-1", "retention.ms=3153") }, kept: true},
		"cluster limits retention, too old":      {age: 400 * day, before: func(c *testUpstream) { c.rejectSettings("retention.ms=-1") }},
		"cluster rejects any retention":          {age: 14 * day, before: func(c *testUpstream) { c.rejectSettings(retention); denyConfig(c) }},
		"existing topic":                         {age: 14 * day, before: func(c *testUpstream) { c.create("t", 1) }},
		"existing topic, short outage":           {age: 3 * day, before: func(c *testUpstream) { c.create("t", 1) }, kept: true},
		"existing topic without DescribeConfigs": {age: 14 * day, before: func(c *testUpstream) { c.create("t", 1); denyConfig(c) }},
	} {
		run(t, name, func(t *testing.T) {
			c, log, own := fakeUpstream(t), sinktest.NewLog("t", 0), sinktest.NewState()
			if test.before != nil {
				test.before(c)
			}
			var cursors *sinktest.State
			if test.between != nil {
				appendAt(t, log, 1, time.Now())
				cursors = c.drain(setup{sink: Config{CreateTopics: true, State: own}}, log).State.Survive(true)
				own = own.Survive(false)
				test.between(c)
			}
			taken := time.Now().Add(-test.age).Truncate(time.Millisecond)
			appendAt(t, log, 3, taken)
			c.drain(setup{sink: Config{CreateTopics: true, State: own}, state: cursors, drain: countRestamped(t, own)}, log)

			records := c.records("t", 0)
			if got := records[len(records)-1].Timestamp; got.Equal(taken) != test.kept {
				t.Errorf("the record of %v has the timestamp %v; want it kept: %t", taken, got, test.kept)
			}
			want := map[bool]int64{true: 0, false: 3}[test.kept]
			if got := drain.LoadRestamped(own.Survive(false)).Streams["t"]; got != want {
				t.Errorf("after a crash, %d records are reported as restamped, want %d", got, want)
			}
		})
	}
}

// countRestamped returns a drain config that counts restamped records in state.
func countRestamped(t *testing.T, state drain.State) drain.Config {
	return drain.Config{OnRestamped: func(p metadata.PartitionID, records int64) {
		if err := drain.AddRestamped(state, p, records); err != nil {
			t.Error(err)
		}
	}}
}

// appendAged appends one batch whose records have the given ages.
func appendAged(t *testing.T, log *sinktest.Log, ages ...time.Duration) {
	first := log.EndOffset()
	log.AppendRecords(t, len(ages), func(r *batch.Record) { r.Timestamp = time.Now().Add(-ages[r.Offset-first]).UnixMilli() })
}

// A record loses its timestamp only if the topic would reject or delete that particular record, regardless of
// what shares its batch or is merged with it. Only those records get the header and are counted.
func TestOnlyRejectedTimestampsChange(t *testing.T) {
	const week, none = 7 * day, time.Duration(math.MaxInt64)
	backlogs := map[string][]time.Duration{
		"future after a backlog":  {30 * day, 30 * day, 3 * day, 0, -2 * day},
		"future first":            {-2 * day, 30 * day, -30 * time.Minute, 0},
		"old between recent ones": {3 * day, 400 * day, 5 * day, 10 * day, 0},
		"both between":            {0, -400 * day, 6 * day, 9 * day, -3 * time.Hour, time.Minute},
	}
	for name, topic := range map[string]struct {
		retention, before, after time.Duration
		isTerse, hidesLimit      bool
	}{
		"Kafka 4, own topic":       {retention: none, before: none, after: time.Hour},
		"Kafka 4, defaults":        {retention: week, before: none, after: time.Hour},
		"two limits":               {retention: none, before: week, after: time.Hour},
		"limits are not in config": {retention: none, before: week, after: time.Hour, hidesLimit: true},
		"terse, own topic":         {retention: none, before: none, after: time.Hour, isTerse: true},
		"terse, two limits":        {retention: none, before: week, after: time.Hour, isTerse: true, hidesLimit: true},
	} {
		setting := func(d time.Duration) int64 {
			return map[bool]int64{true: math.MaxInt64, false: d.Milliseconds()}[d == none]
		}
		for backlog, ages := range backlogs {
			for layout, perBatch := range map[string]int{"one batch": len(ages), "merged": 1} {
				if hidden := backlog == "old between recent ones" && perBatch > 1; hidden && topic.retention != none {
					continue // nothing rejects that batch, and retention is based on its newest record
				}
				run(t, name+"/"+backlog+"/"+layout, func(t *testing.T) {
					c, log := fakeTopic(t, 0, kfake.MaxVersions(kversion.Stable()))
					c.alter("t", retention, fmt.Sprint(setting(topic.retention)))
					if !topic.hidesLimit {
						c.alter("t", maxBefore, fmt.Sprint(setting(topic.before)))
					}
					c.limitTimes(setting(topic.before), setting(topic.after), topic.isTerse)
					began, own := time.Now().Truncate(time.Millisecond), sinktest.NewState()
					for part := range slices.Chunk(ages, perBatch) {
						appendAged(t, log, part...)
					}
					c.drain(setup{drain: countRestamped(t, own)}, log)
					c.expectAll(log)
					c.expectTimes(log)
					var retimed int64
					for i, r := range c.records("t", 0) {
						want, isRetimed := began.Add(-ages[i]), ages[i] > min(topic.retention, topic.before) || -ages[i] > topic.after
						if isRetimed {
							want = began
							retimed++
						}
						hasHeader := slices.ContainsFunc(r.Headers, func(h kgo.RecordHeader) bool { return h.Key == record.HeaderTime })
						if r.Timestamp.Sub(want).Abs() > time.Minute || hasHeader != isRetimed {
							t.Errorf("the record of age %v arrived with age %v and headers %v; want it restamped: %t", ages[i], began.Sub(r.Timestamp), r.Headers, isRetimed)
						}
					}
					if got := drain.LoadRestamped(own).Records; got != retimed {
						t.Errorf("%d records are reported as restamped, want %d", got, retimed)
					}
				})
			}
		}
	}
}

// A limit that was learned from a rejection is lifted when the topic's setting is raised.
func TestRaisedLimitKeepsTimestamps(t *testing.T) {
	virtual(t, func(t *testing.T) {
		const after = "message.timestamp.after.max.ms"
		c, log := fakeTopic(t, 0, kfake.MaxVersions(kversion.Stable()))
		c.alter("t", after, fmt.Sprint(hourMs))
		fault := c.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.InvalidTimestamp, Count: 1})
		appendAged(t, log, -day)
		g := c.gateway(setup{}, log)
		g.AwaitDrained(nil, log)
		c.alter("t", after, noLimit)
		time.Sleep(2 * maxConfigAge)
		appendAged(t, log, -day)
		g.AwaitDrained(nil, log)
		if got := g.Drainer.Status().Partitions[0].Restamped; got != 1 || fault.Hits() != 1 {
			t.Errorf("%d records are restamped after %d rejections, want only the first", got, fault.Hits())
		}
	})
}

// If a topic replaces all timestamps, this is reported for each delayed record and for all records of a
// replay.
func TestLogAppendTimeIsReportedAfterOutage(t *testing.T) {
	for name, test := range map[string]struct {
		ages     []time.Duration
		isReplay bool
		want     int64
	}{
		"live":         {ages: []time.Duration{time.Minute, time.Minute, 0}},
		"outage":       {ages: []time.Duration{time.Hour, time.Hour, time.Hour}, want: 3},
		"recent first": {ages: []time.Duration{0, day, time.Hour}, want: 2},
		"recent last":  {ages: []time.Duration{day, time.Minute, 0}, want: 1},
		"replay":       {ages: []time.Duration{0, day, 0}, isReplay: true, want: 3},
	} {
		run(t, name, func(t *testing.T) {
			c, log := fakeTopic(t, 0)
			c.alter("t", timestampType, "LogAppendTime")
			appendAged(t, log, test.ages...)
			own := sinktest.NewState()
			config := countRestamped(t, own)
			config.IsReplay = test.isReplay
			c.drain(setup{drain: config}, log)
			if got := drain.LoadRestamped(own).Records; got != test.want {
				t.Errorf("%d records are reported as restamped, want %d", got, test.want)
			}
		})
	}
}

// When a topic changes to LogAppendTime, the drain finds out from the next response, long before it reads the config
// again. Only that batch lacks the header, and all are reported.
func TestChangeToLogAppendTime(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 0)
		replaces := []bool{false, true, true, false, false} // for each batch
		var hasHeader []bool
		c.control(kmsg.Produce, func(r kmsg.Request) kmsg.Response { // kfake ignores the topic's timestamp type
			response := kmsg.ProduceResponseTopicPartition{BaseOffset: int64(len(hasHeader)), LogAppendTime: -1}
			if replaces[len(hasHeader)] {
				response.LogAppendTime = time.Now().UnixMilli()
			}
			for sent := range batch.Records(r.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records, batch.MaxDecodedBytes) {
				hasHeader = append(hasHeader, slices.ContainsFunc(sent.Headers, func(h batch.RecordHeader) bool { return h.Key == record.HeaderTime }))
			}
			return produceResponse(r, response)
		})
		own := sinktest.NewState()
		g := c.gateway(setup{drain: countRestamped(t, own)}, log)
		for i := range replaces {
			appendAged(t, log, time.Hour)
			g.AwaitDrained(nil, log)
			if got := g.sink.topics.traits("t", produceZstd).Times.MaxAge; got != 7*day {
				t.Errorf("after batch %d, got the age limit %v, want the 7 days of the config", i, got)
			}
		}
		if want := []bool{false, false, true, true, false}; !slices.Equal(hasHeader, want) {
			t.Errorf("records with the header %s: got %v, want %v", record.HeaderTime, hasHeader, want)
		}
		if got := drain.LoadRestamped(own).Records; got != 2 {
			t.Errorf("%d records are reported as restamped, want 2", got)
		}
	})
}

// The limits of a deleted topic don't apply to its successor, which would delete the old records immediately.
func TestRecreatedTopicHasItsOwnLimits(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 1)
		c.alter("t", retention, "-1")
		g := c.gateway(setup{}, log)
		g.AwaitDrained(nil, log)
		c.remove("t")
		c.create("t", 1)
		if _, err := g.sink.uplink.Refresh(t.Context()); err != nil {
			t.Fatal(err)
		}
		if got := g.sink.topics.traits("t", produceZstd).Times.MaxAge; got != 7*day {
			t.Errorf("got the age limit %v, want 7 days", got)
		}
	})
}
