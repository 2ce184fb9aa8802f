package retained

import (
	"maps"
	"slices"
	"sync"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/incident"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/logreader"
	"cistern/segstore/table"
)

// rescued holds the retained messages whose records have been deleted by retention, until they reach the
// table. It is usually empty.
type rescued struct {
	added chan struct{} // signaled by Rescue

	mu     sync.Mutex
	values map[string]value // by topic
	bytes  int              // total size, as the table counts it; at most MaxTableBytes
	ranges map[metadata.PartitionID]rescuedRange

	// Changes that have not been written to the files yet.
	unsaved      map[string]value // a subset of values
	changed      bool             // values or ranges have changed
	needsRewrite bool             // the files contain obsolete values, or the last write failed

	saving sync.Mutex // held while adding or removing messages, until the change is in the files
	files  rescueFiles
}

// rescuedRange is a range of deleted records that Rescue has read.
type rescuedRange struct {
	log      *segstore.Log // distinguishes a re-created stream, which has new logs
	from, to int64
	gapEnd   int64 // the offset after the last record that could not be read, or 0

	checkedGap int64 // see fillGaps
}

// Rescue copies a log's retained messages below start to memory and to Config.RescueDir, unless the table
// already has them. Register it with [segstore.Store.BeforeFree]: when the disk is nearly full or retention
// is short, a burst can push records out of the log before the next update. If this gateway leads the
// partition, Run then writes the messages to the table immediately. Messages in excess of MaxTableBytes are
// not retained; see [Index.Problem].
func (i *Index) Rescue(log *segstore.Log, start int64) {
	p := log.Partition()
	if metadata.IsReserved(p.Stream) {
		return
	}
	first := max(i.From(p), log.StartOffset())
	if first >= start {
		return
	}
	i.rescued.saving.Lock()
	defer i.rescued.saving.Unlock()
	i.pruneRescued()
	r := i.rescued.rangeFor(log)
	switch {
	case r.to == 0:
		r.from, r.to = first, first
	case r.to < first:
		r.to = first
		r.gapEnd = first
	}
	// Retention can't wait for a repair. Damage is no loss yet, because another replica may have the records: see gap.go.
	noteGap := func(gap *logreader.Gap) { r.gapEnd = min(gap.To, start) }
	for r.to < start {
		found, next, err := collectReadable(p, log, r.to, start, noteGap)
		if err != nil || next == r.to { // the log is unreadable or was truncated concurrently
			break // the next update reports the gap
		}
		for topic, v := range found {
			if !i.rescued.put(topic, v) {
				i.mu.Lock()
				i.reject(topic, "there was no space for it, and retention has deleted its record")
				i.mu.Unlock()
			}
		}
		r.to = min(next, start)
	}
	i.rescued.setRange(r)
	i.saveRescued()
}

// cleanUpRescued removes the messages that the table covers from memory and from the files.
func (i *Index) cleanUpRescued() {
	i.rescued.saving.Lock()
	defer i.rescued.saving.Unlock()
	i.pruneRescued()
	i.saveRescued()
}

// pruneRescued removes the ranges and messages that the table covers, as well as those of orphaned or removed
// logs. rescued.saving must be held.
func (i *Index) pruneRescued() {
	r := &i.rescued
	r.mu.Lock()
	defer r.mu.Unlock()
	keepFrom := map[metadata.PartitionID]int64{}
	for p, one := range r.ranges {
		position := i.committedPosition(p) // read before the gap, because the gap is written first
		if one.mayFill(i.gapEnd(p)) {
			position = -1
		}
		if position >= one.to || i.c.Store.Log(p) != one.log {
			delete(r.ranges, p)
			r.changed = true
			r.needsRewrite = true
			continue
		}
		keepFrom[p] = position
	}
	for topic, v := range r.values {
		h, _ := v.header()
		if from, ok := keepFrom[h.partition]; !ok || h.offset < from {
			r.bytes -= table.SizeOf(topic, v)
			delete(r.values, topic)
			delete(r.unsaved, topic)
			r.changed = true
			r.needsRewrite = true
		}
	}
}

// inMemoryKey is the key of a state entry in the store. It is set while some rescued messages are not saved
// in any file.
const inMemoryKey = "retained/in-memory"

