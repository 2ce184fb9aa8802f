package kafkasink

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kerr"

	"cistern/bridge/drain"
	"cistern/bridge/drain/lease"
	"cistern/bridge/kafka"
	"cistern/gossip/metadata"
)

// Open returns a sender for a flow of partition p and sets the cursor to the flow's upstream position. It
// implements [drain.Sink].
//
// Use [drain.KindOf] to classify its errors. The kind is [drain.Denied] if an operator has to intervene, for
// example because a permission is missing, the topic can't be created, or its partition count does not suit a new
// stream ([ErrPartitionCount]). Network errors have the kind [drain.Retry].
func (s *Sink) Open(ctx context.Context, p metadata.PartitionID, c *drain.Cursor, opening drain.OpenOptions) (drain.Sender, error) {
	name := s.topicOf(p, c.Target)
	cluster, topic, err := s.topic(ctx, name, metadata.Origin(p.Stream), opening)
	if err != nil {
		return nil, err
	}
	if err := s.checkStart(p, c.Target, cluster.ID, topic); err != nil {
		s.topics.setStale(name) // the operator may change its partition count
		return nil, &drain.Error{Kind: drain.Denied, Err: err}
	}
	to := s.target(p, c.Target, cluster.ID, topic)
	at := topic.Partitions[to.Partition]
	if at.Err != nil || at.Leader < 0 {
		s.topics.setStale(name)
		return nil, classify(s.withHint(kerr.LeaderNotAvailable, requestInfo{topic: name}))
	}
	mode := s.uplink.chosen.Load().mode
	target := upstreamPartition{sink: s, leader: at.Leader, to: to}
	newSender, err := target.open(ctx, p, c, opening, mode)
	if err != nil {
		s.topics.setStale(name) // the partition may have a new leader
		return nil, classify(s.withHint(err, requestInfo{topic: name, blameIDs: mode == ModeSequence}))
	}
	return newSender, nil
}

// open connects to the partition's leader, locates the cursor, and acquires the lease if the records are old
// enough to need one.
func (p upstreamPartition) open(ctx context.Context, local metadata.PartitionID, c *drain.Cursor, opening drain.OpenOptions, mode Mode) (*sender, error) {
	dial := p.sink.startDial(connKey{p.leader, opening.Flow})
	up := drain.Upstream{Target: p.to, Reader: p, ReaderFor: p.sink.readerFor, Unnumbered: mode == ModeAtLeastOnce}
	up.ClockAhead, _ = p.sink.clock.ahead()
	if mode == ModeSequence {
		up.ProducerExpiry = p.oldAge(ctx)
	}
	broker, err := dial.await(ctx)
	if err != nil {
		return nil, err
	}
	newSender := &sender{sink: p.sink, broker: broker, mode: mode, to: p.to, id: -1}
	if mode == ModeSequence && !p.sink.topics.replacesTimes(p.to.Topic) {
		newSender.remembers = up.ProducerExpiry
		newSender.old = opening.Old
	}
	previous := c.Target
	if newSender.old {
		newSender.lease, err = opening.LocateLeased(ctx, c, up, func() (*lease.Lease, error) { return p.acquireLease(ctx, local, c.Producer, opening.OnWait) })
	} else {
		err = opening.Locate(ctx, up)
	}
	if err != nil {
		return nil, err
	}
	if previous.Topic != c.Target.Topic {
		p.sink.fallbacks.Clear(drain.NoLookups, previous.Topic)
	}
	if mode == ModeSequence {
		newSender.id = c.Producer
		newSender.epoch = c.ProducerEpoch
	}
	if c.Anchored {
		newSender.ackedEnd = c.UpstreamOffset
	}
	if newSender.lease != nil {
		newSender.lease.Watch(newSender.halt)
	}
	return newSender, nil
}

// readerFor implements [drain.Upstream.ReaderFor].
func (s *Sink) readerFor(ctx context.Context, previous drain.Target) (drain.Reader, error) {
	topic, err := s.client.DescribeTopic(ctx, previous.Topic)
	switch {
	case err != nil:
		return nil, err
	case errors.Is(topic.Err, kerr.UnknownTopicOrPartition):
		return nil, drain.ErrTopicDeleted
	case topic.Err != nil:
		return nil, optional(topic.Err)
	}
	recreated := previous.TopicID != [16]byte{} && topic.ID != previous.TopicID
	if recreated || int(previous.Partition) >= len(topic.Partitions) {
		return nil, drain.ErrTopicDeleted
	}
	at := topic.Partitions[previous.Partition]
	if at.Err != nil || at.Leader < 0 {
		return nil, fmt.Errorf("can't look up which records the previous topic has: %s has no leader", previous)
	}
	return upstreamPartition{sink: s, leader: at.Leader, to: previous}, nil
}

// target returns the upstream target of p, given its last one. It does not change as long as the topic still has that
// partition, so records with the same key stay together when partitions are added to the topic.
func (s *Sink) target(p metadata.PartitionID, last drain.Target, cluster string, topic kafka.Topic) drain.Target {
	count := int32(len(topic.Partitions))
	to := drain.Target{Cluster: cluster, Topic: topic.Name, TopicID: topic.ID}
	if !last.IsDifferentTopic(to) && last.Partition < count {
		to.Partition = last.Partition
		return to
	}
	number := int64(p.Partition)
	if s.cfg.TargetOf != nil {
		number = s.cfg.TargetOf(p)
	}
	to.Partition = int32(number % int64(count))
	return to
}
