package retained

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/record"
	"cistern/gossip/base/incident"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/logreader"
	"cistern/segstore/table"
)

const (
	// A partition's leader updates the table after updateInterval, or once updateBytes have been written to
	// all logs combined since the last update. A gateway's first subscriber has to read the log from that
	// point on.
	updateBytes    = 4 << 20
	updateInterval = 10 * time.Minute
	checkInterval  = time.Second // how often to check whether an update is due

	retentionDivisor = 4 // for streams with short retention, the interval is at most the retention divided by this

	readBytes        = 256 << 10 // per read of the log
	collectBytes     = 1 << 20   // size of the retained messages that are written together
	putTimeout       = 30 * time.Second
	lastWriteTimeout = 2 * time.Second  // for messages that are still only in memory at shutdown
	minBackoff       = 10 * time.Second // initial backoff after an error
	sweepInterval    = time.Hour        // how often expired messages are deleted
	pruneInterval    = time.Minute      // how often prune runs if no position changes
)

// errUnreachable is returned while changes are held on this gateway because it cannot reach the table's
// leader.
var errUnreachable = errors.New("the leader of the table can't be reached")

// progress tracks the table updates for one partition.
type progress struct {
	next    int64     // the next offset to read
	saved   int64     // the position stored in the table, or -1 if unknown
	savedAt int64     // total bytes written to disk when it was stored
	since   time.Time // when a record at or after next was first seen; zero if there is none
	written int64     // total bytes written to disk at that time
	gapAt   time.Time // when the update began to wait at a gap; zero if it is not waiting. See gap.go.

	// inherited is the log's end offset when this gateway became its leader. Records below it are processed
	// without waiting for the interval, because a replica whose log began at the previous leader's start
	// offset lacks some of them.
	inherited int64

	// Retry state after an error.
	backoff retry.Backoff
	retryAt time.Time // time of the next attempt
	logged  string    // the last error that was logged
}

// Run updates the table with the retained messages of the partitions that this gateway leads, until ctx is
// canceled. It always returns nil.
func (i *Index) Run(ctx context.Context) error {
	var writer sync.WaitGroup
	defer writer.Wait()
	writer.Go(func() { i.writeUnstored(ctx) })
	swept := time.Now()
	pruned := time.Time{}
	var positions []byte
	for ctx.Err() == nil {
		for _, log := range i.c.Store.Logs() {
			i.updateIfDue(ctx, log)
		}
		now := i.positions()
		isPruneDue := !bytes.Equal(now, positions) || time.Since(pruned) >= pruneInterval
		if isPruneDue {
			positions = now
			pruned = time.Now()
			i.prune()
		}
		i.fillGaps(ctx)
		if time.Since(swept) >= sweepInterval {
			swept = time.Now()
			i.sweep(ctx)
		}
		select {
		case <-time.After(retry.UntilNext(checkInterval)):
		case <-i.rescued.added:
		case <-ctx.Done():
		}
	}
	i.putRescued(ctx)
	i.cleanUpRescued()
	return nil
}

// putRescued makes a final attempt at shutdown to write the rescued messages to the table, since the next
// leader may not have them.
func (i *Index) putRescued(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lastWriteTimeout)
	defer cancel()
	for _, log := range i.c.Store.Logs() {
		g := i.led[log.Partition()]
		if g != nil && i.rescued.endsAfter(log.Partition(), g.saved) {
			g.retryAt = time.Time{}
			i.updateIfDue(ctx, log)
		}
	}
}

// leads reports whether this gateway updates the table for a partition.
func (i *Index) leads(p metadata.PartitionID) bool {
	return !metadata.IsReserved(p.Stream) && (i.c.Leads == nil || i.c.Leads(p))
}

// updateIfDue updates the table for one partition if an update is due.
func (i *Index) updateIfDue(ctx context.Context, log *segstore.Log) {
	p := log.Partition()
	if !i.leads(p) {
		delete(i.led, p)
		return
	}
	g := i.led[p]
	if g == nil {
		g = &progress{saved: -1, inherited: log.EndOffset(), backoff: retry.Backoff{Min: minBackoff, Max: updateInterval}}
		i.led[p] = g
	}
	if !i.isDue(log, g) || ctx.Err() != nil {
		return
	}
	err := i.update(ctx, log, g)
	if err == nil || ctx.Err() != nil {
		g.logged = ""
		g.backoff.Reset()
		return
	}
	g.retryAt = time.Now().Add(g.backoff.Next())
	if text := err.Error(); text != g.logged {
		g.logged = text
		i.c.Logger.Warn("mqtt: cannot update the table of retained messages, so new subscribers have to read more of the log", "partition", p.String(), "error", err)
	}
}

