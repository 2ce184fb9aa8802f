package relay

import (
	"maps"
	"sync"

	"cistern/bridge/record"
	"cistern/gossip/metadata"
)

// A subscriber may respond to a retained message by replacing it, for example to delete a command that it has carried out.
// That takes a millisecond, so its record could be stored first, and the older value would remain.

// foreignRetained lists the retained messages that other gateways have sent live, until their records have results.
type foreignRetained struct {
	mu      sync.Mutex
	numbers map[source]map[uint64]uint64 // the last record on each topic, by topicKey
}

type source struct {
	origin    uint64
	partition metadata.PartitionID
}

func topicKey(topic string) uint64 { return record.ContentSum(topic, nil) }

// HasUncommittedValue reports whether this gateway's subscribers may have received a retained message on a topic that another
// gateway has yet to store.
func (r *Relay) HasUncommittedValue(topic string) bool {
	f := &r.foreign
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, numbers := range f.numbers {
		if numbers[topicKey(topic)] != 0 {
			return true
		}
	}
	return false
}

// note is called with each frame, before it is delivered.
func (f *foreignRetained) note(l *record.Live) {
	isValue := l.Message != nil && l.Message.Retain && l.Number != 0
	if l.Message != nil && !isValue {
		return
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	from := source{l.Origin, l.Partition}
	if !isValue {
		maps.DeleteFunc(f.numbers[from], func(_, number uint64) bool { return number <= l.Completed })
		if len(f.numbers[from]) == 0 {
			delete(f.numbers, from)
		}
		return
	}
	if f.numbers[from] == nil {
		f.numbers[from] = map[uint64]uint64{}
	}
	f.numbers[from][topicKey(l.Message.Topic)] = l.Number
}

func (f *foreignRetained) forget(origin uint64) {
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.numbers, func(from source, _ map[uint64]uint64) bool { return from.origin == origin })
}
