package kafka

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	// createTimeout is the controller's time limit for creating a topic.
	createTimeout = 15 * time.Second
	// clusterDefault stands for the cluster's default number of partitions or replicas.
	clusterDefault = -1
	// createWithDefaults is the first version of CreateTopics that accepts clusterDefault (KIP-464).
	createWithDefaults = 4
	// usualReplicas is the replication factor on a cluster that can't apply its own default.
	usualReplicas = 3
)

// Setting is an entry of a topic's configuration, such as retention.ms.
type Setting struct{ Name, Value string }

func (s Setting) String() string { return s.Name + "=" + s.Value }

// Preferred returns the first value of each name in settings.
func Preferred(settings []Setting) (first []Setting) {
	for _, s := range settings {
		if !hasSetting(first, s.Name) {
			first = append(first, s)
		}
	}
	return first
}

// NewTopic describes a topic for [Client.CreateTopic].
type NewTopic struct {
	Name string
	// Partitions is the number of partitions. If it is 0, the topic gets the cluster's default, but at least MinPartitions.
	Partitions, MinPartitions int32
	// Settings are all optional, since each hosted cluster rejects different ones. A name may occur several
	// times: the topic gets the first value that the cluster accepts.
	Settings []Setting
	// DryRun creates nothing: the cluster only checks the request. Without CreateTopics, the error is then ErrTooOld.
	DryRun bool
}

// Rejected returns the preferred settings of t that are not among those that [Client.CreateTopic] has applied.
func (t NewTopic) Rejected(applied []Setting) []Setting {
	return slices.DeleteFunc(Preferred(t.Settings), func(s Setting) bool { return slices.Contains(applied, s) })
}

// CreateTopic creates a topic with the cluster's default replication factor, and with those of t.Settings that the
// cluster accepts. It returns the settings that the topic got. A cluster without the CreateTopics request is
// asked to create the topic automatically, with its own defaults for everything.
//
// The error is kerr.TopicAlreadyExists if the topic exists, and [ErrTooOld] if the cluster can create it in neither way.
// A rejection by the cluster is a *[Rejection] if it has a message.
func (c *Client) CreateTopic(ctx context.Context, t NewTopic) (applied []Setting, err error) {
	versions, err := c.Versions(ctx)
	if err != nil {
		return nil, fmt.Errorf("creating topic %q: %w", t.Name, err)
	}
	version, ok := versions[kmsg.CreateTopics]
	if !ok && t.DryRun {
		return nil, fmt.Errorf("creating topic %q: %w: CreateTopics", t.Name, ErrTooOld)
	}
	if !ok {
		return nil, c.autoCreate(ctx, t.Name)
	}
	shape, err := c.shapeOf(ctx, t, version)
	if err != nil {
		return nil, err
	}
	applied = Preferred(t.Settings)
	_, err = c.createTopic(ctx, shape, applied, t.DryRun)
	if len(applied) > 0 && mayRejectSetting(err) {
		if applied, err = c.acceptedSettings(ctx, shape, t.Settings); err == nil {
			_, err = c.createTopic(ctx, shape, applied, t.DryRun)
		}
	}
	if err != nil {
		return nil, err
	}
	return applied, nil
}

// shapeOf returns the request for a topic without its settings. version is that of CreateTopics.
func (c *Client) shapeOf(ctx context.Context, t NewTopic, version int16) (kmsg.CreateTopicsRequestTopic, error) {
	shape := kmsg.NewCreateTopicsRequestTopic()
	shape.Topic, shape.NumPartitions, shape.ReplicationFactor = t.Name, clusterDefault, clusterDefault
	if version < createWithDefaults {
		cluster, err := c.Metadata(ctx)
		if err != nil {
			return shape, fmt.Errorf("creating topic %q: %w", t.Name, err)
		}
		shape.NumPartitions, shape.ReplicationFactor = 1, int16(min(len(cluster.Brokers), usualReplicas))
	}
	switch {
	case t.Partitions > 0:
		shape.NumPartitions = t.Partitions
	case t.MinPartitions > 1:
		byDefault, err := c.createTopic(ctx, shape, nil, true)
		if err != nil && !mayRejectSetting(err) { // a policy may reject the default, and accept the minimum
			return shape, err
		}
		shape.NumPartitions = max(byDefault, t.MinPartitions)
	}
	return shape, nil
}

// acceptedSettings returns the settings that the cluster accepts together. It tries them one by one, without creating
// the topic: the message of a rejection is free text, and need not name the setting.
func (c *Client) acceptedSettings(ctx context.Context, shape kmsg.CreateTopicsRequestTopic, wanted []Setting) (accepted []Setting, err error) {
	for _, s := range wanted {
		if hasSetting(accepted, s.Name) {
			continue
		}
		with := append(slices.Clip(accepted), s)
		switch _, err := c.createTopic(ctx, shape, with, true); {
		case err == nil:
			accepted = with
		case !mayRejectSetting(err):
			return nil, err
		}
	}
	return accepted, nil
}

func hasSetting(settings []Setting, name string) bool {
	return slices.ContainsFunc(settings, func(s Setting) bool { return s.Name == name })
}

// mayRejectSetting reports whether a topic's settings may be the cause of err. Kafka responds with INVALID_CONFIG or
// POLICY_VIOLATION, other brokers with any code. So only codes with another clear meaning are ruled out.
func mayRejectSetting(err error) bool {
	code, ok := errors.AsType[*kerr.Error](err)
	if !ok || code.Retriable {
		return false
	}
	return !slices.Contains([]*kerr.Error{kerr.TopicAlreadyExists, kerr.TopicAuthorizationFailed, kerr.ClusterAuthorizationFailed,
		kerr.InvalidTopicException, kerr.InvalidPartitions, kerr.InvalidReplicationFactor}, code)
}

// createTopic sends one CreateTopics request. With validateOnly the cluster only checks that it could create the topic.
// partitions is -1 if the cluster does not report the number.
func (c *Client) createTopic(ctx context.Context, t kmsg.CreateTopicsRequestTopic, settings []Setting, validateOnly bool) (partitions int32, err error) {
	for _, s := range settings {
		t.Configs = append(t.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: s.Name, Value: &s.Value})
	}
	req := kmsg.NewPtrCreateTopicsRequest()
	req.TimeoutMillis, req.ValidateOnly = int32(createTimeout.Milliseconds()), validateOnly
	req.Topics = append(req.Topics, t)
	resp, err := requestController[*kmsg.CreateTopicsResponse](ctx, c, req)
	if err != nil {
		return -1, fmt.Errorf("creating topic %q: %w", t.Topic, err)
	}
	for _, created := range resp.Topics {
		if created.Topic != t.Topic {
			continue
		}
		err := codeError(created.ErrorCode, "creating topic %q", t.Topic)
		if err != nil && created.ErrorMessage != nil {
			err = &Rejection{err, *created.ErrorMessage}
		}
		return created.NumPartitions, err
	}
	return -1, missing("CreateTopics", t.Topic, -1)
}

// autoCreate requests the metadata of a topic in the way that creates it if auto.create.topics.enable is set.
func (c *Client) autoCreate(ctx context.Context, name string) error {
	cluster, err := c.metadata(ctx, []string{name}, true)
	if err != nil {
		return fmt.Errorf("creating topic %q: %w", name, err)
	}
	switch err := cluster.Topics[name].Err; {
	case errors.Is(err, kerr.UnknownTopicOrPartition):
		return fmt.Errorf("creating topic %q: %w: CreateTopics", name, ErrTooOld)
	case errors.Is(err, kerr.LeaderNotAvailable): // it is being created
		return nil
	default:
		return err
	}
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
