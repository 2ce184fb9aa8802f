package kafka

import (
	"context"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kmsg"
)

// Cluster is the response to a Metadata request.
type Cluster struct {
	ID         string
	Controller int32 // node id; -1: no controller
	Brokers    []Broker
	Topics     map[string]Topic // the requested ones, by name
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
	Partitions []TopicPartition // by number
}

// Led reports whether the topic has partitions, and each of them a leader.
func (t Topic) Led() bool {
	return t.Err == nil && len(t.Partitions) > 0 && !slices.ContainsFunc(t.Partitions, func(p TopicPartition) bool { return p.Leader < 0 })
}

// TopicPartition is one partition of a topic.
type TopicPartition struct {
	Leader int32 // node id; -1: no leader
	Epoch  int32 // of the leader
	Err    error
}

// Metadata requests the metadata of the cluster and of the named topics from any broker. The client then uses
// the addresses in it. A missing topic is not created.
func (c *Client) Metadata(ctx context.Context, topics ...string) (*Cluster, error) {
	return c.metadata(ctx, topics, false)
}

func (c *Client) metadata(ctx context.Context, topics []string, autoCreate bool) (*Cluster, error) {
	req := kmsg.NewPtrMetadataRequest()
	req.AllowAutoTopicCreation = autoCreate
	req.Topics = []kmsg.MetadataRequestTopic{} // empty: no topics; nil would be all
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
	c.setBrokers(cluster)
	return cluster, nil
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
		if !slices.Contains(keep, addr) { // so that the number of connections is bounded
			delete(c.control, addr)
			go s.Close() // it may block for a TLS alert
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
