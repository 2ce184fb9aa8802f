package kafkasink

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"cistern/bridge/kafka"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// postSettings is the config of the topics that Post creates. Compaction keeps only the latest value of each
// key, but skips the active segment. With 500 gateways that each send a 600-byte report per minute, a
// 10-minute segment holds 3 MB. Consumers need the arrival time because a gateway's clock may be wrong.
// Reports still work without any of these settings. The second value of a setting is a fallback for hosted
// clusters that reject small segments; Confluent Cloud rejects those below 50 MiB.
var postSettings = []kafka.Setting{
	{Name: "cleanup.policy", Value: "compact"},
	{Name: "message.timestamp.type", Value: "LogAppendTime"},
	{Name: "segment.bytes", Value: "16777216"},
	{Name: "segment.bytes", Value: "52428800"},
	{Name: "segment.ms", Value: "600000"},
	{Name: "segment.ms", Value: "14400000"},
}

// Post implements [drain.Poster]. The topic should be compacted, and is created that way. Post needs no
// producer ID, because duplicates of the value are allowed. Use [drain.KindOf] to classify its errors.
func (s *Sink) Post(ctx context.Context, topic, key string, value []byte) error {
	connects := s.connects.Load()
	err := s.post(ctx, topic, key, value)
	if err != nil {
		s.posts.Delete(topic) // a partition may have a new leader
	}
	if err != nil || s.connects.Load() != connects {
		s.uplink.RetryNow() // an idle uplink sends little else that would reveal an outage, or another cluster
	}
	return classifyProduce(s.withHint(err, requestInfo{topic: topic}))
}

// postTarget is a topic that Post writes to.
type postTarget struct {
	kafka.Topic
	codec    metadata.Codec // gzip, unless the topic has rejected it
	connects uint32         // Sink.connects when the topic was looked up
}

func (to postTarget) partitionOf(key string) int32 {
	return metadata.PartitionFor([]byte(key), int32(len(to.Partitions)))
}

func (s *Sink) post(ctx context.Context, name, key string, value []byte) error {
	stored, _ := s.posts.Load(name)
	to, known := stored.(postTarget)
	if !known {
		to.codec = metadata.CodecGzip
	} else if err := s.client.Preconnect(ctx, to.Partitions[to.partitionOf(key)].Leader); err != nil {
		return err
	}
	if !known || to.connects != s.connects.Load() { // a new connection may lead to another cluster
		topic, err := s.openPosts(ctx, name)
		if err != nil {
			return err
		}
		to.Topic = topic
		to.connects = s.connects.Load()
	}
	err := s.producePost(ctx, to, key, value)
	if to.codec != metadata.CodecNone && mayBeCodecError(err) {
		to.codec = metadata.CodecNone
		err = s.producePost(ctx, to, key, value)
	}
	s.posts.Store(name, to)
	return err
}

func (s *Sink) producePost(ctx context.Context, to postTarget, key string, value []byte) error {
	partition := to.partitionOf(key)
	if len(value) == 0 {
		value = nil // a tombstone
	}
	builder := batch.NewBuilder(to.codec)
	if _, err := builder.Append(&batch.Record{Timestamp: s.clock.now().UnixMilli(), Key: []byte(key), Value: value}); err != nil {
		return err
	}
	b, err := builder.AppendTo(nil, batch.NoProducer)
	if err != nil {
		return err
	}
	r := s.client.Produce(ctx, to.Partitions[partition].Leader, kafka.Batch{Topic: to.Name, Partition: partition, Bytes: b})
	switch {
	case r.LogAppendTime > 0:
		s.clock.observeArrival(r.LogAppendTime)
	case r.Accepted != kafka.TimeRange{}:
		s.clock.set(brokerTime(r.Accepted, 0))
	}
	return r.Err
}

// CreatePostsCommand returns the command that creates a topic for Post.
func CreatePostsCommand(server, topic string) string { return createCommand(server, postsTopic(topic)) }

func postsTopic(name string) kafka.NewTopic {
	return kafka.NewTopic{Name: name, Partitions: 1, Settings: postSettings}
}

// createCommand returns the command that creates a topic with a fixed number of partitions.
func createCommand(server string, topic kafka.NewTopic) string {
	command := fmt.Sprintf("kafka-topics.sh --bootstrap-server %s --create --topic %s --partitions %d", server, topic.Name, topic.Partitions)
	for _, setting := range kafka.Preferred(topic.Settings) {
		command += " --config " + setting.String()
	}
	return command
}

// openPosts returns the metadata of a topic for posts. It creates the topic if it is missing and
// Config.CreateTopics is set.
func (s *Sink) openPosts(ctx context.Context, name string) (kafka.Topic, error) {
	topic, err := s.postTopic(ctx, name)
	if !errors.Is(err, kerr.UnknownTopicOrPartition) {
		return topic, err
	}
	command := "`" + CreatePostsCommand(s.cfg.Client.Brokers[0], name)
	if !s.cfg.CreateTopics {
		return topic, notCreatedError(name, createTopicsOff, command)
	}
	err = s.CreateTopic(ctx, postsTopic(name))
	if err := s.createError(name, command, err); err != nil {
		return topic, err
	}
	for deadline := time.Now().Add(createdTimeout); ; {
		if topic, err = s.postTopic(ctx, name); err == nil || time.Now().After(deadline) || retry.Sleep(ctx, MinRefreshInterval) != nil {
			return topic, err
		}
	}
}

// errOtherCluster keeps a report from a cluster that the gateway has not noticed yet. The report would call records
// drained that this cluster lacks.
var errOtherCluster = errors.New("the uplink leads to another cluster")

// postTopic returns the metadata of a topic, or an error if the topic is currently unusable.
func (s *Sink) postTopic(ctx context.Context, name string) (kafka.Topic, error) {
	cluster, err := s.client.Metadata(ctx, name)
	if err != nil {
		return kafka.Topic{}, err
	}
	if known := s.uplink.Status().ClusterID; known != "" && known != cluster.ID {
		return kafka.Topic{}, errOtherCluster
	}
	topic := cluster.Topics[name]
	if topic.Err == nil && !topic.HasLeaders() {
		return topic, kerr.LeaderNotAvailable
	}
	return topic, topic.Err
}
