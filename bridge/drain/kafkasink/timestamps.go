package kafkasink

import (
	"fmt"
	"math"
	"slices"
	"strconv"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/bridge/drain"
	"cistern/bridge/kafka"
	"cistern/gossip/base/human"
)

// Kafka's topic settings that decide whether an old record keeps its timestamp.
const (
	retention     = "retention.ms"
	timestampType = "message.timestamp.type"
	maxBefore     = "message.timestamp.before.max.ms"     // since Kafka 3.6
	maxDifference = "message.timestamp.difference.max.ms" // until Kafka 3.9
)

var noLimit = strconv.FormatInt(math.MaxInt64, 10)

// recordSettings are the settings of the topics that the sink creates for records. Kafka counts retention from a record's
// timestamp, not from its arrival, so any finite retention is a limit on the length of an outage: see DESIGN.md. The
// shorter ones are for clusters that reject the longer ones.
var recordSettings = []kafka.Setting{
	{Name: retention, Value: "-1"},
	{Name: retention, Value: "31536000000"}, // 365 days
	{Name: retention, Value: "7776000000"},  // 90 days
	{Name: retention, Value: "2592000000"},  // 30 days
	{Name: timestampType, Value: "CreateTime"},
	{Name: maxBefore, Value: noLimit},
	{Name: maxDifference, Value: noLimit},
}

// keepingSetting returns the entry of recordSettings with which a setting no longer affects old records.
func keepingSetting(name string) (s kafka.Setting, ok bool) {
	i := slices.IndexFunc(recordSettings, func(s kafka.Setting) bool { return s.Name == name })
	if i < 0 {
		return s, false
	}
	return recordSettings[i], true
}

// recordFlags returns recordSettings as flags of kafka-topics.sh. It omits the two limits, which are off by default: each
// makes the command fail on some versions of Kafka.
func recordFlags() (flags string) {
	for _, name := range []string{retention, timestampType} {
		s, _ := keepingSetting(name)
		flags += " --config " + s.String()
	}
	return flags
}

// longOutage is the longest outage that a topic is expected to cover.
const longOutage = 90 * 24 * time.Hour

// EndangersTimestamps reports whether records lose their timestamps in a topic with these limits: always, or after an
// outage of less than 90 days.
func EndangersTimestamps(t drain.Times) bool {
	isShort := t.AgeMax > 0 && t.AgeMax < longOutage
	return isShort || t.Replaced && t.Setting != ""
}

// ExplainTimes describes how a topic treats old records, and how to make it keep their timestamps. t must have a limit. server
// is the address for Kafka's scripts. fix is empty if none is known.
func ExplainTimes(topic string, t drain.Times, server string) (fault, fix string) {
	switch {
	case t.Setting == "":
		return fmt.Sprintf("the settings of topic %q can't be read, so it is assumed to delete records that are older than %s", topic, human.Age(t.AgeMax)),
			"allow this gateway DescribeConfigs on the topic"
	case t.Replaced:
		fault = fmt.Sprintf("topic %q replaces the timestamp of each record by the time of its arrival", topic)
	case t.Setting == retention:
		fault = fmt.Sprintf("topic %q deletes records that are older than %s", topic, human.Age(t.AgeMax))
	default:
		fault = fmt.Sprintf("topic %q takes no records older than %s", topic, human.Age(t.AgeMax))
	}
	if s, ok := keepingSetting(t.Setting); ok && server != "" {
		fix = fmt.Sprintf("`kafka-configs.sh --bootstrap-server %s --alter --entity-type topics --entity-name %s --add-config %s`", server, topic, s)
	}
	return fault, fix
}

// timesOf returns how a topic with known settings treats timestamps.
func timesOf(c kafka.TopicConfig) drain.Times {
	if c.LogAppendTime {
		return drain.Times{Replaced: true, Setting: timestampType}
	}
	return drain.Times{AgeMax: c.AgeMax, AheadMax: c.AheadMax, Setting: c.AgeSetting}
}

// topicIdentity tells a topic from an earlier one of its name, as far as the cluster reports ids.
type topicIdentity struct {
	Cluster string   `msgpack:"c"`
	ID      [16]byte `msgpack:"t"`
}

// savedAge is the age limit of a topic, saved in Config.State if it is longer than retentionAssumed. So a gateway keeps
// timestamps although it can't read the settings: because it has no permission to, but created the topic; or because the
// request fails just when a backlog is waiting.
type savedAge struct {
	Topic   topicIdentity `msgpack:"id"`
	AgeMax  time.Duration `msgpack:"a"` // 0 for no limit
	Setting string        `msgpack:"s"`
}

func savedAgeKey(topic string) string { return "upstream-topic/" + topic }

// firstLimits returns the limits to use for a topic until its settings are read.
func (s *Sink) firstLimits(name string, id topicIdentity) topicLimits {
	limits := assumedLimits
	limits.topic = id
	if s.cfg.State == nil {
		return limits
	}
	var saved savedAge
	if msgpack.Unmarshal(s.cfg.State.Get(savedAgeKey(name)), &saved) == nil && saved.Topic == id {
		limits.config.AgeMax, limits.config.AgeSetting = saved.AgeMax, saved.Setting
	}
	return limits
}

// saveAge saves the age limit of a topic if it has changed. That is rare, so it is written at once.
func (s *Sink) saveAge(name string, id topicIdentity, c kafka.TopicConfig) {
	if s.cfg.State == nil {
		return
	}
	var value []byte
	if c.AgeMax == 0 || c.AgeMax > retentionAssumed {
		value, _ = msgpack.Marshal(savedAge{id, c.AgeMax, c.AgeSetting}) // it has only strings and numbers
	}
	if slices.Equal(value, s.cfg.State.Get(savedAgeKey(name))) {
		return
	}
	if err := s.cfg.State.PutSync(savedAgeKey(name), value); err != nil {
		s.cfg.Logger.Warn("the retention of an upstream topic can't be saved", "topic", name, "error", err)
	}
}

// createdConfig returns the limits of a topic that was created with these settings. ok is false if they don't include
// its retention.
func createdConfig(applied []kafka.Setting) (c kafka.TopicConfig, ok bool) {
	values := map[string]string{"cleanup.policy": "delete"}
	for _, s := range applied {
		values[s.Name] = s.Value
	}
	return kafka.ParseTopicConfig(values), values[retention] != ""
}

// noteCreated takes the age limit of a new topic from the settings that it was created with, unless the brokers have
// reported them.
func (s *Sink) noteCreated(state *topicState, name string, id topicIdentity, applied []kafka.Setting) {
	config, hasRetention := createdConfig(applied)
	s.topics.mu.Lock()
	limits := &state.limits
	isNeeded := hasRetention && limits.topic == id && !limits.isReported
	if isNeeded {
		limits.config.AgeMax, limits.config.AgeSetting = config.AgeMax, config.AgeSetting
	}
	s.topics.mu.Unlock()
	if isNeeded {
		s.saveAge(name, id, config)
	}
}
