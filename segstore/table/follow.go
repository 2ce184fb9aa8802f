package table

import (
	"bytes"
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"sort"
	"strings"
	"time"

	"cistern/gossip/base/incident"
	"cistern/gossip/base/retry"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
	"cistern/segstore/replica/repair"
)

const (
	readBytes     = 256 << 10       // per read
	checkInterval = 5 * time.Second // how often to check whether segments need to be freed
)

// values is the content of a table up to some offset in its log. It is only modified by the goroutine that
// follows the log, with Table.mu held.
type values struct {
	log         *segstore.Log
	truncations uint64 // Log.Truncations when reading began
	next        int64  // offset of the next record to read
	byKey       map[string]entry
	bytes       int
	keys        []string // sorted keys of byKey; reset to nil when a key is added or deleted

	choose func(key string, old, new []byte) Choice // Config.Choose

	requested int64 // highest offset in any rewrite request; live values below it must be rewritten
	appended  int64 // bytes appended since that request
	oldest    int64 // offset of the oldest live value, or next if there is none
}

type entry struct {
	offset int64
	value  []byte
}

func (e entry) size(key string) int { return SizeOf(key, e.value) }

// set applies one record and reports whether the value of its key changed.
func (v *values) set(r *batch.Record) (changes bool) {
	if r.Key == nil {
		if len(r.Value) == 8 {
			v.requested = max(v.requested, min(int64(binary.BigEndian.Uint64(r.Value)), r.Offset))
			v.appended = 0
		}
		return false
	}
	key := string(r.Key)
	v.appended += int64(entryBytes + len(key) + len(r.Value)) // deletions count too
	old, known := v.byKey[key]
	choice := choose(v.choose, key, old.value, r.Value)
	if choice == Keep {
		return false
	}
	if known {
		v.bytes -= old.size(key)
		delete(v.byKey, key)
	}
	if known != (choice == Replace) {
		v.keys = nil
	}
	if choice == Remove {
		return known
	}
	e := entry{r.Offset, bytes.Clone(r.Value)}
	v.byKey[key] = e
	v.bytes += e.size(key)
	return !bytes.Equal(old.value, e.value)
}

// choose returns the effect of a new value. f is Config.Choose.
func choose(f func(key string, old, new []byte) Choice, key string, old, new []byte) Choice {
	choice := Replace
	if f != nil {
		choice = f(key, old, new)
	}
	if choice == Replace && len(new) == 0 {
		return Remove
	}
	return choice
}

// withPrefix returns the keys that start with prefix, sorted. Table.mu must be held.
func (v *values) withPrefix(prefix string) []string {
	if v.keys == nil {
		v.keys = slices.Sorted(maps.Keys(v.byKey))
	}
	first, _ := slices.BinarySearch(v.keys, prefix)
	n := sort.Search(len(v.keys)-first, func(i int) bool { return !strings.HasPrefix(v.keys[first+i], prefix) })
	return v.keys[first : first+n]
}

// findOldest recomputes v.oldest.
func (v *values) findOldest() {
	v.oldest = v.next
	for _, e := range v.byKey {
		v.oldest = min(v.oldest, e.offset)
	}
}

// Run reads new records and rewrites old values until ctx is canceled. It always returns nil.
func (t *Table) Run(ctx context.Context) error {
	tick := retry.NewTicker(checkInterval)
	defer tick.Stop()
	repaired, unwatchRepairs := t.c.Replicas.Repairer().WatchRepairs()
	defer unwatchRepairs()
	due := true
	for ctx.Err() == nil {
		appended, unwatch := t.watch()
		if t.follow() {
			t.compact(ctx, due)
		}
		due = false
		select {
		case <-ctx.Done():
		case <-appended:
		case <-repaired:
		case <-t.created:
		case <-tick.C:
			due = true
		}
		unwatch()
	}
	return nil
}

// watch returns a channel that receives a value when there may be more to read.
func (t *Table) watch() (appended <-chan struct{}, unwatch func()) {
	appended = nil
	unwatch = func() {}
	if t.c.Store.Log(t.id) == nil {
		appended, unwatch = t.c.Replicas.Watch()
	}
	if log := t.c.Store.Log(t.id); log != nil { // it may have just been created
		unwatch()
		return log.Watch()
	}
	return appended, unwatch
}

