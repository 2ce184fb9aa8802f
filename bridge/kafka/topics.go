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

// createTimeout is the controller's time limit for creating a topic.
const createTimeout = 15 * time.Second

// CreateTopic creates a topic with the cluster's default numbers of replicas and partitions, but at least
// partitionsMin partitions. The error is kerr.TopicAlreadyExists if the topic exists.
func (c *Client) CreateTopic(ctx context.Context, name string, partitionsMin int32) error {
	partitions := int32(-1) // the cluster's default
	if partitionsMin > 1 {
		byDefault, err := c.createTopic(ctx, name, partitions, nil, true)
		if err != nil {
			return err
		}
		partitions = max(byDefault, partitionsMin)
	}
	_, err := c.createTopic(ctx, name, partitions, nil, false)
	return err
}

// CreateTopicWith creates a topic with one partition and these settings.
func (c *Client) CreateTopicWith(ctx context.Context, name string, settings map[string]string) error {
	_, err := c.createTopic(ctx, name, 1, settings, false)
	return err
}

// createTopic creates a topic, or only checks that this is possible if validateOnly is set. It returns the
// number of partitions, or -1 if the cluster does not report it.
func (c *Client) createTopic(ctx context.Context, name string, partitions int32, settings map[string]string, validateOnly bool) (int32, error) {
	req := kmsg.NewPtrCreateTopicsRequest()
	req.TimeoutMillis, req.ValidateOnly = int32(createTimeout.Milliseconds()), validateOnly
	t := kmsg.NewCreateTopicsRequestTopic()
	t.Topic, t.NumPartitions, t.ReplicationFactor = name, partitions, -1
	for setting, value := range settings {
		t.Configs = append(t.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: setting, Value: &value})
	}
	req.Topics = append(req.Topics, t)
	resp, err := requestController[*kmsg.CreateTopicsResponse](ctx, c, req)
	if err != nil {
		return -1, fmt.Errorf("creating topic %q: %w", name, err)
	}
	for _, t := range resp.Topics {
		if t.Topic != name {
			continue
		}
		err := codeError(t.ErrorCode, "creating topic %q", name)
		if err != nil && t.ErrorMessage != nil {
			err = &Refusal{err, *t.ErrorMessage}
		}
		return t.NumPartitions, err
	}
	return -1, missing("CreateTopics", name, -1)
}

// requestController sends req to the controller, or to any broker if the controller is unknown. In KRaft
// mode, brokers forward such requests to it.
func requestController[R kmsg.Response](ctx context.Context, c *Client, req kmsg.Request) (R, error) {
	c.mu.Lock()
	node := c.controller
	_, known := c.brokers[node]
	c.mu.Unlock()
	if !known {
		return requestAny[R](ctx, c, req)
	}
	return request[R](ctx, c, node, req)
}

// TopicConfig has the settings of a topic that limit its
// records. A setting that the broker does not report is zero.
type TopicConfig struct {
	BatchBytesMax int64         // the lower of max.message.bytes and segment.bytes
	LogAppendTime bool          // message.timestamp.type: the broker replaces the records' times by the time of arrival
	AgeMax        time.Duration // older records are refused, or soon deleted by retention.ms; 0 for no limit
	AgeSetting    string        // the name of the setting in AgeMax
	AheadMax      time.Duration // records further in the future are refused; 0 for no limit
	AheadSetting  string        // the name of the setting in AheadMax
}

// TopicConfigs returns the settings of topics, by name. A topic is missing if the broker does not report its
// settings: the user needs the right DESCRIBE_CONFIGS, which producers often lack.
func (c *Client) TopicConfigs(ctx context.Context, topics ...string) (map[string]TopicConfig, error) {
	req := kmsg.NewPtrDescribeConfigsRequest()
	for _, topic := range topics {
		r := kmsg.NewDescribeConfigsRequestResource()
		r.ResourceType, r.ResourceName = kmsg.ConfigResourceTypeTopic, topic
		r.ConfigNames = []string{"max.message.bytes", "segment.bytes", "cleanup.policy", "retention.ms",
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
	c := TopicConfig{LogAppendTime: values["message.timestamp.type"] == "LogAppendTime"}
	for _, name := range []string{"max.message.bytes", "segment.bytes"} {
		if n, err := strconv.ParseInt(values[name], 10, 64); err == nil && (c.BatchBytesMax == 0 || n < c.BatchBytesMax) {
			c.BatchBytesMax = n
		}
	}
	ages := []string{"message.timestamp.before.max.ms", "message.timestamp.difference.max.ms"} // since Kafka 3.6, and until 3.9
	if strings.Contains(values["cleanup.policy"], "delete") {                                  // compaction alone deletes no old records
		ages = append(ages, "retention.ms")
	}
	c.AgeMax, c.AgeSetting = lowestLimit(values, ages...)
	c.AheadMax, c.AheadSetting = lowestLimit(values, "message.timestamp.after.max.ms", "message.timestamp.difference.max.ms")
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
	const msMax = int64(1<<63-1) / int64(time.Millisecond)
	ms, err := strconv.ParseInt(value, 10, 64)
	if err != nil || ms < 0 || ms > msMax {
		return 0
	}
	return time.Duration(ms) * time.Millisecond
}