func (i *Index) isDue(log *segstore.Log, g *progress) bool {
	now := time.Now()
	if now.Before(g.retryAt) {
		return false
	}
	position, known := i.position(log.Partition())
	rescued := i.rescued.rangeFor(log)
	if !known && rescued.to > 0 { // the log now starts after messages that never reached the table
		position = rescued.from
	}
	if g.saved < 0 || (known && position != g.saved) { // another gateway was the leader, or its update arrived late
		g.next = position
		g.saved = position
		g.gapAt = time.Time{}
		return position != log.HighWatermark()
	}
	if g.saved < min(rescued.to, log.HighWatermark()) { // gateways keep their rescued messages until the position has passed them
		if rescued.gapEnd <= g.saved { // otherwise not all of the records can be read again
			g.next = g.saved
		}
		return true
	}
	if log.HighWatermark() <= g.next {
		return false
	}
	if !g.gapAt.IsZero() {
		return true
	}
	if g.next < g.inherited { // a new leader's high watermark may only just have reached the inherited records
		return true
	}
	written := i.c.Store.Stats().BytesWritten
	if g.since.IsZero() {
		g.since = now
		g.written = written
	}
	interval := updateInterval
	if c, ok := i.c.Store.Stream(log.Partition().Stream); ok && c.RetentionTime > 0 {
		interval = min(interval, c.RetentionTime/retentionDivisor)
	}
	return now.Sub(g.since) >= interval || written-g.written >= updateBytes
}

// update reads a partition's log up to the high watermark, and writes the last retained message of
// each topic to the table.
func (i *Index) update(ctx context.Context, log *segstore.Log, g *progress) error {
	if g.next > log.EndOffset() {
		if err := i.reset(ctx, log, g); err != nil {
			return err
		}
	}
	if g.saved < min(g.next, i.rescued.rangeFor(log).gapEnd) { // these were read before they were damaged
		if err := i.put(ctx, log.Partition(), g, nil, g.next); err != nil {
			return err
		}
	}
	for g.next < log.HighWatermark() && ctx.Err() == nil {
		start := log.StartOffset()
		if mustWait, err := i.announceGap(ctx, log, g); mustWait || err != nil {
			return err
		}
		// Retention may open a gap during the read. That must be announced first too, since another gateway may fill it.
		isUnannounced := false
		found, next, err := collectReadable(log.Partition(), repairingLog{log, i}, g.next, log.HighWatermark(), func(gap *logreader.Gap) {
			if errors.Is(gap.Cause, logreader.ErrDeleted) && i.findGap(log, gap.From) > start {
				isUnannounced = true
			} else {
				i.warnIfLost(log.Partition(), gap)
			}
		})
		if err != nil {
			return err
		}
		if isUnannounced {
			continue
		}
		i.rescued.addTo(found, log.Partition(), g.next, next)
		if err := i.put(ctx, log.Partition(), g, found, next); err != nil {
			return err
		}
	}
	g.since = time.Time{}
	return ctx.Err()
}

// repairingLog is a local log whose damaged records are read as a subscriber would, which fetches them from other replicas.
type repairingLog struct {
	*segstore.Log
	index *Index
}

func (l repairingLog) Read(offset int64, buf []byte, maxSize int) ([]byte, error) {
	out, err := l.Log.Read(offset, buf, maxSize)
	if _, isDamaged := errors.AsType[*segstore.CorruptError](err); !isDamaged {
		return out, err
	}
	replicated, err := l.index.c.Logs(l.Partition())
	if err != nil {
		return buf, err
	}
	return replicated.Read(offset, buf, maxSize)
}

// collector gathers the last retained message of each topic in part of a log.
type collector struct {
	last    map[string]value // by topic
	bytes   int              // size of last
	records batch.RawReader
}

// collect returns the last retained message of each topic in a chunk of the log that starts at from. next is
// the offset after that chunk, which may be less than end or slightly beyond it.
func (i *Index) collect(p metadata.PartitionID, log fanout.Log, from, end int64) (found map[string]value, next int64, err error) {
	return collectReadable(p, log, from, end, func(gap *logreader.Gap) { i.warnIfLost(p, gap) })
}

func (i *Index) warnIfLost(p metadata.PartitionID, gap *logreader.Gap) {
	if !i.rescued.covers(p, gap.From, gap.To) {
		i.c.Logger.Warn("mqtt: retained messages may be missing: their records can't be read", incident.StateLost.Attr(),
			"partition", p.String(), "first", gap.From, "last", gap.To-1, "error", gap.Cause)
	}
}

