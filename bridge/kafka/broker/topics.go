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

// createTopicsTimeout limits a CreateTopics request, whatever its own timeout.
const createTopicsTimeout = 30 * time.Second

// topicConfig is a setting of a topic that a stream has as well.
type topicConfig struct {
	name string
	doc  string
	get  func(c *metadata.StreamConfig) string
	set  func(c *metadata.StreamConfig, value string) error
}

// topicConfigs are the settings of topics. Those without a counterpart in a stream can only be set to the value that they have.
var topicConfigs = []topicConfig{
	{"cleanup.policy", "Old records are deleted.",
		fixed("delete"), only("delete")},
	{"compression.type", "Batches are stored as they were produced.",
		fixed("producer"), only("producer")},
	{"message.timestamp.type", "Records keep the time that their producer has set.",
		fixed("CreateTime"), only("CreateTime")},
	{"max.message.bytes", "The size of the largest batch.",
		fixed(strconv.Itoa(metadata.MaxBatchBytes)), ignored},
	{"min.insync.replicas", "How many gateways must have a record on flash before it is confirmed.",
		func(c *metadata.StreamConfig) string { return strconv.Itoa(c.MinInsync) },
		func(c *metadata.StreamConfig, value string) (err error) {
			c.MinInsync, err = strconv.Atoi(value)
			return err
		}},
	{"retention.ms", "How long records are kept. Those that the centre does not have are kept for longer.",
		func(c *metadata.StreamConfig) string { return limitText(c.RetentionTime.Milliseconds()) },
		func(c *metadata.StreamConfig, value string) error {
			ms, err := parseLimit(value)
			c.RetentionTime = time.Duration(min(ms, int64(maxRetention/time.Millisecond))) * time.Millisecond
			return err
		}},
	{"retention.bytes", "The size above which old records are deleted.",
		func(c *metadata.StreamConfig) string { return limitText(c.RetentionBytes) },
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

// limitText returns a limit as Kafka writes it: -1 if there is none.
func limitText(n int64) string {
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
		err = fmt.Errorf("%w: stream %q exists", kerr.TopicAlreadyExists, t.Topic)
	}
	if err == nil && !s.mayCreate(c) {
		err = fmt.Errorf("%w: only users who may publish to all topics create streams", kerr.TopicAuthorizationFailed)
	}
	if err == nil {
		err = checkRoom(image, config.Partitions)
	}
	if err == nil && !validateOnly {
		err = s.cfg.CreateStream(ctx, config, s.provenUser(c), c.address())
	}
	if err != nil {
		r.ErrorCode, r.ErrorMessage = adminCode(err), new(err.Error())
		return r
	}
	if !validateOnly {
		s.cfg.Logger.Info("a Kafka client has created a stream", "stream", t.Topic, "partitions", config.Partitions,
			"user", c.login.who.Load().user, "peer", c.NetConn().RemoteAddr())
	}
	r.NumPartitions, r.ReplicationFactor, r.Configs = config.Partitions, int16(max(1, config.Replicas)), nil
	for _, k := range topicConfigs {
		x := kmsg.NewCreateTopicsResponseTopicConfig()
		x.Name, x.Value, x.Source = k.name, new(k.get(&config)), int8(kmsg.ConfigSourceDynamicTopicConfig)
		r.Configs = append(r.Configs, x)
	}
	return r
}

// checkRoom returns an error if a new stream would take the last quarter of the site's streams or partitions. Streams can't be
// deleted, and the site needs some for its tables and for the streams in the configuration.
func checkRoom(image *metadata.Image, partitions int32) error {
	const maxStreams, maxPartitions = metadata.MaxStreams * 3 / 4, controller.MaxPartitions * 3 / 4
	for _, stream := range image.Streams {
		partitions += int32(len(stream.Partitions))
	}
	if len(image.Streams) >= maxStreams || partitions > maxPartitions {
		return fmt.Errorf("%w: Kafka clients create streams until the site has %d, or %d partitions: add a [[stream]] to the configuration",
			kerr.PolicyViolation, maxStreams, maxPartitions)
	}
	return nil
}

// newStream returns the configuration of a stream for a new topic.
func newStream(t *kmsg.CreateTopicsRequestTopic, image *metadata.Image) (metadata.StreamConfig, error) {
	c := metadata.DefaultStreamConfig(t.Topic)
	if err := metadata.ValidateStreamName(t.Topic); err != nil || metadata.IsReserved(t.Topic) || metadata.IsDownlink(t.Topic) {
		return c, errors.Join(kerr.InvalidTopicException, err)
	}
	if len(t.ReplicaAssignment) > 0 {
		return c, fmt.Errorf("%w: the site places the replicas itself", kerr.InvalidReplicaAssignment)
	}
	if t.NumPartitions != -1 {
		c.Partitions = t.NumPartitions
	}
	if c.Partitions < 1 || c.Partitions > metadata.MaxPartitions {
		return c, fmt.Errorf("%w: %d partitions, allowed are 1 to %d", kerr.InvalidPartitions, c.Partitions, metadata.MaxPartitions)
	}
	if t.ReplicationFactor != -1 {
		c.Replicas = int(t.ReplicationFactor)
		if most := min(len(image.Members), metadata.MaxReplicas); c.Replicas < 1 || c.Replicas > most {
			return c, fmt.Errorf("%w: %d replicas, the site can have 1 to %d", kerr.InvalidReplicationFactor, c.Replicas, most)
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

// adminCode returns the code for the error of a request that changes the site.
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
	return kerr.NotController.Code // the site has no majority now: clients try again
}
