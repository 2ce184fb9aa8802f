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
	// createTimeout is the time that the controller is given to create a topic.
	createTimeout = 15 * time.Second
	// clusterDefault requests the cluster's default replication factor.
	clusterDefault = -1
	// minDefaultsVersion is the first version of CreateTopics that accepts clusterDefault (KIP-464).
	minDefaultsVersion = 4
	// fallbackReplicas is the replication factor to use on a cluster that can't apply its own default.
	fallbackReplicas = 3
)

// Setting is a topic configuration entry, such as retention.ms.
type Setting struct{ Name, Value string }

func (s Setting) String() string { return s.Name + "=" + s.Value }

// Preferred returns the first entry for each name in settings.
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
	// Partitions is the number of partitions, at least 1. The cluster's default would rarely suit the writer's keys.
	Partitions int32
	// Settings are applied on a best-effort basis, because every hosted service rejects different ones. A
	// name may appear more than once, in which case the first value that the cluster accepts is used.
	Settings []Setting
	// DryRun makes the cluster validate the request without creating anything.
	DryRun bool
}

// Rejected returns the preferred settings of t that are missing from applied, the result of
// [Client.CreateTopic].
func (t NewTopic) Rejected(applied []Setting) []Setting {
	return slices.DeleteFunc(Preferred(t.Settings), func(s Setting) bool { return slices.Contains(applied, s) })
}

// CreateTopic creates a topic with the cluster's default replication factor and as many of t.Settings as the
// cluster accepts. It returns the settings that were applied.
//
// It returns [kerr.TopicAlreadyExists] if the topic exists, and [ErrTooOld] if the cluster does not support
// CreateTopics. If the cluster rejects the request with a message, the error is a [*Rejection].
func (c *Client) CreateTopic(ctx context.Context, t NewTopic) (applied []Setting, err error) {
	versions, err := c.Versions(ctx)
	if err != nil {
		return nil, fmt.Errorf("creating topic %q: %w", t.Name, err)
	}
	version, ok := versions[kmsg.CreateTopics]
	if !ok {
		return nil, fmt.Errorf("creating topic %q: %w: CreateTopics", t.Name, ErrTooOld)
	}
	base, err := c.topicRequest(ctx, t, version)
	if err != nil {
		return nil, err
	}
	applied = Preferred(t.Settings)
	err = c.createTopic(ctx, base, applied, t.DryRun)
	if len(applied) > 0 && maybeSettingError(err) {
		if applied, err = c.acceptedSettings(ctx, base, t.Settings); err == nil {
			err = c.createTopic(ctx, base, applied, t.DryRun)
		}
	}
	if err != nil {
		return nil, err
	}
	return applied, nil
}

// topicRequest builds the CreateTopics entry for t, without its settings. version is the negotiated version of
// CreateTopics.
func (c *Client) topicRequest(ctx context.Context, t NewTopic, version int16) (kmsg.CreateTopicsRequestTopic, error) {
	base := kmsg.NewCreateTopicsRequestTopic()
	base.Topic = t.Name
	base.NumPartitions = t.Partitions
	base.ReplicationFactor = clusterDefault
	if version < minDefaultsVersion {
		cluster, err := c.Metadata(ctx)
		if err != nil {
			return base, fmt.Errorf("creating topic %q: %w", t.Name, err)
		}
		base.ReplicationFactor = int16(min(len(cluster.Brokers), fallbackReplicas))
	}
	return base, nil
}

// acceptedSettings returns the settings that the cluster accepts in combination. It adds them one at a time
// in validate-only requests, because a rejection message is free text and may not name the offending setting.
func (c *Client) acceptedSettings(ctx context.Context, base kmsg.CreateTopicsRequestTopic, wanted []Setting) (accepted []Setting, err error) {
	for _, s := range wanted {
		if hasSetting(accepted, s.Name) {
			continue
		}
		with := append(slices.Clip(accepted), s)
		switch err := c.createTopic(ctx, base, with, true); {
		case err == nil:
			accepted = with
		case !maybeSettingError(err):
			return nil, err
		}
	}
	return accepted, nil
}

func hasSetting(settings []Setting, name string) bool {
	return slices.ContainsFunc(settings, func(s Setting) bool { return s.Name == name })
}

// maybeSettingError reports whether err could have been caused by a topic setting. Kafka responds with
// INVALID_CONFIG or POLICY_VIOLATION, but other brokers may use any code, so only codes that clearly mean
// something else are ruled out.
func maybeSettingError(err error) bool {
	code, ok := errors.AsType[*kerr.Error](err)
	if !ok || code.Retriable {
		return false
	}
	return !slices.Contains([]*kerr.Error{kerr.TopicAlreadyExists, kerr.TopicAuthorizationFailed, kerr.ClusterAuthorizationFailed,
		kerr.InvalidTopicException, kerr.InvalidPartitions, kerr.InvalidReplicationFactor}, code)
}

// createTopic sends one CreateTopics request. If validateOnly is set, the cluster only checks that it could
// create the topic.
func (c *Client) createTopic(ctx context.Context, t kmsg.CreateTopicsRequestTopic, settings []Setting, validateOnly bool) error {
	for _, s := range settings {
		t.Configs = append(t.Configs, kmsg.CreateTopicsRequestTopicConfig{Name: s.Name, Value: &s.Value})
	}
	req := kmsg.NewPtrCreateTopicsRequest()
	req.TimeoutMillis = int32(createTimeout.Milliseconds())
	req.ValidateOnly = validateOnly
	req.Topics = append(req.Topics, t)
	resp, err := requestController[*kmsg.CreateTopicsResponse](ctx, c, req)
	if err != nil {
		return fmt.Errorf("creating topic %q: %w", t.Topic, err)
	}
	for _, created := range resp.Topics {
		if created.Topic != t.Topic {
			continue
		}
		err := codeError(created.ErrorCode, "creating topic %q", t.Topic)
		if err != nil && created.ErrorMessage != nil {
			err = &Rejection{err, *created.ErrorMessage}
		}
		return err
	}
	return missingPartitionError("CreateTopics", t.Topic, -1)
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