// collectReadable is like collect, but leaves it to onGap to deal with the records that have been lost or deleted.
func collectReadable(p metadata.PartitionID, log fanout.Log, from, end int64, onGap func(*logreader.Gap)) (found map[string]value, next int64, err error) {
	c := collector{last: map[string]value{}}
	reader := logreader.Reader{Log: log, Next: from, MaxBytes: readBytes, Select: c.mayHaveRetained}
	for reader.Next < min(end, log.HighWatermark()) && c.bytes < collectBytes {
		for r, gap := range reader.Step() {
			if gap != nil {
				onGap(gap)
			} else if r.IsRetained() && !record.IsCopy(r) && record.IsTopic(record.TopicOf(r)) {
				c.add(record.FromRecord(p, r, record.TopicOf(r)))
			}
		}
		if reader.Err != nil {
			return nil, 0, reader.Err
		}
	}
	return c.last, reader.Next, nil
}

// mayHaveRetained reports whether a batch is worth decoding. Every record passes through here, and most are not
// retained. The header says so for the batches that gateways compress. The others, including those of Kafka
// clients and of earlier versions, are searched for the name of the record header.
func (c *collector) mayHaveRetained(b *logreader.Batch) bool {
	if b.NoneRetained() {
		return false
	}
	isDamaged := c.records.Reset(b.Encoded, batch.MaxDecodedBytes) != nil // the reader turns it into a gap
	return isDamaged || c.records.Contains(record.HeaderRetain)
}

func (c *collector) add(m *record.Message) {
	v := encode(m, kindOf(m))
	c.bytes += len(m.Topic) + len(v) - len(c.last[m.Topic])
	c.last[m.Topic] = v
}

// put writes messages to the table, followed by the new position. To limit flash wear, a position without any
// messages is written only after updateBytes, or if retention has passed the old position.
func (i *Index) put(ctx context.Context, p metadata.PartitionID, g *progress, found map[string]value, next int64) error {
	ctx, cancel := context.WithTimeout(ctx, putTimeout)
	defer cancel()
	omitted := map[string]value{}
	for topic, v := range found {
		if !i.needsWrite(topic, v) {
			omitted[topic] = v
			delete(found, topic)
		}
	}
	written := i.c.Store.Stats().BytesWritten
	hasMessages := len(found) > 0
	if hasMessages {
		if err := i.putMessages(ctx, found, positionChange(p, g.next)); err != nil {
			return err
		}
	}
	isOvertaken := !g.gapAt.IsZero() || i.rescued.endsAfter(p, g.saved)
	if hasMessages || isOvertaken || written-g.savedAt >= updateBytes {
		if err := i.putAll(ctx, []table.Change{positionChange(p, next)}); err != nil {
			return err
		}
		if now, known := i.position(p); !known || now != next {
			return errUnreachable
		}
		// The local table may have been missing the previous leader's last update. It now includes every
		// update that preceded this one.
		maps.DeleteFunc(omitted, func(topic string, v value) bool { return !i.needsWrite(topic, v) })
		// A late update may also have come between the two writes, and the second one has then hidden it.
		for topic, v := range found {
			if old, stored := i.c.Table.Get(topic); stored && v.isNewer(old) && i.needsWrite(topic, v) {
				omitted[topic] = v
			}
		}
		if len(omitted) > 0 {
			return i.put(ctx, p, g, omitted, next)
		}
		g.saved = next
		g.savedAt = written
		g.gapAt = time.Time{}
	}
	g.next = next
	return nil
}

// putMessages writes messages, keyed by topic, to the table. Each write starts with the position from which
// they were read, if given. A write that arrives late therefore moves the position back, and the new leader
// rereads all later records; see Ordering in doc.go.
func (i *Index) putMessages(ctx context.Context, found map[string]value, position ...table.Change) error {
	freeing := i.freeSpace(found)
	small := []table.Change{}
	writes := [][]table.Change{freeing}
	for topic, v := range found {
		if len(v) > maxSmallBytes { // two of them may not fit in one segment
			writes = append(writes, []table.Change{{Key: topic, Value: v}})
		} else {
			small = append(small, i.changeFor(topic, v))
		}
	}
	for _, changes := range append(writes, small) {
		if len(changes) == 0 {
			continue
		}
		if err := i.putAll(ctx, slices.Concat(position, changes)); err != nil {
			return err
		}
	}
	return nil
}

// reportInLog reports a message for which the table holds only the location.
func (i *Index) reportInLog(topic string) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.reportProblem(topic, "is kept only for its stream's retention period: "+reasonNoSpace)
}

// isNoSpace reports whether the table rejected a value because of its size.
func isNoSpace(err error) bool {
	return errors.Is(err, table.ErrFull) || errors.Is(err, table.ErrTooLarge) || errors.Is(err, ingest.ErrTooLarge)
}

func positionChange(p metadata.PartitionID, offset int64) table.Change {
	return table.Change{Key: positionKey(p), Value: binary.BigEndian.AppendUint64(nil, uint64(offset))}
}

