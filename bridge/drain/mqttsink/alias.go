package mqttsink

import "cistern/bridge/mqtt/packet"

const (
	// aliasBytes is the size of the Topic Alias property.
	aliasBytes = 3
	// maxAliases and maxAliasedTopic, in bytes, bound the memory of a connection's aliases.
	maxAliases      = 1024
	maxAliasedTopic = 512
	// aliasIdle is the number of messages after which an unused alias may be given to another topic.
	aliasIdle = 4 * maxAliases
)

// aliases assigns the topic aliases of one connection (MQTT 5, section 3.3.2.3.4). The zero value assigns none.
//
// Topics get aliases in the order of their first messages, and keep them for as long as they are used. Evicting the least
// recently used one would be the worst choice for sensors that report in turn: each message would define an alias, and none
// would use one.
//
// An alias replaces its topic only after the broker has acknowledged the message that defined it. A broker that rejects or
// drops that message may not have seen the definition, and would deliver later messages to the alias's previous topic.
type aliases struct {
	max     int // the broker's Topic Alias Maximum, at most maxAliases
	all     []*alias
	byTopic map[string]*alias
	sent    int64 // number of calls of apply
	hand    int   // index of the alias that is checked for idleness next
}

type alias struct {
	number uint32 // from 1
	topic  string
	state  aliasState
	used   int64 // aliases.sent at the topic's last message
}

type aliasState uint8

const (
	aliasUndefined aliasState = iota
	aliasPending              // the definition is in flight
	aliasDefined
)

// apply replaces the topic of p by its alias, or adds the definition of one if p then has at most maxSize bytes. It returns
// the alias that p defines, or nil. The caller passes the broker's response to its settle method.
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

// assign gives a topic a free or idle alias. It returns nil if it finds none.
func (a *aliases) assign(topic []byte) *alias {
	if a.max == 0 {
		return nil
	}
	var al *alias
	if len(a.all) < a.max {
		al = &alias{number: uint32(len(a.all) + 1)}
		a.all = append(a.all, al)
	} else {
		al, a.hand = a.all[a.hand], (a.hand+1)%a.max
		if al.state == aliasPending || a.sent-al.used < aliasIdle {
			return nil
		}
		delete(a.byTopic, al.topic)
	}
	if a.byTopic == nil {
		a.byTopic = map[string]*alias{}
	}
	al.topic, al.state = string(topic), aliasUndefined
	a.byTopic[al.topic] = al
	return al
}

// settle notes whether the broker has accepted the message that defines the alias.
func (al *alias) settle(accepted bool) {
	al.state = aliasUndefined
	if accepted {
		al.state = aliasDefined
	}
}
