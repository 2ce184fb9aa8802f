package broker

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// createTopicsTimeout limits a CreateTopics request, regardless of the timeout that the request specifies.
const createTopicsTimeout = 30 * time.Second

// topicConfig maps a Kafka topic setting to a stream's configuration.
type topicConfig struct {
	name string
	doc  string
	get  func(c *metadata.StreamConfig) string
	set  func(c *metadata.StreamConfig, value string) error
}

// topicConfigs lists the supported topic settings. Those with no stream equivalent can only be set to their
// fixed value.
var topicConfigs = []topicConfig{
	{"cleanup.policy", "Old records are deleted.",
		fixed("delete"), only("delete")},
	{"compression.type", "Batches are stored as they were produced.",
		fixed("producer"), only("producer")},
	{"message.timestamp.type", "Records keep the timestamp set by their producer.",
		fixed("CreateTime"), only("CreateTime")},
	{"max.message.bytes", "The maximum size of a batch.",
		fixed(strconv.Itoa(metadata.MaxBatchBytes)), ignored},
	{"min.insync.replicas", "How many gateways must have a record on disk before it is acknowledged.",
		func(c *metadata.StreamConfig) string { return strconv.Itoa(c.MinInsync) },
		func(c *metadata.StreamConfig, value string) (err error) {
			c.MinInsync, err = strconv.Atoi(value)
			return err
		}},
	{"retention.ms", "How long records are kept. Records not yet delivered upstream are kept longer.",
		func(c *metadata.StreamConfig) string { return formatLimit(c.RetentionTime.Milliseconds()) },
		func(c *metadata.StreamConfig, value string) error {
			ms, err := parseLimit(value)
			c.RetentionTime = time.Duration(min(ms, int64(maxRetention/time.Millisecond))) * time.Millisecond
			return err
		}},
	{"retention.bytes", "The size above which old records are deleted.",
		func(c *metadata.StreamConfig) string { return formatLimit(c.RetentionBytes) },
		func(c *metadata.StreamConfig, value string) (err error) {
			c.RetentionBytes, err = parseLimit(value)
			return err
		}},
}

const maxRetention = 100 * 365 * 24 * time.Hour

func fixed(value string) func(*metadata.StreamConfig) string {
	return func(*metadata.StreamConfig) string { return value }
}

func only(allowed string) func(*metadata.StreamConfig, string) error {
	return func(_ *metadata.StreamConfig, value string) error {
		if value != allowed {
			return fmt.Errorf("only %q is supported", allowed)
		}
		return nil
	}
}

func ignored(*metadata.StreamConfig, string) error { return nil }

// formatLimit formats a limit the way Kafka does, with -1 meaning no limit.
func formatLimit(n int64) string {
	if n == 0 {
		n = -1
	}
	return strconv.FormatInt(n, 10)
}

func parseLimit(value string) (int64, error) {
	n, err := strconv.ParseInt(value, 10, 64)
	return max(0, n), err
}

// createTopics creates streams.
func (s *Server) createTopics(ctx context.Context, c *client, req *kmsg.CreateTopicsRequest, respond func(kmsg.Response)) {
	c.Go(func() {
		ctx, cancel := context.WithTimeout(ctx, createTopicsTimeout)
		defer cancel()
		resp := req.ResponseKind().(*kmsg.CreateTopicsResponse)
		for i := range req.Topics {
			resp.Topics = append(resp.Topics, s.createTopic(ctx, c, &req.Topics[i], req.ValidateOnly))
		}
		respond(resp)
	})
}