// needsWrite reports whether v must be written to the table.
func (i *Index) needsWrite(topic string, v value) bool {
	old, stored := i.c.Table.Get(topic)
	p, _ := v.header()
	switch {
	case !stored:
		return p.kind != kindDeleted || i.isSpread(topic, p)
	case !v.isNewer(old):
		return false
	}
	return i.isSpread(topic, p) || !v.repeats(old)
}

// isSpread reports whether a topic's messages may be in several partitions. The leaders of those partitions
// compare their messages against the table, so it must always hold the newest one, even if that is a deletion
// or a repeat.
func (i *Index) isSpread(topic string, h valueHeader) bool {
	if h.flags&flagUnstored != 0 { // it bypassed the log, whose leader may not have written the older messages yet
		return true
	}
	return i.c.IsSplit != nil && i.c.IsSplit(topic)
}

// changeFor returns the table change that stores v.
func (i *Index) changeFor(topic string, v value) table.Change {
	if p, _ := v.header(); p.kind == kindDeleted && !i.isSpread(topic, p) {
		v = nil
	}
	return table.Change{Key: topic, Value: v}
}

// putAll writes changes to the table. Messages that do not fit are evicted.
func (i *Index) putAll(ctx context.Context, changes []table.Change) error {
	i.c.Table.PutAll(ctx, changes)
	var rejected []table.Change
	for _, c := range changes {
		switch {
		case c.Err == nil:
		case !isPosition(c.Key) && len(c.Value) > 0 && isNoSpace(c.Err):
			rejected = append(rejected, i.evict(c.Key, c.Value, c.Err.Error()))
		default:
			return c.Err
		}
	}
	if rejected == nil {
		return nil
	}
	return i.putAll(ctx, rejected) // overwrite the older messages on these topics
}

// reset handles a log that ends before the position in the table, either because its stream was removed and
// re-created or because the disk lost records. The messages stay in the table, but their offset is set to -1
// so that every record in the log is newer.
func (i *Index) reset(ctx context.Context, log *segstore.Log, g *progress) error {
	start := log.StartOffset()
	changes := []table.Change{positionChange(log.Partition(), start), {Key: gapKey(log.Partition())}}
	for topic, v := range i.c.Table.Range("") {
		if isPosition(topic) {
			continue
		}
		if p, rest := value(v).header(); p.kind != 0 && p.partition == log.Partition() && p.offset >= log.EndOffset() {
			p.offset = -1
			changes = append(changes, table.Change{Key: topic, Value: append(p.append(nil), rest...)})
		}
	}
	if err := i.putAll(ctx, changes); err != nil {
		return err
	}
	g.next = start
	g.saved = start
	g.gapAt = time.Time{}
	return nil
}

// sweep deletes messages that have expired, or whose records have been deleted by retention, in the
// partitions that this gateway leads.
func (i *Index) sweep(ctx context.Context) {
	var changes []table.Change
	ends := map[expiring]time.Time{}
	for topic, v := range i.c.Table.Range("") {
		if !isPosition(topic) && i.canDelete(topic, v, ends) {
			changes = append(changes, table.Change{Key: topic})
		}
	}
	i.expiries = ends
	if changes == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, putTimeout)
	defer cancel()
	if err := i.putAll(ctx, changes); err != nil {
		i.c.Logger.Warn("mqtt: failed to delete expired retained messages", "error", err)
	}
}

// expiring identifies a message that has an expiry interval and was published before the clock was set. Its
// interval starts when a sweep first finds it.
type expiring struct {
	topic  string
	offset int64
}

// canDelete reports whether a message in the table can be deleted.
func (i *Index) canDelete(topic string, v value, ends map[expiring]time.Time) bool {
	p, _ := v.header()
	log := i.c.Store.Log(p.partition)
	if log == nil || !i.leads(p.partition) {
		return false
	}
	now := time.Now()
	switch {
	case p.kind == kindDeleted && v.isUnstored() && i.From(p.partition) <= p.offset:
		return false // an older message may still be read from the log
	case p.kind == kindDeleted:
		return now.Sub(time.UnixMilli(p.time)).Abs() > sweepInterval
	case p.kind == kindInLog && p.offset < log.StartOffset():
		i.mu.Lock()
		defer i.mu.Unlock()
		i.reject(topic, "there was no space for it, and retention has deleted its record")
		return true
	case p.kind == kindInLog:
		i.reportInLog(topic)
		return false
	case p.kind != kindInline || p.flags&flagExpires == 0:
		return false
	}
	m := v.message(topic)
	if m == nil || !m.ClockUnset {
		return m != nil && m.Expired(now)
	}
	key := expiring{topic, p.offset}
	end, known := i.expiries[key]
	if !known {
		end = m.Expires
	}
	ends[key] = end
	return !now.Before(end)
}
