package kept

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sort"

	"cistern/agent/api"
	"cistern/bridge/drain"
	"cistern/gossip/base/fault"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
	"cistern/segstore/table"
)

// A retry of dead letters presents those of one partition to the drain as a log of their own, with a cursor in the table. Every
// gateway derives the same log and the same producer ID from the letters, so any of them can continue it, exactly once.
//
//	end marked ─▶ cursor saved ─▶ sent ─▶ cursor at the end ─▶ marked as retried, cursor deleted

// cursorPrefix starts the table's keys for the cursors of retries. It is followed by drain.StateKey.
const cursorPrefix = "cursor/"

// StartRetry starts to resend the letters of the selected partitions, and returns their numbers. It changes nothing for a partition
// whose retry is in progress.
func (l *Letters) StartRetry(ctx context.Context, selection api.RetryRequest) (started []api.Retry, err error) {
	log, err := l.catchUp(ctx, 0)
	if log == nil {
		return nil, err
	}
	x, unlock := l.current()
	end := encode(positionAt(log, x.end))
	records := map[metadata.PartitionID]int64{}
	for _, one := range l.waiting(x) {
		if !one.isDamaged && selection.Selects(one.origin) {
			records[one.origin] += one.count()
		}
	}
	running := l.retries(x)
	unlock()
	var changes []table.Change
	for _, p := range slices.SortedFunc(maps.Keys(records), metadata.PartitionID.Compare) {
		if i := slices.IndexFunc(running, func(r *Retry) bool { return r.Origin == p }); i >= 0 {
			records[p] = running[i].EndOffset() - running[i].sent()
		} else {
			changes = append(changes, table.Change{Key: retryEndKey + p.String(), Value: end})
		}
		started = append(started, api.Retry{Partition: p.String(), Records: records[p]})
	}
	return started, l.put(ctx, changes)
}

// put writes to the table.
func (l *Letters) put(ctx context.Context, changes []table.Change) error {
	if len(changes) == 0 {
		return nil
	}
	ctx, cancel := l.withTimeout(ctx)
	defer cancel()
	l.cfg.Table.PutAll(ctx, changes)
	for _, c := range changes {
		if c.Err != nil {
			return fault.OutcomeUnknown.Errorf("the site has not acknowledged the change: %w", c.Err)
		}
	}
	return nil
}

// Skip implements api.SkipDrain for metadata.DLQStream. It deletes all letters, so their number takes the place of the offset: it
// deletes none if there are more than req.To. That also ends all retries.
func (l *Letters) Skip(ctx context.Context, req api.SkipRequest) (api.SkipResponse, error) {
	log, err := l.catchUp(ctx, 0)
	if log == nil {
		return api.SkipResponse{}, err
	}
	x, unlock := l.current()
	changes := []table.Change{{Key: deletedKey, Value: encode(positionAt(log, x.end))}}
	var records int64
	for _, one := range l.unsent(x) {
		records += one.count()
	}
	unlock()
	response := api.SkipResponse{Next: records, Records: records}
	switch {
	case req.DryRun || records == 0:
		return response, nil
	case req.To != api.SkipToEnd && records > req.To:
		return api.SkipResponse{}, fault.Conflict.Errorf("the dead-letter queue has %d records now: none were deleted; repeat the command", records)
	}
	for key := range l.cfg.Table.Range(cursorPrefix) {
		changes = append(changes, table.Change{Key: key})
	}
	return response, l.put(ctx, changes)
}

// unsent is like waiting, without the letters that a retry in progress has sent.
func (l *Letters) unsent(x *index) []*letter {
	isSent := map[*letter]bool{}
	for _, r := range l.retries(x) {
		for _, one := range r.letters[:r.find(r.sent())] {
			isSent[one] = true
		}
	}
	return slices.DeleteFunc(l.waiting(x), func(one *letter) bool { return isSent[one] })
}

// Retries returns the retries that are in progress.
func (l *Letters) Retries() []*Retry {
	x, unlock := l.current()
	defer unlock()
	return l.retries(x)
}

func (l *Letters) retries(x *index) (all []*Retry) {
	byOrigin := map[metadata.PartitionID]*Retry{}
	for _, one := range l.waiting(x) {
		r := byOrigin[one.origin]
		if r == nil {
			value, _ := l.cfg.Table.Get(retryEndKey + one.origin.String())
			r = &Retry{Origin: one.origin, queue: l, log: x.log, end: decode[position](value)}
			byOrigin[one.origin] = r
			all = append(all, r)
		}
		// A replica that lacks some of the letters would derive another producer ID.
		hasAll := r.end.Offset <= x.end && r.end.Epoch <= x.log.LastEpoch()
		if hasAll && !one.isDamaged && one.offset < r.end.in(x.log) {
			r.letters = append(r.letters, one)
			r.ends = append(r.ends, r.EndOffset()+one.count())
		}
	}
	all = slices.DeleteFunc(all, func(r *Retry) bool { return len(r.letters) == 0 })
	for _, r := range all {
		hash := sha256.New()
		for _, one := range r.letters {
			fmt.Fprintln(hash, one.offset, one.branch, one.records)
		}
		r.hash = binary.BigEndian.Uint64(hash.Sum(nil))
	}
	return all
}

