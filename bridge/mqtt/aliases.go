package mqtt

import (
	"unicode/utf8"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
)

// topicAliases holds the topic aliases that an MQTT 5 client has set. It is not safe for concurrent use.
type topicAliases struct {
	topics []string // indexed by alias-1; their memory is reserved from the client's budget
}

// resolve sets p's topic from its topic alias, or records a new alias.
func (a *topicAliases) resolve(p *packet.Publish, memory *budget) error {
	if !p.Properties.Has(packet.TopicAlias) {
		return nil
	}
	alias := int(p.Properties.Number(packet.TopicAlias, 0))
	if alias > maxTopicAliases {
		return &packet.Error{Reason: packet.TopicAliasInvalid, Detail: "a topic alias above the Topic Alias Maximum"}
	}
	if len(p.Topic) > 0 {
		return a.set(alias, p.Topic, memory)
	}
	if alias > len(a.topics) || a.topics[alias-1] == "" {
		return &packet.Error{Reason: packet.ProtocolError, Detail: "a topic alias without a topic"}
	}
	p.Topic = record.UnsafeBytes(a.topics[alias-1])
	return nil
}

// set records an alias. If the topic is invalid, the alias is removed instead, and the PUBLISH will be
// rejected.
func (a *topicAliases) set(alias int, topic []byte, memory *budget) error {
	for len(a.topics) < alias {
		a.topics = append(a.topics, "")
	}
	old := a.topics[alias-1]
	if old == string(topic) {
		return nil
	}
	if !packet.ValidTopic(topic) || !utf8.Valid(topic) {
		topic = nil
	}
	more := len(topic) - len(old) // may be negative
	if !memory.Await(more) {
		return packet.ErrNoMemory
	}
	a.topics[alias-1] = string(topic)
	return nil
}

// free removes all aliases and releases their memory.
func (a *topicAliases) free(memory *budget) {
	size := 0
	for _, topic := range a.topics {
		size += len(topic)
	}
	a.topics = nil
	memory.Release(size)
}
