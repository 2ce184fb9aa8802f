package retained

import (
	"maps"
	"slices"
	"sync"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
	"cistern/gossip/retry"
	"cistern/segstore"
	"cistern/segstore/table"
)

// rescued has the retained messages whose records retention has deleted, until the table has them. It is usually empty.
type rescued struct {
	added chan struct{} // gets a value after Rescue

	mu     sync.Mutex
	values map[string]value // by topic
	bytes  int              // their size, as the table counts it; at most TableBytesMax
	ranges map[metadata.PartitionID]rescuedRange
}

// rescuedRange is a range of deleted records that Rescue has read.
type rescuedRange struct {
	log      *segstore.Log // a stream that is created again has new logs
	from, to int64
}

// Rescue copies the retained messages below start from a log to memory, unless the table has them. Pass it to
// [segstore.Store.BeforeFree]: with a nearly full disk or a short retention, a burst can push records out of the log before the
// next update. If this gateway leads the partition, Run then writes the messages to the table at once. Messages beyond
// TableBytesMax are not retained: see [Index.Problem].
func (i *Index) Rescue(log *segstore.Log, start int64) {
	p := log.Partition()
	if metadata.IsReserved(p.Stream) {
		return
	}
	first := max(i.From(p), log.StartOffset())
	if first >= start {
		return
	}
	i.rescued.removeIf(i.isCovered)
	r := i.rescued.rangeOf(log)
	if r.to != first {
		r.from, r.to = first, first
	}
	for r.to < start {
		found, next, err := i.collect(p, log, r.to, start)
		if err != nil || next == r.to { // the log is unreadable, or was truncated meanwhile
			break // the next update reports the gap
		}
		for topic, v := range found {
			if !i.rescued.put(topic, v) {
				i.mu.Lock()
				i.refuse(topic, "there was no room for it, and retention has deleted its record")
				i.mu.Unlock()
			}
		}
		r.to = min(next, start)
	}
	i.rescued.setRange(r)
}

// put stores a value unless there is a newer one. It returns false if there is no room.
func (r *rescued) put(topic string, v value) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	old := r.values[topic]
	if !v.isNewer(old) {
		return true
	}
	bytes := r.bytes + table.SizeOf(topic, v) - table.SizeOf(topic, old)
	if bytes > TableBytesMax {
		return false
	}
	r.values[topic], r.bytes = v, bytes
	return true
}

// get returns the value of a topic, or nil.
func (r *rescued) get(topic string) value {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.values[topic]
}

// match returns the topics that match a filter.
func (r *rescued) match(filter string) []string {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.DeleteFunc(slices.Collect(maps.Keys(r.values)), func(topic string) bool { return !packet.Match(filter, topic) })
}

func (r *rescued) removeIf(isObsolete func(value) bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for topic, v := range r.values {
		if isObsolete(v) {
			r.bytes -= table.SizeOf(topic, v)
			delete(r.values, topic)
		}
	}
}

// addTo adds the messages from a range of a partition to found, unless that has newer ones.
func (r *rescued) addTo(found map[string]value, p metadata.PartitionID, from, to int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for topic, v := range r.values {
		h, _ := v.header()
		isInRange := h.partition == p && from <= h.offset && h.offset < to
		if isInRange && v.isNewer(found[topic]) {
			found[topic] = v
		}
	}
}

// rangeOf returns the last range of a log. It is empty if there is none.
func (r *rescued) rangeOf(log *segstore.Log) rescuedRange {
	r.mu.Lock()
	defer r.mu.Unlock()
	if last := r.ranges[log.Partition()]; last.log == log {
		return last
	}
	return rescuedRange{log: log}
}

func (r *rescued) setRange(last rescuedRange) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.ranges[last.log.Partition()] = last
	retry.Wake(r.added)
}

// covers reports whether Rescue has read the records of a partition from one offset up to another.
func (r *rescued) covers(p metadata.PartitionID, from, to int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	last := r.ranges[p]
	return last.from <= from && to <= last.to
}
