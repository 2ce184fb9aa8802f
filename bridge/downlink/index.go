package downlink

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"sync"

	"cistern/bridge/record"
	"cistern/gossip/base/chans"
)

// index organizes the table's entries by topic, so that a gate can find the commands before and after a local
// message. It lags slightly behind the table.
type index struct {
	moved chans.Watchers // woken when there is a new checkpoint

	mu       sync.RWMutex
	next     int64 // checkpoint.Next; the index has all entries below it
	unpinned int64 // checkpoint.Unpinned
	stale    int64 // checkpoint.Stale
	topics   map[int64]string
	byTopic  map[string][]*entry // sorted by offset; the entries are immutable
	fresh    []int64             // open commands that takeFresh has not returned yet
}

// followTable keeps the index up to date and wakes the goroutines that are waiting for table changes, until
// ctx is canceled.
func (d *Downlink) followTable(ctx context.Context) {
	for key := range d.c.Table.Changes(ctx) {
		if offset, ok := parseOffset(key, entryPrefix); ok {
			e := d.entry(offset)
			d.index.set(offset, e)
			d.claims.entryChanged(offset, e)
		}
		if offset, ok := parseOffset(key, noticePrefix); ok {
			d.claims.resume(offset)
			chans.Wake(d.ledgerWork)
		}
		switch {
		case key == checkpointKey:
			d.followCheckpoint()
		case strings.HasPrefix(key, timePrefix):
			chans.Wake(d.clock.work)
		}
	}
}

// followCheckpoint advances the index to the table's checkpoint. It reads the new entries itself, because
// Table.Changes yields keys in no particular order.
func (d *Downlink) followCheckpoint() {
	c, err := d.checkpoint()
	if err != nil {
		return // the ledger and the reader report it
	}
	const maxLookups = 4096 // beyond this, reading all entries is faster
	if from := d.index.end(); c.Next-from > maxLookups {
		for key, value := range d.c.Table.Range(entryPrefix) {
			offset, _ := parseOffset(key, entryPrefix)
			d.index.set(offset, decodeEntry(offset, value))
		}
	} else {
		for offset := from; offset < c.Next; offset++ {
			d.index.set(offset, d.entry(offset))
		}
	}
	d.index.mu.Lock()
	d.index.next = c.Next
	d.index.unpinned = c.Unpinned
	d.index.stale = c.Stale
	d.index.mu.Unlock()
	d.pin()
	d.index.moved.Wake()
}

// pin keeps this gateway's replica from deleting the records of commands that are pending or have no entry
// yet.
func (d *Downlink) pin() {
	log := d.c.Store.Log(commandsPartition)
	if log == nil || (d.c.Source == nil && !d.c.Table.Exists()) {
		return
	}
	d.index.mu.RLock()
	defer d.index.mu.RUnlock()
	log.Pin(d.index.unpinned)
}

// set replaces the entry at offset, or removes it if e is nil.
func (idx *index) set(offset int64, e *entry) {
	idx.mu.Lock()
	defer idx.mu.Unlock()
	topic, known := idx.topics[offset]
	if known {
		all := idx.byTopic[topic]
		i := lowerBound(all, offset)
		if e != nil && e.Topic == topic && e.After == all[i].After {
			e.barrier = all[i].barrier
			all[i] = e
			return
		}
		idx.byTopic[topic] = slices.Delete(all, i, i+1)
		delete(idx.topics, offset)
		if len(all) == 1 {
			delete(idx.byTopic, topic)
		}
	}
	if e == nil || e.StoredAt == 0 {
		return
	}
	e.barrier = record.ParseBarrier(e.After)
	all := idx.byTopic[e.Topic]
	idx.topics[offset] = e.Topic
	idx.byTopic[e.Topic] = slices.Insert(all, lowerBound(all, offset), e)
	if e.isOpen() && !e.Retain {
		idx.fresh = append(idx.fresh, offset)
	}
}

// lowerBound returns the index of the first entry at or above offset.
func lowerBound(sorted []*entry, offset int64) int {
	i, _ := slices.BinarySearchFunc(sorted, offset, func(e *entry, offset int64) int { return cmp.Compare(e.offset, offset) })
	return i
}

// end returns the offset below which every command has an entry.
func (idx *index) end() int64 {
	idx.mu.RLock()
	defer idx.mu.RUnlock()
	return idx.next
}

// isStale reports whether a retained command comes from a restored disk image.
func (idx *index) isStale(offset int64) bool {
	idx.mu.RLock()
	defer idx.mu.RUnlock()
	return offset < idx.stale
}

// from returns up to n commands on a topic, starting at offset, along with the result of end.
func (idx *index) from(topic string, offset int64, n int) (entries []*entry, end int64) {
	idx.mu.RLock()
	defer idx.mu.RUnlock()
	all := idx.byTopic[topic]
	all = all[lowerBound(all, offset):]
	return slices.Clone(all[:min(n, len(all))]), idx.next
}

// takeFresh returns the commands that have become open since the last call.
func (idx *index) takeFresh() (offsets []int64) {
	idx.mu.Lock()
	defer idx.mu.Unlock()
	offsets = idx.fresh
	idx.fresh = nil
	return offsets
}