// Retry holds the letters of one partition that are being resent, numbered from 0. It implements drain.Log.
type Retry struct {
	Origin metadata.PartitionID

	queue   *Letters
	log     *segstore.Log
	end     position
	letters []*letter
	ends    []int64 // for each letter, the offset after its last record
	hash    uint64  // of the letters; copies of a disk get the same one only if they have the same records
}

// Partition implements drain.Log. The name is never reused.
func (r *Retry) Partition() metadata.PartitionID {
	return metadata.PartitionID{Stream: metadata.RetryName(fmt.Sprintf("%016x", r.hash), r.Origin.Stream), Partition: r.Origin.Partition}
}

// StartOffset implements drain.Log.
func (r *Retry) StartOffset() int64 { return 0 }

// HighWatermark implements drain.Log.
func (r *Retry) HighWatermark() int64 { return r.EndOffset() }

// EndOffset implements drain.Log.
func (r *Retry) EndOffset() int64 { return r.baseOf(len(r.ends)) }

// EndOffsetForEpoch implements drain.Log. All records are in epoch 0.
func (r *Retry) EndOffsetForEpoch(epoch int32) (int32, int64) {
	if epoch < 0 {
		return -1, -1
	}
	return 0, r.EndOffset()
}

// Watch implements drain.Log. A retry never grows.
func (r *Retry) Watch() (moved <-chan struct{}, cancel func()) { return nil, func() {} }

// baseOf returns the offset of the first record of letter i.
func (r *Retry) baseOf(i int) int64 {
	if i == 0 {
		return 0
	}
	return r.ends[i-1]
}

// find returns the index of the letter that has the record at an offset.
func (r *Retry) find(offset int64) int {
	return sort.Search(len(r.ends), func(i int) bool { return r.ends[i] > offset })
}

// Read implements drain.Log.
func (r *Retry) Read(offset int64, buf []byte, maxSize int) ([]byte, error) {
	first := r.find(offset)
	limit := len(buf) + maxSize
	for i := first; i < len(r.letters) && (i == first || len(buf)+r.letters[i].bytes <= limit); i++ {
		stored, err := logreader.RecordAt(repaired{r.log, r.queue.cfg}, r.letters[i].offset)
		switch {
		case stored == nil && i > first:
			return buf, nil
		case err != nil:
			return buf, err
		case stored == nil:
			return buf, &segstore.CorruptError{Stream: metadata.DLQStream, FirstOffset: r.baseOf(i), LastOffset: r.ends[i] - 1, Cause: errors.New("the dead letter is gone")}
		}
		batch.Stamp(stored.Value, r.baseOf(i), 0)
		buf = append(buf, stored.Value...)
	}
	return buf, nil
}

// FirstCursor returns the cursor with which the drain begins the retry, without a target.
func (r *Retry) FirstCursor() drain.Cursor {
	c := drain.NewCursor(0)
	c.LogEpoch = drain.EpochOrphaned
	c.Seed = drain.ProducerIDFrom(binary.BigEndian.AppendUint64(nil, r.hash))
	c.Producer = c.Seed
	return c
}

// sent returns the number of records that the stored cursor has passed.
func (r *Retry) sent() int64 {
	offset, _ := drain.DrainedOffset(r.queue.Cursor(drain.StateKey(r.Partition())), r) // 0 without a cursor
	return offset
}

// Finish is called when the drain has passed all records. Those that were rejected again are new letters.
func (r *Retry) Finish(ctx context.Context) error {
	return r.queue.put(ctx, []table.Change{
		{Key: retriedKey + r.Origin.String(), Value: encode(r.end)},
		{Key: cursorPrefix + drain.StateKey(r.Partition())},
	})
}

// Cursor returns the stored cursor of a retry, or nil. key is its drain.StateKey.
func (l *Letters) Cursor(key string) []byte {
	value, _ := l.cfg.Table.Get(cursorPrefix + key)
	return value
}

// PutCursor stores the cursor of a retry on all in-sync replicas.
func (l *Letters) PutCursor(ctx context.Context, key string, value []byte) error {
	return l.put(ctx, []table.Change{{Key: cursorPrefix + key, Value: value}})
}