func (s *Server) createTopic(ctx context.Context, c *client, t *kmsg.CreateTopicsRequestTopic, validateOnly bool) kmsg.CreateTopicsResponseTopic {
	r := kmsg.NewCreateTopicsResponseTopic()
	r.Topic = t.Topic
	image := s.cfg.Image()
	config, err := newStream(t, image)
	if err == nil && image.Streams[t.Topic] != nil {
		err = fmt.Errorf("%w: stream %q already exists", kerr.TopicAlreadyExists, t.Topic)
	}
	if err == nil && !s.mayCreate(c) {
		err = fmt.Errorf("%w: only users who may publish to all topics can create streams", kerr.TopicAuthorizationFailed)
	}
	if err == nil {
		err = checkStreamLimits(image, config.Partitions)
	}
	if err == nil && !validateOnly {
		err = s.cfg.CreateStream(ctx, config, s.verifiedUser(c), c.address())
	}
	if err != nil {
		r.ErrorCode = adminCode(err)
		r.ErrorMessage = new(err.Error())
		return r
	}
	if !validateOnly {
		s.cfg.Logger.Info("a Kafka client created a stream", "stream", t.Topic, "partitions", config.Partitions,
			"user", c.auth.identity.Load().user, "peer", c.NetConn().RemoteAddr())
	}
	r.NumPartitions = config.Partitions
	r.ReplicationFactor = int16(max(1, config.Replicas))
	r.Configs = nil
	for _, k := range topicConfigs {
		x := kmsg.NewCreateTopicsResponseTopicConfig()
		x.Name = k.name
		x.Value = new(k.get(&config))
		x.Source = int8(kmsg.ConfigSourceDynamicTopicConfig)
		r.Configs = append(r.Configs, x)
	}
	return r
}

// checkStreamLimits returns an error if a new stream would eat into the last quarter of the site's stream or
// partition limit. Streams can't be deleted, and the site needs a reserve for its tables and configured
// streams.
func checkStreamLimits(image *metadata.Image, partitions int32) error {
	const maxStreams, maxPartitions = metadata.MaxStreams * 3 / 4, controller.MaxPartitions * 3 / 4
	for _, stream := range image.Streams {
		partitions += int32(len(stream.Partitions))
	}
	if len(image.Streams) >= maxStreams || partitions > maxPartitions {
		return fmt.Errorf("%w: Kafka clients can create streams only until the site has %d streams or %d partitions: add a [[stream]] to the configuration",
			kerr.PolicyViolation, maxStreams, maxPartitions)
	}
	return nil
}

// newStream returns the stream configuration for a new topic.
func newStream(t *kmsg.CreateTopicsRequestTopic, image *metadata.Image) (metadata.StreamConfig, error) {
	c := metadata.DefaultStreamConfig(t.Topic)
	if err := metadata.ValidateStreamName(t.Topic); err != nil || metadata.IsReserved(t.Topic) || metadata.IsDownlink(t.Topic) {
		return c, errors.Join(kerr.InvalidTopicException, err)
	}
	if len(t.ReplicaAssignment) > 0 {
		return c, fmt.Errorf("%w: the site assigns replicas automatically", kerr.InvalidReplicaAssignment)
	}
	if t.NumPartitions != -1 {
		c.Partitions = t.NumPartitions
	}
	if c.Partitions < 1 || c.Partitions > metadata.MaxPartitions {
		return c, fmt.Errorf("%w: %d partitions, must be 1 to %d", kerr.InvalidPartitions, c.Partitions, metadata.MaxPartitions)
	}
	if t.ReplicationFactor != -1 {
		c.Replicas = int(t.ReplicationFactor)
		if maxReplicas := min(len(image.Members), metadata.MaxReplicas); c.Replicas < 1 || c.Replicas > maxReplicas {
			return c, fmt.Errorf("%w: %d replicas, the site can have 1 to %d", kerr.InvalidReplicationFactor, c.Replicas, maxReplicas)
		}
	}
	for _, x := range t.Configs {
		i := slices.IndexFunc(topicConfigs, func(k topicConfig) bool { return k.name == x.Name })
		if i < 0 {
			return c, fmt.Errorf("%w: streams have no setting %q", kerr.InvalidConfig, x.Name)
		}
		if x.Value == nil {
			continue
		}
		if err := topicConfigs[i].set(&c, *x.Value); err != nil {
			return c, fmt.Errorf("%w: %s = %q: %w", kerr.InvalidConfig, x.Name, *x.Value, err)
		}
	}
	return c, nil
}

// adminCode returns the Kafka error code for a failed change to the site's metadata.
func adminCode(err error) int16 {
	if ke, ok := errors.AsType[*kerr.Error](err); ok {
		return ke.Code
	}
	switch {
	case errors.Is(err, metadata.ErrInvalid):
		return kerr.InvalidRequest.Code
	case errors.Is(err, metadata.ErrNotAllowed):
		return kerr.PolicyViolation.Code
	case errors.Is(err, context.DeadlineExceeded):
		return kerr.RequestTimedOut.Code
	}
	return kerr.NotController.Code // the site currently has no quorum, and clients retry on this code
}
