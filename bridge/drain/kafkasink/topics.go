package kafkasink

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"cistern/bridge/drain"
	"cistern/bridge/kafka"
	"cistern/gossip/metadata"
)

// createdTimeout is how long the sink waits for a new topic to appear in the metadata.
const createdTimeout = 10 * time.Second

// topics holds the state of each topic that the sink uses.
type topics struct {
	mu     sync.Mutex
	states map[string]*topicState
}

type topicState struct {
	stale    bool           // the metadata may be out of date, e.g. a partition may have a new leader
	creating chan struct{}  // semaphore, so that only one goroutine at a time creates the topic
	created  *topicIdentity // of the topic that this process has created; nil if there is none
	limits   topicLimits
}

func (t *topics) init() { t.states = map[string]*topicState{} }

func (t *topics) names() []string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.Sorted(maps.Keys(t.states))
}

// created returns the topics that this process has created, and that nobody has replaced since.
func (t *topics) created() (names []string) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(t.states)) {
		if state := t.states[name]; state.created != nil && *state.created == state.limits.topic {
			names = append(names, name)
		}
	}
	return names
}

// hasCreated reports whether this process has created the topic of a target.
func (t *topics) hasCreated(to drain.Target) bool {
	state := t.state(to.Topic)
	t.mu.Lock()
	defer t.mu.Unlock()
	return state.created != nil && *state.created == topicIdentity{to.Cluster, to.TopicID}
}

// state returns the state of a topic. The first call registers the topic, so that Run requests its metadata.
func (t *topics) state(name string) *topicState {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.states[name] == nil {
		t.states[name] = &topicState{creating: make(chan struct{}, 1), limits: assumedLimits}
	}
	return t.states[name]
}

// setStale marks the metadata of a topic as stale.
func (t *topics) setStale(name string) {
	state := t.state(name)
	t.mu.Lock()
	defer t.mu.Unlock()
	state.stale = true
}

// clearStale clears a topic's stale flag and reports whether it was set, in which case the caller must
// refresh the metadata.
func (t *topics) clearStale(state *topicState) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	stale := state.stale
	state.stale = false
	return stale
}

// topic returns the metadata of a topic and its cluster. It refreshes stale metadata, and creates the topic
// if it is missing and Config.CreateTopics is set.
func (s *Sink) topic(ctx context.Context, name, stream string, opening drain.OpenOptions) (*kafka.Cluster, kafka.Topic, error) {
	state := s.topics.state(name)
	_, wasUp := s.uplink.Current() // otherwise Await returns new metadata
	cluster, err := s.uplink.Await(ctx)
	if err != nil {
		return nil, kafka.Topic{}, err
	}
	topic, known := cluster.Topics[name]
	stale := s.topics.clearStale(state) || topic.Err != nil
	if stale && wasUp {
		s.client.DistrustMetadata()
	}
	// A cursor written by another gateway may be newer than this gateway's metadata, which would make its
	// topic look deleted.
	if mayBeOld := stale || opening.First; !known || (wasUp && mayBeOld) {
		if cluster, err = s.uplink.Refresh(ctx); err != nil {
			return nil, kafka.Topic{}, err
		}
		if topic, known = cluster.Topics[name]; !known {
			return nil, topic, fmt.Errorf("topic %q: no metadata yet", name)
		}
	}
	// This also waits while another partition is creating the topic, because its limits are not known until
	// then.
	select {
	case state.creating <- struct{}{}:
		defer func() { <-state.creating }()
	case <-ctx.Done():
		return nil, topic, ctx.Err()
	}
	if errors.Is(topic.Err, kerr.UnknownTopicOrPartition) {
		if opening.NoRecreate.Cluster == cluster.ID && opening.NoRecreate.Topic == name {
			return nil, topic, &drain.Error{Kind: drain.Denied, Err: fmt.Errorf("topic %q was deleted, and is not recreated for a stream that is no longer in the config", name)}
		}
		if cluster, err = s.create(ctx, state, cluster.ID, name, stream); err != nil {
			return nil, topic, err
		}
		topic = cluster.Topics[name]
	}
	if topic.Err != nil {
		return nil, topic, classify(s.withHint(topic.Err, requestInfo{topic: name}))
	}
	return cluster, topic, nil
}

// awaitTopic refreshes the metadata until it shows leaders for a new topic, or until createdTimeout has
// passed.
func (s *Sink) awaitTopic(ctx context.Context, name string) (*kafka.Cluster, error) {
	for deadline := time.Now().Add(createdTimeout); ; {
		cluster, err := s.uplink.Refresh(ctx)
		if err != nil || cluster.Topics[name].HasLeaders() || time.Now().After(deadline) {
			return cluster, err
		}
	}
}

// create creates a missing topic and returns metadata that includes it. On failure, the error contains a
// command that an operator can use to create the topic. The caller must hold state.creating.
func (s *Sink) create(ctx context.Context, state *topicState, clusterID, name, stream string) (*kafka.Cluster, error) {
	if cluster, up := s.uplink.Current(); up && cluster.Topics[name].HasLeaders() {
		return cluster, nil // another partition has created it
	}
	topic, command := s.newTopic(clusterID, name, s.inUse(name), s.cfg.Partitions(stream))
	if problem := s.whyNotCreate(name, s.cfg.CreateTopics); problem != "" {
		return nil, notCreatedError(name, problem, command)
	}
	applied, createErr := s.client.CreateTopic(ctx, topic)
	if createErr == nil {
		s.cfg.Logger.Info("topic created in Kafka", "topic", name, "config", applied)
	}
	if err := s.createError(name, command, createErr); err != nil {
		return nil, err
	}
	cluster, err := s.awaitTopic(ctx, name)
	if err != nil {
		return nil, err
	}
	id := topicIdentity{cluster.ID, cluster.Topics[name].ID}
	if createErr == nil {
		s.topics.mu.Lock()
		state.created = &id
		s.topics.mu.Unlock()
	}
	s.applyCreatedConfig(state, name, id, applied)
	return cluster, nil
}

