package retained

import (
	"maps"
	"slices"

	"cistern/bridge/record"
	"cistern/gossip/base/human"
	"cistern/gossip/base/quota"
	"cistern/segstore/table"
)

const reasonNoSpace = "there is no space for it, and its user or address is the largest consumer"

// Eviction classes for a principal's messages. The highest class is evicted first and, within a class, the
// newest message.
const (
	rankKnown = iota << 60
	rankNew   // the topic had no retained message before
	rankLarge // loses the least, since its record is still in the log
)

// claim returns the quota claim for a topic's message.
func (v value) claim(topic string, size int, class int64, end func()) quota.Claim {
	p, _ := v.header()
	_, principal, _ := v.sender()
	if len(v) > maxSmallBytes {
		class = rankLarge
	}
	return quota.Claim{Principal: principal, Name: topic, Size: int64(size), Rank: class + p.time, Evict: end}
}

// freeSpace returns the changes that free enough space in the table for the new messages in found. New
// messages that are themselves evicted are removed from found.
func (i *Index) freeSpace(found map[string]value) (changes []table.Change) {
	all := func(yield func(string, value) bool) {
		for topic, v := range i.c.Table.Range("") {
			if !isPosition(topic) && found[topic] == nil && !yield(topic, v) {
				return
			}
		}
		maps.All(found)(yield)
	}
	size := 0
	for topic, v := range all {
		size += table.SizeOf(topic, v)
	}
	if size <= maxMessagesBytes {
		return nil
	}
	var claims []quota.Claim
	for topic, v := range all {
		class := int64(rankNew)
		_, stored := i.c.Table.Get(topic)
		if stored {
			class = rankKnown
		}
		claims = append(claims, v.claim(topic, table.SizeOf(topic, v), class, func() {
			delete(found, topic)
			if c := i.evict(topic, v, reasonNoSpace); stored || c.Value != nil {
				changes = append(changes, c)
			}
		}))
	}
	limit := quota.Limit{Resource: "retained messages (" + human.Bytes(MaxTableBytes) + ")", Max: maxMessagesBytes, Report: i.c.Report}
	limit.Trim(slices.Values(claims))
	return changes
}

// evict returns the table change that evicts a message. A large message remains available for as long as
// its record does. A small one is no longer retained.
func (i *Index) evict(topic string, v value, reason string) table.Change {
	if len(v) > maxSmallBytes {
		i.reportInLog(topic)
		return table.Change{Key: topic, Value: v.withoutMessage()}
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	i.reject(topic, reason)
	return table.Change{Key: topic}
}

// admitRecent reports whether space can be made in the recent set for a message on a new topic. i.mu must be
// held.
func (i *Index) admitRecent(m *record.Message, size int) bool {
	claims := func(yield func(quota.Claim) bool) {
		for topic, v := range i.recent {
			if !yield(v.claim(topic, entryBytes+len(topic)+len(v), rankKnown, func() { i.removeRecent(topic) })) {
				return
			}
		}
	}
	if !i.limit.Admit(quota.Claim{Principal: m.Principal, Name: m.Topic, Size: int64(size), Rank: rankNew}, claims) {
		return false
	}
	i.topics = slices.DeleteFunc(i.topics, func(topic string) bool { return i.recent[topic] == nil })
	return true
}

// removeRecent removes a message from i.recent, but not from i.topics. i.mu must be held.
func (i *Index) removeRecent(topic string) {
	i.bytes -= entryBytes + len(topic) + len(i.recent[topic])
	delete(i.recent, topic)
}
