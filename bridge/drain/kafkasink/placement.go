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
// records, and no consumer can tell. This file chooses the count of a new topic, keeps a stream from starting in a topic
// that does not suit it, and reports those that already have. DESIGN.md says why it does not move them.

var (
	// ErrPartitionCount means that a stream's records wait, because its first one would start to misplace keys in the topic.
	ErrPartitionCount = errors.New("the topic's partition count does not suit the stream")
	// ErrMisplacesKeys is returned by [Sink.CheckTopic] for a placement that is probably a mistake, but would drain.
	ErrMisplacesKeys = errors.New("keys would not be in the partitions where Kafka's producers put them")
)

// placement describes how the partitions of a stream map to those of its topic.
type placement struct {
	stream     metadata.StreamConfig
	topic      string
	partitions int32 // of the topic
	used       int   // how many of those receive records
	misplaces  bool  // some keys are not in the partition that Kafka's Java producer chooses
	isFixed    bool  // the stream has already sent to this topic in this cluster
	mustWait   bool  // see Sink.checkStart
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
	// One partition in a larger topic is how sites share a topic. An orphaned log's owner can change neither its count nor,
	// on its own, its topic.
	isExempt := stream.Partitions == 1 || metadata.IsOrphan(stream.Name)
	p.mustWait = stream.Partitions%p.partitions != 0 && !isExempt && !hasSent(stream, topic.Name, checkpoints)
	return p
}

// hasSent reports whether any partition of a stream has sent to a topic of this name, also from a log that is orphaned by now.
// The cluster and the topic's ID don't matter: the recovery from a lost topic must not stop at a placement that was accepted before.
func hasSent(stream metadata.StreamConfig, topic string, checkpoints map[metadata.PartitionID][]byte) bool {
	counts := map[string]int32{} // of the stream and its orphans
	var senders []string
	for p, checkpoint := range checkpoints {
		if metadata.Origin(p.Stream) != stream.Name {
			continue
		}
		counts[p.Stream] = max(counts[p.Stream], p.Partition+1)
		if last, _ := drain.LastTarget(checkpoint); last.Topic == topic || drain.HasSentTo(checkpoint, topic) { // a change of topic may be undone
			senders = append(senders, p.Stream)
		}
	}
	return slices.ContainsFunc(senders, func(name string) bool { return name == stream.Name || counts[name] == stream.Partitions })
}

// fittingCount returns the highest partition count with which a new topic has the keys of all streams in the right place.
// That is the greatest common divisor of their counts, or less if they keep their targets from a deleted topic.
func (s *Sink) fittingCount(cluster, name string, streams []metadata.StreamConfig) int32 {
	for count := streams[0].Partitions; count > 1; count-- {
		if !areMultiples(streams, count) {
			continue
		}
		topic := kafka.Topic{Name: name, Partitions: make([]kafka.TopicPartition, count)}
		if !slices.ContainsFunc(s.placements(cluster, topic, streams), func(p placement) bool { return p.misplaces }) {
			return count
		}
	}
	return 1
}

// areMultiples reports whether the partition counts of all streams are multiples of count.
func areMultiples(streams []metadata.StreamConfig, count int32) bool {
	return !slices.ContainsFunc(streams, func(c metadata.StreamConfig) bool { return c.Partitions%count != 0 })
}

// checkStart returns [ErrPartitionCount] if partition p, whose last target is given, must not send to a topic yet. A config
// file can be edited, and a change can be made while the uplink is down, so only this check sees every new placement.
func (s *Sink) checkStart(p metadata.PartitionID, last drain.Target, cluster string, topic kafka.Topic) error {
	if last.Topic == topic.Name {
		return nil
	}
	streams := s.withRecords(topic.Name, s.inUse(topic.Name))
	i := slices.IndexFunc(streams, func(c metadata.StreamConfig) bool { return c.Name == p.Stream })
	if i < 0 {
		return nil
	}
	return s.waitError(s.place(streams[i], cluster, topic, s.cfg.Checkpoints()))
}

// waitError returns [ErrPartitionCount] with a fix if the stream has to wait, and otherwise nil.
func (s *Sink) waitError(p placement) error {
	if !p.mustWait {
		return nil
	}
	problem, fix := s.explainWait(p)
	return &hintedError{problem + ": " + fix, ErrPartitionCount}
}

