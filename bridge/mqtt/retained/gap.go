package retained

import (
	"context"
	"encoding/binary"
	"maps"
	"slices"
	"time"

	"cistern/gossip/base/incident"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/table"
)

// A leader has a gap if retention has deleted records that it could not rescue: its disk had damaged them, or it was
// offline during a burst and started its log at the previous leader's start offset. It writes the end of the gap to the
// table, ahead of its position, and waits. A gateway that has the records or their rescued messages then updates the
// table in its place. If none does, the leader reports a loss and skips the gap. Gateways that return later see the end
// of the gap, and write their rescued messages instead of assuming that the table covers them.

const (
	gapTimeout     = 30 * time.Second // how long a leader waits at a gap; enough for three writes on slow disks
	fillRetryDelay = time.Minute      // delay after bridgeGap or fillGap fails
)

// gapKey returns the table key that stores the end of a partition's most recent gap.
func gapKey(p metadata.PartitionID) string { return positionKey(p) + "/gap" }

func gapChange(p metadata.PartitionID, end int64) table.Change {
	return table.Change{Key: gapKey(p), Value: binary.BigEndian.AppendUint64(nil, uint64(end))}
}

// gapEnd returns the offset below which a leader has skipped records of a partition, or 0.
func (i *Index) gapEnd(p metadata.PartitionID) int64 {
	if v, ok := i.c.Table.Get(gapKey(p)); ok && len(v) == 8 {
		return int64(binary.BigEndian.Uint64(v))
	}
	return 0
}

// findGap returns the end of the records that an update starting at from has to skip, or 0 if there are none.
func (i *Index) findGap(log *segstore.Log, from int64) int64 {
	if _, known := i.position(log.Partition()); !known {
		from = 0
	}
	if start := log.StartOffset(); from < start && !i.rescued.covers(log.Partition(), from, start) {
		return start
	}
	return 0
}

// announceGap writes the end of the gap at g.next to the table, if there is one. mustWait is true until gapTimeout has
// passed.
func (i *Index) announceGap(ctx context.Context, log *segstore.Log, g *progress) (mustWait bool, err error) {
	end := i.findGap(log, g.next)
	if end == 0 {
		return false, nil
	}
	if p := log.Partition(); end > i.gapEnd(p) {
		ctx, cancel := context.WithTimeout(ctx, putTimeout)
		defer cancel()
		if err := i.putAll(ctx, []table.Change{gapChange(p, end)}); err != nil {
			return false, err
		}
	}
	if g.gapAt.IsZero() {
		g.gapAt = time.Now()
	}
	return time.Since(g.gapAt) < gapTimeout, nil
}

// bridgeGap writes the next chunk of the gap at which the partition's leader is waiting, if there is one and this
// gateway has all of its records.
func (i *Index) bridgeGap(ctx context.Context, log *segstore.Log) error {
	p := log.Partition()
	end := i.gapEnd(p)
	if end == 0 || log.HighWatermark() < end {
		return nil
	}
	from := max(0, i.committedPosition(p))
	if from >= end || i.findGap(log, from) > 0 {
		return nil
	}
	found, next, err := i.collect(p, repairingLog{log, i}, from, end)
	if err != nil {
		return err
	}
	i.rescued.addTo(found, p, from, next)
	maps.DeleteFunc(found, func(topic string, v value) bool { return !i.needsWrite(topic, v) })
	ctx, cancel := context.WithTimeout(ctx, putTimeout)
	defer cancel()
	if err := i.putMessages(ctx, found, positionChange(p, from)); err != nil {
		return err
	}
	return i.putAll(ctx, []table.Change{positionChange(p, min(next, end))})
}

// mayFill reports whether the range may contain messages from a gap that fillGaps has not checked yet.
func (r rescuedRange) mayFill(gapEnd int64) bool { return max(r.from, r.checkedGap) < gapEnd }

// fillGaps writes the messages that a leader is waiting for or has skipped. It backs off after an error, since each
// attempt reads the log.
func (i *Index) fillGaps(ctx context.Context) {
	if time.Now().Before(i.fillRetryAt) {
		return
	}
	for _, log := range i.c.Store.Logs() {
		if err := i.bridgeGap(ctx, log); err != nil && ctx.Err() == nil {
			i.fillRetryAt = time.Now().Add(fillRetryDelay)
			i.c.Logger.Warn("mqtt: retained messages that a leader lacks can't be written yet", "partition", log.Partition().String(), "error", err)
		}
	}
	for _, r := range i.rescued.allRanges() {
		p := r.log.Partition()
		position := i.committedPosition(p)
		end := i.gapEnd(p)
		due := r.mayFill(end) && position >= end
		if !due || r.log.HighWatermark() < position { // the local replica is still catching up
			continue
		}
		switch err := i.fillGap(ctx, r, position); {
		case err == nil:
			i.rescued.markGapChecked(p, end)
			i.cleanUpRescued()
		case ctx.Err() == nil:
			i.fillRetryAt = time.Now().Add(fillRetryDelay)
			i.c.Logger.Warn("mqtt: retained messages that a leader skipped can't be restored yet", incident.TaskFailed.Attr(),
				"partition", p.String(), "error", err)
		}
	}
}

// fillGap writes the range's messages below position that are missing from the table, unless a later record
// has replaced or deleted them.
func (i *Index) fillGap(ctx context.Context, r rescuedRange, position int64) error {
	p := r.log.Partition()
	missing := map[string]value{}
	i.rescued.addTo(missing, p, r.from, position)
	maps.DeleteFunc(missing, func(topic string, v value) bool { return !i.needsWrite(topic, v) })
	for next := r.to; next < r.log.HighWatermark() && len(missing) > 0; {
		later, after, err := i.collect(p, repairingLog{r.log, i}, next, r.log.HighWatermark())
		if err != nil {
			return err
		}
		maps.DeleteFunc(missing, func(topic string, v value) bool { return later[topic] != nil && later[topic].isNewer(v) })
		next = after
	}
	// Unless all later records are available, a deleted message could reappear. The leader has already
	// reported the loss.
	if hasLaterRecords := r.gapEnd == 0 && r.log.StartOffset() <= r.to; !hasLaterRecords || len(missing) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, putTimeout)
	defer cancel()
	return i.putMessages(ctx, missing, positionChange(p, r.from)) // makes the leader reread the newer records; see Ordering in doc.go
}

func (r *rescued) allRanges() []rescuedRange {
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Collect(maps.Values(r.ranges))
}

func (r *rescued) markGapChecked(p metadata.PartitionID, gapEnd int64) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if one, ok := r.ranges[p]; ok {
		one.checkedGap = gapEnd
		r.ranges[p] = one
	}
}
