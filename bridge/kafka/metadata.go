package kafka

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// Cluster is the response to a Metadata request.
type Cluster struct {
	ID         string
	Controller int32 // node ID, or -1 if there is no controller
	Brokers    []Broker
	Topics     map[string]Topic // the requested topics, by name
}

// Broker is one member of a cluster.
type Broker struct {
	Node int32
	Addr string
}

// Topic is a topic in a [Cluster].
type Topic struct {
	Name       string
	ID         [16]byte         // zero if the broker does not report it
	Err        error            // e.g. kerr.UnknownTopicOrPartition
	Partitions []TopicPartition // indexed by partition number
}

// HasLeaders reports whether the topic has partitions and all of them have a leader.
func (t Topic) HasLeaders() bool {
	return t.Err == nil && len(t.Partitions) > 0 && !slices.ContainsFunc(t.Partitions, func(p TopicPartition) bool { return p.Leader < 0 })
}

// TopicPartition is one partition of a topic.
type TopicPartition struct {
	Leader int32 // node ID, or -1 if there is no leader
	Epoch  int32 // leader epoch
	Err    error
}

// Metadata fetches metadata for the cluster and the named topics from any broker, and updates the client's
// broker addresses from it. It does not create missing topics.
//
// It returns [ErrNoBroker] if no broker responds, and [ErrProtocol] if the metadata is invalid or exceeds
// [MaxBrokers] or [MaxPartitions]. Per-topic errors are reported in Topic.Err. Each named topic has either that or
// at least one partition.
func (c *Client) Metadata(ctx context.Context, topics ...string) (*Cluster, error) {
	req := kmsg.NewPtrMetadataRequest()
	req.Topics = []kmsg.MetadataRequestTopic{} // empty means no topics, nil would mean all
	for _, name := range topics {
		req.Topics = append(req.Topics, kmsg.MetadataRequestTopic{Topic: &name})
	}
	resp, err := requestAny[*kmsg.MetadataResponse](ctx, c, req)
	if err != nil {
		return nil, err
	}
	cluster, err := readMetadata(resp)
	if err != nil {
		return nil, err
	}
	maps.DeleteFunc(cluster.Topics, func(name string, _ Topic) bool { return !slices.Contains(topics, name) })
	for _, name := range topics {
		switch topic, listed := cluster.Topics[name]; {
		case !listed && resp.Version < minNoCreateVersion:
			cluster.Topics[name] = unknownTopic(name)
		case !listed:
			cluster.Topics[name] = Topic{Name: name, Err: fmt.Errorf("%w: the response to Metadata lacks topic %q", ErrProtocol, name)}
		case topic.Err == nil && len(topic.Partitions) == 0:
			topic.Err = fmt.Errorf("topic %q has no partitions yet: %w", name, kerr.LeaderNotAvailable)
			cluster.Topics[name] = topic
		}
	}
	c.setBrokers(cluster)
	return cluster, nil
}

// minNoCreateVersion is the first version of Metadata that lets a client ask for a topic without creating it.
const minNoCreateVersion = 4

// avoidCreation makes req, whose version is set, ask for all topics if the broker might otherwise create the named ones
// with its default partition count. A missing topic is then absent from the response.
func avoidCreation(req *kmsg.MetadataRequest) {
	if req.Version < minNoCreateVersion && len(req.Topics) > 0 {
		req.Topics = nil
	}
}

func unknownTopic(name string) Topic {
	return Topic{Name: name, Err: codeError(kerr.UnknownTopicOrPartition.Code, "topic %q", name)}
}

func (c *Client) setBrokers(cluster *Cluster) {
	brokers := make(map[int32]string, len(cluster.Brokers))
	for _, b := range cluster.Brokers {
		brokers[b.Node] = b.Addr
	}
	keep := slices.Concat(c.cfg.Brokers, slices.Collect(maps.Values(brokers)))
	c.mu.Lock()
	defer c.mu.Unlock()
	c.brokers = brokers
	c.controller = cluster.Controller
	for addr, s := range c.control {
		if !slices.Contains(keep, addr) { // keep the number of connections bounded
			delete(c.control, addr)
			go s.Close() // Close may block while sending a TLS alert
		}
	}
}

func readMetadata(resp *kmsg.MetadataResponse) (*Cluster, error) {
	if len(resp.Brokers) > MaxBrokers {
		return nil, fmt.Errorf("%w: metadata with %d brokers, at most %d are accepted", ErrProtocol, len(resp.Brokers), MaxBrokers)
	}
	cluster := &Cluster{Controller: resp.ControllerID, Topics: map[string]Topic{}}
	if resp.ClusterID != nil {
		cluster.ID = *resp.ClusterID
	}
	for _, b := range resp.Brokers {
		addr := net.JoinHostPort(b.Host, strconv.Itoa(int(b.Port)))
		cluster.Brokers = append(cluster.Brokers, Broker{Node: b.NodeID, Addr: addr})
	}
	for _, t := range resp.Topics {
		if t.Topic == nil {
			continue
		}
		topic, err := readTopic(&t)
		if err != nil {
			return nil, err
		}
		cluster.Topics[topic.Name] = topic
	}
	return cluster, nil
}

func readTopic(t *kmsg.MetadataResponseTopic) (Topic, error) {
	topic := Topic{
		Name: *t.Topic,
		ID:   t.TopicID,
		Err:  codeError(t.ErrorCode, "topic %q", *t.Topic),
	}
	count := len(t.Partitions)
	if count > MaxPartitions {
		return topic, fmt.Errorf("%w: topic %q has %d partitions, at most %d are accepted", ErrProtocol, topic.Name, count, MaxPartitions)
	}
	topic.Partitions = make([]TopicPartition, count)
	seen := make([]bool, count)
	for _, p := range t.Partitions {
		if p.Partition < 0 || int(p.Partition) >= count || seen[p.Partition] {
			return topic, fmt.Errorf("%w: topic %q of %d partitions lists partition %d", ErrProtocol, topic.Name, count, p.Partition)
		}
		seen[p.Partition] = true
		topic.Partitions[p.Partition] = TopicPartition{
			Leader: p.Leader,
			Epoch:  p.LeaderEpoch,
			Err:    codeError(p.ErrorCode, "%s/%d", topic.Name, p.Partition),
		}
	}
	return topic, nil
}