// explainWait is like explain, for a stream that has to wait.
func (s *Sink) explainWait(p placement) (problem, fix string) {
	problem = fmt.Sprintf("stream %q has %d partitions, but topic %q has %d, so joins by key would miss records, and the stream does not start",
		p.stream.Name, p.stream.Partitions, p.topic, p.partitions)
	change := fmt.Sprintf("create it anew with %d partitions", p.stream.Partitions)
	if p.stream.Partitions > p.partitions {
		change = "enlarge it: " + s.enlargeCommand(p)
	}
	return problem, fmt.Sprintf("set the stream's topic to a new one, or to one whose count is %d or divides that; or, if nothing else uses %q, %s",
		p.stream.Partitions, p.topic, change)
}

func (s *Sink) enlargeCommand(p placement) string {
	command := s.expandHint("`kafka-topics"+serverFlag+"--alter --topic {topic}", requestInfo{topic: p.topic})
	return fmt.Sprintf("%s --partitions %d`", command, p.stream.Partitions)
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

// needsLargerTopic reports whether the stream is about to start in a topic that has too few partitions, and as many
// as it has would suit all streams in use that go there.
func (p *placement) needsLargerTopic(inUse []metadata.StreamConfig) bool {
	return !p.isFixed && p.stream.Partitions > p.partitions && areMultiples(inUse, p.stream.Partitions)
}

// explainTooSmall is like explain, for a placement that needs a larger topic.
func (s *Sink) explainTooSmall(p placement) (problem, fix string) {
	problem = fmt.Sprintf("stream %q has %d partitions, but topic %q has %d, and those that are added after the stream's first record stay unused",
		p.stream.Name, p.stream.Partitions, p.topic, p.partitions)
	return problem, "enlarge the topic before you add the stream: " + s.enlargeCommand(p)
}

// checkNewPlacement returns an error if a config change that leads to p should be refused; see CheckTopic.
func (s *Sink) checkNewPlacement(p placement, inUse []metadata.StreamConfig) error {
	if err := s.waitError(p); err != nil {
		return err
	}
	if p.needsLargerTopic(inUse) {
		problem, fix := s.explainTooSmall(p)
		return fmt.Errorf("%w: %s: %s", ErrMisplacesKeys, problem, fix)
	}
	// One partition in a larger topic is how sites share a topic by default, so it only gets a note. That does not
	// apply if the site has taken care to spread its keys.
	spreadsKeys := func(c metadata.StreamConfig) bool { return c.Partitions > 1 }
	isOrdinary := p.stream.Partitions == 1 && !slices.ContainsFunc(s.inUse(p.topic), spreadsKeys)
	if !p.misplaces || isOrdinary {
		return nil
	}
	return fmt.Errorf("%w: stream %q would write to %d of %d partitions of topic %q: use a new stream with partitions = %[4]d",
		ErrMisplacesKeys, p.stream.Name, p.used, p.partitions, p.topic)
}

// inUse returns the streams in use that go to a topic.
func (s *Sink) inUse(topic string) (streams []metadata.StreamConfig) {
	for _, c := range s.cfg.StreamsInUse() {
		if s.streamTopic(c.Name) == topic {
			streams = append(streams, c)
		}
	}
	return streams
}

// withRecords returns inUse, followed by the other streams that have records and go to a topic.
func (s *Sink) withRecords(topic string, inUse []metadata.StreamConfig) []metadata.StreamConfig {
	streams := slices.Clone(inUse)
	checkpoints := s.cfg.Checkpoints()
	for _, c := range s.cfg.StreamsWithRecords() {
		first := metadata.PartitionID{Stream: c.Name}
		last, _ := drain.LastTarget(checkpoints[first])
		isListed := slices.ContainsFunc(inUse, func(o metadata.StreamConfig) bool { return o.Name == c.Name })
		if !isListed && s.topicOf(first, last) == topic {
			streams = append(streams, c)
		}
	}
	return streams
}

// placements returns those of streams in a topic, which must have partitions.
func (s *Sink) placements(cluster string, topic kafka.Topic, streams []metadata.StreamConfig) (all []placement) {
	checkpoints := s.cfg.Checkpoints()
	for _, stream := range streams {
		all = append(all, s.place(stream, cluster, topic, checkpoints))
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
		for _, p := range s.placements(cluster.ID, topic, s.inUse(name)) {
			if p.misplaces && !p.mustWait { // a stream that waits has an error instead
				problem, fix := p.explain()
				sentences = append(sentences, fmt.Sprintf("The %s. If that matters, %s.", problem, fix))
			}
		}
	}
	return sentences
}
