package kafka

import (
	"context"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// TopicConfig has the settings of a topic that limit its
// records. A setting that the broker does not report is zero.
type TopicConfig struct {
	MaxBatchBytes int64         // the lower of max.message.bytes and segment.bytes
	LogAppendTime bool          // message.timestamp.type: the broker replaces the records' times by the time of arrival
	MaxAge        time.Duration // older records are refused, or soon deleted by retention.ms; 0 for no limit
	AgeSetting    string        // the name of the setting in MaxAge
	MaxAhead      time.Duration // records further in the future are refused; 0 for no limit
	AheadSetting  string        // the name of the setting in MaxAhead
	Compacts      bool          // cleanup.policy includes compact
	MinInSync     int           // min.insync.replicas
}

// TopicConfigs returns the settings of topics, by name. A topic is missing if the broker does not report its
// settings: the user needs the right DESCRIBE_CONFIGS, which producers often lack.
func (c *Client) TopicConfigs(ctx context.Context, topics ...string) (map[string]TopicConfig, error) {
	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, topic := range topics {
		r := kmsg.NewDescribeConfigsRequestResource()
		r.ResourceType, r.ResourceName = kmsg.ConfigResourceTypeTopic, topic
		r.ConfigNames = []string{"max.message.bytes", "segment.bytes", "cleanup.policy", "retention.ms", "min.insync.replicas",
			"message.timestamp.type", "message.timestamp.before.max.ms", "message.timestamp.after.max.ms", "message.timestamp.difference.max.ms"}
		req.Resources = append(req.Resources, r)
	}
	resp, err := requestAny[*kmsg.DescribeConfigsResponse](ctx, c, req)
	if err != nil {
		return nil, fmt.Errorf("settings of topics: %w", err)
	}
	configs := map[string]TopicConfig{}
	for _, r := range resp.Resources {
		if r.ErrorCode == 0 && slices.Contains(topics, r.ResourceName) {
			configs[r.ResourceName] = readTopicConfig(r.Configs)
		}
	}
	return configs, nil
}

func readTopicConfig(entries []kmsg.DescribeConfigsResponseResourceConfig) TopicConfig {
	values := map[string]string{}
	for _, e := range entries {
		if e.Value != nil {
			values[e.Name] = *e.Value
		}
	}
	return ParseTopicConfig(values)
}

// ParseTopicConfig returns the limits that follow from a topic's settings, which are given by name. It ignores values that
// it can't parse.
func ParseTopicConfig(values map[string]string) TopicConfig {
	c := TopicConfig{LogAppendTime: values["message.timestamp.type"] == "LogAppendTime"}
	c.Compacts = strings.Contains(values["cleanup.policy"], "compact")
	c.MinInSync, _ = strconv.Atoi(values["min.insync.replicas"])
	for _, name := range []string{"max.message.bytes", "segment.bytes"} {
		if n, err := strconv.ParseInt(values[name], 10, 64); err == nil && (c.MaxBatchBytes == 0 || n < c.MaxBatchBytes) {
			c.MaxBatchBytes = n
		}
	}
	ages := []string{"message.timestamp.before.max.ms", "message.timestamp.difference.max.ms"} // since Kafka 3.6, and until 3.9
	if strings.Contains(values["cleanup.policy"], "delete") {                                  // compaction alone deletes no old records
		ages = append(ages, "retention.ms")
	}
	c.MaxAge, c.AgeSetting = lowestLimit(values, ages...)
	c.MaxAhead, c.AheadSetting = lowestLimit(values, "message.timestamp.after.max.ms", "message.timestamp.difference.max.ms")
	return c
}

// lowestLimit returns the lowest of some settings in milliseconds, and its name. It returns 0 if none is a limit.
func lowestLimit(values map[string]string, names ...string) (limit time.Duration, setting string) {
	for _, name := range names {
		if d := duration(values[name]); d > 0 && (limit == 0 || d < limit) {
			limit, setting = d, name
		}
	}
	return limit, setting
}

// duration parses milliseconds. It returns 0 if value is no number, is negative, or exceeds a Duration.
func duration(value string) time.Duration {
	const maxMs = int64(1<<63-1) / int64(time.Millisecond)
	ms, err := strconv.ParseInt(value, 10, 64)
	if err != nil || ms < 0 || ms > maxMs {
		return 0
	}
	return time.Duration(ms) * time.Millisecond
}
