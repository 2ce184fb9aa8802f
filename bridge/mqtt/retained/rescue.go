package retained

import (
	"cistern/gossip/metadata"
	"cistern/gossip/retry"
	"cistern/segstore"
)

// rescuedRange is a range of deleted records whose retained messages are in recent, or were until the table got them.
type rescuedRange struct {
	log      *segstore.Log // a stream that is created again has new logs
	from, to int64
}

// Rescue copies the retained messages below start from a log to memory, unless the table has them. Pass it to
// [segstore.Store.BeforeFree]: with a nearly full disk or a short retention, a burst can push records out of the log before the
// next update. If this gateway leads the partition, Run then writes the messages to the table at once.
func (i *Index) Rescue(log *segstore.Log, start int64) {
	p := log.Partition()
	if metadata.IsReserved(p.Stream) {
		return
	}
	first := max(i.From(p), log.StartOffset())
	if first >= start {
		return
	}
	r := i.rescuedOf(log)
	if r.to != first {
		r.from, r.to = first, first
	}
	for r.to < start {
		found, next, err := i.collect(p, log, r.to, start)
		if err != nil || next == r.to { // the log is unreadable, or was truncated meanwhile
			break // the next update reports the gap
		}
		for topic, v := range found {
			i.observe(v.observed(topic), ValueBytesMax)
		}
		r.to = min(next, start)
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	i.rescued[p] = r
	retry.Wake(i.hasRescued)
}

// rescuedOf returns the last range that Rescue has read from a log. It is empty if there is none.
func (i *Index) rescuedOf(log *segstore.Log) rescuedRange {
	i.mu.Lock()
	defer i.mu.Unlock()
	if r := i.rescued[log.Partition()]; r.log == log {
		return r
	}
	return rescuedRange{log: log}
}

// isRescued reports whether Rescue has read the records of a partition from one offset up to another.
func (i *Index) isRescued(p metadata.PartitionID, from, to int64) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	r := i.rescued[p]
	return r.from <= from && to <= r.to
}

// addRescued adds the rescued messages of a range of a log to found, unless that has newer ones.
func (i *Index) addRescued(found map[string]value, log *segstore.Log, from, to int64) {
	if to = min(to, i.rescuedOf(log).to); to <= from {
		return
	}
	i.mu.Lock()
	defer i.mu.Unlock()
	for topic, v := range i.recent {
		h, _ := v.header()
		isInRange := h.partition == log.Partition() && from <= h.offset && h.offset < to
		if isInRange && !v.isUnstored() && v.isNewer(found[topic]) {
			found[topic] = v
		}
	}
}
