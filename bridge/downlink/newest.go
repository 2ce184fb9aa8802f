package downlink

import (
	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// A device that resumes its session and subscribes again receives its backlog interleaved with the retained
// messages. A retained "run" could therefore arrive after a newer "stop" from the backlog. The gate drops
// such a retained message, as well as a command that reached its gateway late.

// maxNewestTopics is the maximum number of topics in newestMessages. A device uses only a few; only an
// observer reaches the limit.
const maxNewestTopics = 256

// newestMessages tracks the position of the last message that a connection received on each topic. The zero
// value is empty.
type newestMessages struct {
	byTopic map[string]messagePosition
}

// messagePosition is the position of a message among the commands and the local messages of its topic.
type messagePosition struct {
	partition metadata.PartitionID // zero for a message without a record
	offset    int64
	barrier   record.Barrier // set only for a command
}

func (n *newestMessages) update(m *record.Message) {
	_, known := n.byTopic[m.Topic]
	fits := len(n.byTopic) < maxNewestTopics && len(m.Topic) <= MaxTopicBytes
	if !known && !fits {
		return
	}
	if n.byTopic == nil {
		n.byTopic = map[string]messagePosition{}
	}
	p := messagePosition{partition: m.Partition, offset: m.Offset}
	if m.Command != nil {
		p.barrier = m.Command.After
	}
	n.byTopic[m.Topic] = p
}

// supersedes reports whether the connection has received a message that is newer than m. The order of two
// local messages is left to MQTT's rules.
func (n *newestMessages) supersedes(m *record.Message) bool {
	got, ok := n.byTopic[m.Topic]
	switch {
	case !ok:
		return false
	case m.Command == nil:
		barrier, ok := got.barrier.In(m.Partition)
		return ok && m.Offset < barrier
	case got.partition == commandsPartition:
		return m.Offset < got.offset
	}
	barrier, ok := m.Command.After.In(got.partition)
	return ok && barrier <= got.offset
}

// isLocalBefore reports whether the connection's last message on a command's topic is a local message older
// than the command.
func (n *newestMessages) isLocalBefore(command *record.Message) bool {
	got := n.byTopic[command.Topic]
	barrier, ok := command.Command.After.In(got.partition)
	return ok && got.offset < barrier
}
