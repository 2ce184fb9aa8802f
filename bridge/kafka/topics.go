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

// TopicConfig holds the topic settings that restrict which records a topic accepts and keeps. Settings that
// the broker does not report are zero.
type TopicConfig struct {
	MaxBatchBytes int64         // the lower of max.message.bytes and segment.bytes
	LogAppendTime bool          // message.timestamp.type: the broker overwrites record timestamps with the arrival time
	MaxAge        time.Duration // older records are rejected, or soon deleted by retention.ms; 0 for no limit
	AgeSetting    string        // name of the setting that determines MaxAge
	MaxAhead      time.Duration // records further in the future are rejected; 0 for no limit
	AheadSetting  string        // name of the setting that determines MaxAhead
	Compacted     bool          // cleanup.policy includes compact
	MinInSync     int           // min.insync.replicas
}

// TopicConfigs returns the settings of the given topics, keyed by name. A topic is omitted if the broker does
// not report its settings. That takes the DESCRIBE_CONFIGS permission, which producers often lack. An error
// is returned only if the request as a whole fails (see the package documentation).
func (c *Client) TopicConfigs(ctx context.Context, topics ...string) (map[string]TopicConfig, error) {
	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, topic := range topics {
		r := kmsg.NewDescribeConfigsRequestResource()
		r.ResourceType = kmsg.ConfigResourceTypeTopic
		r.ResourceName = topic
		r.ConfigNames = []string{"max.message.bytes", "segment.bytes", "cleanup.policy", "retention.ms", "min.insync.replicas",
			"message.timestamp.type", "message.timestamp.before.max.ms", "message.timestamp.after.max.ms", "message.timestamp.difference.max.ms"}
		req.Resources = append(req.Resources, r)
	}
	resp, err := requestAny[*kmsg.DescribeConfigsResponse](ctx, c, req)
	if err != nil {
		return nil, fmt.Errorf("describing topic configs: %w", err)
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

// ParseTopicConfig derives a topic's limits from its settings, keyed by name. It ignores values that it can't
// parse.
func ParseTopicConfig(values map[string]string) TopicConfig {
	c := TopicConfig{LogAppendTime: values["message.timestamp.type"] == "LogAppendTime"}
	c.Compacted = strings.Contains(values["cleanup.policy"], "compact")
	c.MinInSync, _ = strconv.Atoi(values["min.insync.replicas"])
	for _, name := range []string{"max.message.bytes", "segment.bytes"} {
		if n, err := strconv.ParseInt(values[name], 10, 64); err == nil && (c.MaxBatchBytes == 0 || n < c.MaxBatchBytes) {
			c.MaxBatchBytes = n
		}
	}
	ages := []string{"message.timestamp.before.max.ms", "message.timestamp.difference.max.ms"} // since Kafka 3.6 and until 3.9, respectively
	if strings.Contains(values["cleanup.policy"], "delete") {                                  // compaction alone does not delete records by age
		ages = append(ages, "retention.ms")
	}
	c.MaxAge, c.AgeSetting = lowestLimit(values, ages...)
	c.MaxAhead, c.AheadSetting = lowestLimit(values, "message.timestamp.after.max.ms", "message.timestamp.difference.max.ms")
	return c
}

// lowestLimit returns the smallest of the named millisecond settings, along with its name. It returns 0 if
// none of them sets a limit.
func lowestLimit(values map[string]string, names ...string) (limit time.Duration, setting string) {
	for _, name := range names {
		if d := parseMillis(values[name]); d > 0 && (limit == 0 || d < limit) {
			limit = d
			setting = name
		}
	}
	return limit, setting
}

// parseMillis parses a number of milliseconds. It returns 0 if value is not a number, is negative or overflows a
// Duration.
func parseMillis(value string) time.Duration {
	const maxMs = int64(1<<63-1) / int64(time.Millisecond)
	ms, err := strconv.ParseInt(value, 10, 64)
	if err != nil || ms < 0 || ms > maxMs {
		return 0
	}
	return time.Duration(ms) * time.Millisecond
}
