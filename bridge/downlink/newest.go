package downlink

import (
	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// A device that resumes its session and subscribes again gets its backlog and the retained messages side by side. So a retained
// "run" could follow the newer "stop" from the backlog. A gate drops such a retained message, and likewise a command
// that its gateway has received late.

// maxNewestTopics limits newestMessages. A device has a few topics; only an observer gets to this.
const maxNewestTopics = 256

// newestMessages has the place of the last message that a connection has got on each topic. The zero value is empty.
type newestMessages struct {
	byTopic map[string]place
}

// place is the position of a message among the commands and the local messages of its topic.
type place struct {
	partition metadata.PartitionID // zero for a message without a record
	offset    int64
	barrier   record.Barrier // of a command
}

func (n *newestMessages) note(m *record.Message) {
	_, known := n.byTopic[m.Topic]
	hasRoom := len(n.byTopic) < maxNewestTopics && len(m.Topic) <= MaxTopicBytes
	if !known && !hasRoom {
		return
	}
	if n.byTopic == nil {
		n.byTopic = map[string]place{}
	}
	p := place{partition: m.Partition, offset: m.Offset}
	if m.Command != nil {
		p.barrier = m.Command.After
	}
	n.byTopic[m.Topic] = p
}

// supersedes reports whether the connection has got a message that is newer than m. Two local messages are left to
// MQTT's rules.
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

// isLocalBefore reports whether the connection's last message on a command's topic is an older local one.
func (n *newestMessages) isLocalBefore(command *record.Message) bool {
	got := n.byTopic[command.Topic]
	barrier, ok := command.Command.After.In(got.partition)
	return ok && got.offset < barrier
}
