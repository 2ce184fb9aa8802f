package mqttsink

import "cistern/bridge/mqtt/packet"

const (
	// aliasBytes is the size of the Topic Alias property.
	aliasBytes = 3
	// maxAliases and maxAliasedTopic (in bytes) bound the memory used by a connection's aliases.
	maxAliases      = 1024
	maxAliasedTopic = 512
	// aliasIdle is the number of messages after which an unused alias may be reassigned to another topic.
	aliasIdle = 4 * maxAliases
)

// aliases assigns the topic aliases of one connection (MQTT 5, section 3.3.2.3.4). The zero value assigns none.
//
// Topics get aliases on a first-come, first-served basis, and keep them as long as they are in use. LRU
// eviction would be the worst choice for sensors that report in rotation: every message would define an
// alias, and none would ever use one.
//
// An alias replaces its topic only after the broker has acknowledged the message that defined it. A broker
// that rejects or drops that message may not have seen the definition, and would deliver later messages to
// the alias's previous topic.
type aliases struct {
	max     int // the broker's Topic Alias Maximum, at most maxAliases
	all     []*alias
	byTopic map[string]*alias
	sent    int64 // number of calls to apply
	hand    int   // index of the next alias to check for idleness
}

type alias struct {
	number uint32 // starts at 1
	topic  string
	state  aliasState
	used   int64 // value of aliases.sent at the topic's last message
}

type aliasState uint8

const (
	aliasUndefined aliasState = iota
	aliasPending              // the definition is in flight
	aliasDefined
)

// apply replaces the topic of p with its alias, or adds an alias definition to p if the packet still fits in
// maxSize bytes. It returns the alias that p defines, or nil. The caller must pass the broker's response to
// that alias's settle method.
func (a *aliases) apply(p *packet.Publish, maxSize int64) *alias {
	a.sent++
	if len(p.Topic) <= aliasBytes || len(p.Topic) > maxAliasedTopic {
		return nil
	}
	al := a.byTopic[string(p.Topic)]
	if al == nil {
		if al = a.assign(p.Topic); al == nil {
			return nil
		}
	}
	al.used = a.sent
	if al.state == aliasPending {
		return nil
	}
	p.Properties.SetNumber(packet.TopicAlias, al.number)
	if al.state == aliasDefined {
		p.Topic = nil
		return nil
	}
	if int64(p.Size(packet.V5)) > maxSize {
		p.Properties.Remove(packet.TopicAlias)
		return nil
	}
	al.state = aliasPending
	return al
}

// assign assigns a free or idle alias to a topic. It returns nil if it finds none.
func (a *aliases) assign(topic []byte) *alias {
	if a.max == 0 {
		return nil
	}
	var al *alias
	if len(a.all) < a.max {
		al = &alias{number: uint32(len(a.all) + 1)}
		a.all = append(a.all, al)
	} else {
		al = a.all[a.hand]
		a.hand = (a.hand + 1) % a.max
		if al.state == aliasPending || a.sent-al.used < aliasIdle {
			return nil
		}
		delete(a.byTopic, al.topic)
	}
	if a.byTopic == nil {
		a.byTopic = map[string]*alias{}
	}
	al.topic = string(topic)
	al.state = aliasUndefined
	a.byTopic[al.topic] = al
	return al
}

// settle records whether the broker accepted the message that defines the alias.
func (al *alias) settle(accepted bool) {
	al.state = aliasUndefined
	if accepted {
		al.state = aliasDefined
	}
}