// saveRescued brings the files up to date. After an error, it retries on the next change. rescued.saving must
// be held.
func (i *Index) saveRescued() {
	r := &i.rescued
	f, complete := r.takeChanges()
	if f == nil || r.files.dir == "" {
		return
	}
	f.Store = i.c.Store.ID()
	write := r.files.add
	if complete {
		write = r.files.replace
	}
	err := write(f)
	r.mu.Lock()
	r.needsRewrite = err != nil
	r.mu.Unlock()
	state := i.c.Store.State()
	switch isInMemory, wasInMemory := err != nil && len(f.Values) > 0, i.IsInMemoryOnly(); {
	case isInMemory && !wasInMemory:
		state.Put(inMemoryKey, []byte{1})
		i.c.Logger.Warn("mqtt: retained messages are held only in memory until they reach the table: retention is deleting their records, and no copy can be written",
			"error", err)
	case wasInMemory && !isInMemory:
		state.Put(inMemoryKey, nil)
	}
}

// IsInMemoryOnly reports whether a stop would lose retained messages, because no copy of them can be written.
func (i *Index) IsInMemoryOnly() bool { return len(i.c.Store.State().Get(inMemoryKey)) > 0 }

// takeChanges returns the next file to write, or nil if nothing has changed. If complete is true, the file
// replaces all others. r.saving must be held.
func (r *rescued) takeChanges() (f *rescueFile, complete bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.changed {
		return nil, false
	}
	f = &rescueFile{Values: r.unsaved}
	// Superseded values stay in the files, so the files are rewritten once they reach twice the necessary
	// size.
	if complete = r.needsRewrite || r.files.bytes >= 2*r.bytes; complete {
		f.Values = maps.Clone(r.values)
	}
	for p, one := range r.ranges {
		f.Ranges = append(f.Ranges, savedRange{Partition: p, Log: one.log.Number(), From: one.from, To: one.to, HasGap: one.gapEnd > 0})
	}
	r.unsaved = map[string]value{}
	r.changed = false
	r.needsRewrite = false
	return f, complete
}

// loadRescued reads the files left by the previous run, without modifying them.
func (i *Index) loadRescued() {
	r := &i.rescued
	err := r.files.read(func(f *rescueFile) {
		if f.Store != i.c.Store.ID() {
			return
		}
		clear(r.ranges)
		for _, s := range f.Ranges {
			// The gateway may have stopped before retention deleted the records, in which case they will be
			// rescued again.
			if log := i.c.Store.Log(s.Partition); log != nil && log.Number() == s.Log {
				one := rescuedRange{log: log, from: s.From, to: min(s.To, log.StartOffset())}
				if s.HasGap {
					one.gapEnd = one.to
				}
				r.ranges[s.Partition] = one
			}
		}
		for topic, v := range f.Values {
			h, _ := v.header()
			if one, ok := r.ranges[h.partition]; ok && h.offset < one.log.StartOffset() {
				r.put(topic, v)
			}
		}
	})
	if err != nil {
		i.c.Logger.Warn("mqtt: retained messages may be missing: their copies can't be read", incident.StateLost.Attr(), "error", err)
	}
	if len(i.c.Store.State().Get(inMemoryKey)) > 0 {
		i.c.Logger.Warn("mqtt: retained messages may be missing: they were only in memory when the gateway stopped", incident.StateLost.Attr())
	}
	r.changed = true
	r.needsRewrite = true
}

// put stores a value unless a newer one exists. It returns false if there is no space.
func (r *rescued) put(topic string, v value) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	old := r.values[topic]
	if !v.isNewer(old) {
		return true
	}
	bytes := r.bytes + table.SizeOf(topic, v) - table.SizeOf(topic, old)
	if bytes > MaxTableBytes {
		return false
	}
	r.values[topic] = v
	r.unsaved[topic] = v
	r.bytes = bytes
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

// addTo adds the messages in an offset range of a partition to found, unless found already holds newer ones.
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

// rangeFor returns the last rescued range of a log, which is empty if there is none.
func (r *rescued) rangeFor(log *segstore.Log) rescuedRange {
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
	r.changed = true
	chans.Wake(r.added)
}

// covers reports whether Rescue has read all of a partition's records in the range [from, to).
func (r *rescued) covers(p metadata.PartitionID, from, to int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	last := r.ranges[p]
	return max(last.from, last.gapEnd) <= from && to <= last.to
}

// endsAfter reports whether Rescue has read any of a partition's records at or after offset.
func (r *rescued) endsAfter(p metadata.PartitionID, offset int64) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return offset < r.ranges[p].to
}