const createTopicsOff = "create_topics = false in [uplink.kafka]"

// whyNotCreate returns the reason why a missing topic must not be created, or "".
//
// Whoever deletes a topic of their own, or reinstalls its cluster, is usually about to create it again with particular
// settings. The gateway would be first, and partitions that are added afterward would stay unused.
func (s *Sink) whyNotCreate(name string, mayCreate bool) string {
	if !mayCreate {
		return createTopicsOff
	}
	var used, created [][16]byte
	for _, checkpoint := range s.cfg.Checkpoints() {
		last, createdTopic := drain.LastTarget(checkpoint)
		if last.Topic != name {
			continue
		}
		used = append(used, last.TopicID)
		if createdTopic != nil {
			created = append(created, *createdTopic)
		}
	}
	if slices.ContainsFunc(used, func(id [16]byte) bool { return !slices.Contains(created, id) }) {
		return "the gateway does not recreate it, since this site had not created it"
	}
	return ""
}

// CheckTopic returns an error if the cluster responds that the topic name is off limits, or that it does not
// exist and would not be created. It returns [ErrPartitionCount] or [ErrMisplacesKeys] if its partition count does not
// suit stream. It returns nil if none of that can be determined, for example while the uplink is down. It creates nothing.
//
// The arguments describe a future config: inUse are the streams in use that go to the topic, and mayCreate replaces
// Config.CreateTopics.
func (s *Sink) CheckTopic(ctx context.Context, name string, stream metadata.StreamConfig, inUse []metadata.StreamConfig, mayCreate bool) error {
	cluster, up := s.uplink.Current()
	if !up {
		return nil
	}
	details, err := s.client.DescribeTopic(ctx, name) // without a response, details.Err is nil
	topic, command := s.newTopic(cluster.ID, name, inUse, stream.Partitions)
	switch {
	case errors.Is(details.Err, kerr.TopicAuthorizationFailed): // Kafka does not reveal whether it exists
		return s.withHint(details.Err, requestInfo{topic: name})
	case err == nil && details.Err == nil && len(details.Partitions) > 0:
		return s.checkNewPlacement(s.place(stream, cluster.ID, details.Topic, s.cfg.Checkpoints()), inUse)
	case !errors.Is(details.Err, kerr.UnknownTopicOrPartition):
		return nil
	}
	if problem := s.whyNotCreate(name, mayCreate); problem != "" {
		return notCreatedError(name, problem, command)
	}
	topic.DryRun = true
	if _, err := s.client.CreateTopic(ctx, topic); isFinal(err) {
		return s.createError(name, command, err)
	}
	return nil
}

// newTopic returns the topic to create for the records of the streams inUse, and of others that have records for it. If
// there are none, it gets the given number of partitions. command creates it manually; the closing backquote is omitted.
func (s *Sink) newTopic(cluster, name string, inUse []metadata.StreamConfig, partitions int32) (topic kafka.NewTopic, command string) {
	if streams := s.withRecords(name, inUse); len(streams) > 0 {
		partitions = s.fittingCount(cluster, name, streams)
	}
	command = s.expandHint("`kafka-topics"+serverFlag+"--create --topic {topic}", requestInfo{topic: name})
	command += fmt.Sprintf(" --partitions %d", partitions)
	return kafka.NewTopic{Name: name, Partitions: partitions, Settings: recordSettings}, command + recordFlags()
}

// createError returns the error for a topic that could not be created, including a command that an operator
// can use instead. It returns nil if the topic exists.
func (s *Sink) createError(name, command string, err error) error {
	kind := drain.Denied
	switch {
	case err == nil, errors.Is(err, kerr.TopicAlreadyExists): // created for another partition, or by another gateway
		return nil
	case kafka.Code(err) == "" && !errors.Is(err, kafka.ErrTooOld): // no response
		return s.withHint(err, requestInfo{topic: name})
	case kerr.IsRetriable(err):
		kind = drain.Retry
	}
	problem, fix := explainCreate(name, command, err)
	return &drain.Error{Kind: kind, Reason: kafka.Code(err), Err: &hintedError{problem + ": " + fix, err}}
}

// explainCreate describes why the upstream has refused to create a topic, and completes the command that creates it.
func explainCreate(name, command string, err error) (problem, fix string) {
	reason := kafka.Code(err)
	switch {
	case errors.Is(err, kafka.ErrTooOld):
		reason = "the brokers have no CreateTopics request"
	case errors.Is(err, kerr.InvalidReplicationFactor): // the cluster has fewer brokers than its default replication factor
		command += " --replication-factor 1"
	}
	if r, ok := errors.AsType[*kafka.Rejection](err); ok {
		reason += ", " + r.Message
	}
	return fmt.Sprintf("topic %q does not exist in Kafka, and this gateway can't create it (%s)", name, reason), command + "`"
}

// notCreatedError returns the error for a missing topic, given the result of whyNotCreate.
func notCreatedError(name, problem, command string) error {
	return &drain.Error{Kind: drain.Denied, Err: fmt.Errorf("topic %q does not exist in Kafka, and %s: %s`", name, problem, command)}
}
