package kafkasink

import (
	"errors"
	"fmt"
	"slices"

	"cistern/bridge/drain"
	"cistern/bridge/kafka"
	"cistern/gossip/metadata"
)

// A stream's partition is sent to a single partition of its topic, and stays with it. Keys therefore lie where Kafka's
// producers put them only if the two counts matched from the first record on. Otherwise a join with another topic misses
// records, and no consumer can tell. This file finds such streams; DESIGN.md says why it does not move them.

// ErrMisplacesKeys is returned by [Sink.CheckTopic].
var ErrMisplacesKeys = errors.New("keys would not be in the partitions where Kafka's producers put them")

// placement describes how the partitions of a stream map to those of its topic.
type placement struct {
	stream     metadata.StreamConfig
	topic      string
	partitions int32 // of the topic
	used       int   // how many of those receive records
	misplaces  bool  // some keys are not in the partition that Kafka's Java producer chooses
	isFixed    bool  // the stream has already sent to this topic
}

// place returns the placement of a stream in a topic, which must have partitions.
func (s *Sink) place(stream metadata.StreamConfig, cluster string, topic kafka.Topic, checkpoints map[metadata.PartitionID][]byte) placement {
	p := placement{stream: stream, topic: topic.Name, partitions: int32(len(topic.Partitions))}
	// Both sides take the same hash modulo their count, so the stream's may also be a multiple of the topic's.
	p.misplaces = stream.Partitions%p.partitions != 0
	used := map[int32]bool{}
	for n := range stream.Partitions {
		id := metadata.PartitionID{Stream: stream.Name, Partition: n}
		last, _ := drain.LastTarget(checkpoints[id])
		to := s.target(id, last, cluster, topic)
		used[to.Partition] = true
		p.misplaces = p.misplaces || to.Partition != n%p.partitions
		p.isFixed = p.isFixed || !last.IsDifferentTopic(to)
	}
	p.used = len(used)
	return p
}

// explain says what a stream that misplaces keys breaks, and how to fix that.
func (p *placement) explain() (problem, fix string) {
	problem = fmt.Sprintf("stream %q writes to %d of %d partitions of topic %q, so joins by key miss records, and idle partitions can hold back windows",
		p.stream.Name, p.used, p.partitions, p.topic)
	if p.used == int(p.partitions) {
		problem = fmt.Sprintf("stream %q puts keys in other partitions of topic %q than Kafka's producers do, so joins by key miss records", p.stream.Name, p.topic)
	}
	fix = fmt.Sprintf("repartition in the consumer, or move the routes to a new stream with topic = %q and partitions = %d: see docs/guides/undo.md#too-few-partitions",
		p.topic, p.partitions)
	return problem, fix
}

// needsLargerTopic reports whether the stream is about to start in a topic that has too few partitions.
func (p *placement) needsLargerTopic() bool { return !p.isFixed && p.stream.Partitions > p.partitions }

// explainTooSmall is like explain, for a placement that needs a larger topic.
func (s *Sink) explainTooSmall(p placement) (problem, fix string) {
	problem = fmt.Sprintf("stream %q has %d partitions, but topic %q has %d, and those that are added after the stream's first record stay unused",
		p.stream.Name, p.stream.Partitions, p.topic, p.partitions)
	command := s.expandHint("`kafka-topics"+serverFlag+"--alter --topic {topic}", requestInfo{topic: p.topic})
	return problem, fmt.Sprintf("enlarge the topic before you add the stream: %s --partitions %d`", command, p.stream.Partitions)
}

// checkNewPlacement returns ErrMisplacesKeys if a config change that leads to p should be refused.
func (s *Sink) checkNewPlacement(p placement) error {
	if p.needsLargerTopic() {
		problem, fix := s.explainTooSmall(p)
		return fmt.Errorf("%w: %s: %s", ErrMisplacesKeys, problem, fix)
	}
	// One partition in a larger topic is how sites share a topic by default, so it only gets a note. That does not
	// apply if the site has taken care to spread its keys.
	spreadsKeys := func(c metadata.StreamConfig) bool { return c.Partitions > 1 && s.streamTopic(c.Name) == p.topic }
	isOrdinary := p.stream.Partitions == 1 && !slices.ContainsFunc(s.cfg.StreamsInUse(), spreadsKeys)
	if !p.misplaces || isOrdinary {
		return nil
	}
	return fmt.Errorf("%w: stream %q would write to %d of %d partitions of topic %q: use a new stream with partitions = %[4]d",
		ErrMisplacesKeys, p.stream.Name, p.used, p.partitions, p.topic)
}

// placements returns those of the streams in use that go to a topic, which must have partitions.
func (s *Sink) placements(cluster string, topic kafka.Topic) (all []placement) {
	checkpoints := s.cfg.Checkpoints()
	for _, stream := range s.cfg.StreamsInUse() {
		if s.streamTopic(stream.Name) == topic.Name {
			all = append(all, s.place(stream, cluster, topic, checkpoints))
		}
	}
	return all
}

// misplaced returns status.Uplink.Misplaced, for the topics that this gateway drains to.
func (s *Sink) misplaced(cluster *kafka.Cluster) (sentences []string) {
	for _, name := range s.topics.names() {
		topic := cluster.Topics[name]
		if len(topic.Partitions) <= 1 {
			continue
		}
		for _, p := range s.placements(cluster.ID, topic) {
			if p.misplaces {
				problem, fix := p.explain()
				sentences = append(sentences, fmt.Sprintf("The %s. If that matters, %s.", problem, fix))
			}
		}
	}
	return sentences
}