func (t *Table) newValues(log *segstore.Log, truncations uint64, start int64) *values {
	return &values{log: log, truncations: truncations, next: start, oldest: start, byKey: map[string]entry{}, choose: t.c.Choose}
}

// follow reads the log up to its high watermark and reports whether it succeeded.
func (t *Table) follow() bool {
	log := t.c.Store.Log(t.id)
	if log == nil {
		return false
	}
	v := cmp.Or(t.loading, t.values)
	t.loading = nil
	if truncations := log.Truncations(); log != v.log || truncations != v.truncations || v.next < log.StartOffset() {
		v = t.newValues(log, truncations, log.StartOffset())
	}
	reader := logreader.Reader{Log: log, MaxBytes: readBytes}
	for v.next < log.HighWatermark() {
		reader.Next = v.next
		gap := t.read(v, &reader)
		after := v
		if gap != nil {
			after = t.skipLost(v, gap)
		}
		if after == nil || reader.Err != nil {
			t.loading = v
			return false
		}
		v = after
	}
	if v != t.values {
		t.mu.Lock()
		defer t.mu.Unlock()
		for _, values := range []*values{t.values, v} {
			for key := range values.byKey {
				t.notify(key)
			}
		}
		t.values = v
		t.notifyChange()
	}
	return true
}

// syncHighWatermark implements Config.Monotonic. An error does not hold the new values back, because a
// failing disk must not keep a removed user valid.
func (t *Table) syncHighWatermark() {
	if !t.c.Monotonic || t.c.Replicas == nil {
		return
	}
	if err := t.c.Replicas.SyncHighWatermark(t.id); err != nil {
		t.c.Logger.Warn("the high watermark of a table can't be stored", "table", t.c.Name, "error", err)
	}
}

// notifyChange wakes the goroutines that are waiting for a change. t.mu must be held.
func (t *Table) notifyChange() {
	close(t.changed)
	t.changed = make(chan struct{})
}

// skipLost skips records that the disk has lost and no other replica has, and returns the values with which
// reading continues. If another replica may have the records, it fetches them and returns nil, leaving them for
// the next call to follow.
func (t *Table) skipLost(v *values, gap *logreader.Gap) *values {
	if errors.Is(gap.Cause, logreader.ErrDeleted) { // later records have their values, and follow starts over
		return nil
	}
	if lost, ok := errors.AsType[*segstore.CorruptError](gap.Cause); ok && t.c.Replicas != nil {
		repairer := t.c.Replicas.Repairer()
		if repairer.Repair(t.id, lost.FirstOffset, lost.LastOffset) != repair.Unrecoverable {
			return nil
		}
		if repairer.FirstNeeded(t.id, lost.FirstOffset) > lost.LastOffset {
			// The earlier records are obsolete too. Keeping them would revive the keys that the lost ones deleted.
			return t.newValues(v.log, v.truncations, lost.LastOffset+1)
		}
	}
	t.c.Logger.Error("values of a table may be lost or stale: its records are damaged, and can't be repaired", incident.StateLost.Attr(),
		"table", t.c.Name, "first", gap.From, "last", gap.To-1, "error", gap.Cause)
	t.mu.Lock()
	defer t.mu.Unlock()
	v.next = gap.To
	return v
}

// read applies the records of one read, up to the first gap, which it returns. It takes the lock once, so that
// nobody sees a part of a batch.
func (t *Table) read(v *values, reader *logreader.Reader) *logreader.Gap {
	records := reader.Step()
	t.syncHighWatermark() // after the read, so that it covers these records
	t.mu.Lock()
	defer t.mu.Unlock()
	defer t.notifyChange()
	defer func() { v.next = reader.Next }()
	for r, gap := range records {
		if gap != nil {
			return gap
		}
		if v.set(r) && v == t.values {
			t.notify(string(r.Key))
		}
	}
	return nil
}
