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
	"cistern/segstore/table"
)

const (
	// The leader of a partition updates the table after updateInterval, or when all logs together
	// have written updateBytes since the last time. The first subscriber of a gateway has to read
	// the log from there on.
	updateBytes    = 4 << 20
	updateInterval = 10 * time.Minute
	checkInterval  = time.Second // between checks whether an update is due

	retentionShare = 4 // for streams with a short retention, the interval is at most this part of it

	readBytes        = 256 << 10 // in one read of the log
	collectBytes     = 1 << 20   // of retained messages that are written together
	putTimeout       = 30 * time.Second
	lastWriteTimeout = 2 * time.Second  // for the messages that are only in memory when the gateway stops
	pauseMin         = 10 * time.Second // after an error
	sweepInterval    = time.Hour        // between deletions of expired messages
	pruneInterval    = time.Minute      // between calls of prune, if no position changes
)

// errUnreachable is returned while changes wait on this gateway, since it can't reach the leader of
// the table.
var errUnreachable = errors.New("the leader of the table can't be reached")

// progress is the state of the updates for one partition.
type progress struct {
	next    int64     // the next offset to read
	saved   int64     // position in the table; -1 if it is not known
	savedAt int64     // bytes written to flash when it was saved
	since   time.Time // when the first record from next on was noticed; zero if there are none
	written int64     // bytes written to flash then
	gapEnd  int64     // of skipped records, until the table has it; 0 if there are none: see gap.go

	// The log's end when this gateway became its leader. The records below it don't wait for the interval: a replica that has
	// begun at the previous leader's start lacks some of them.
	inherited int64

	// After an error.
	pause   retry.Backoff
	retryAt time.Time // time of the next attempt
	logged  string    // the last error that was logged
}

// Run updates the table with the retained messages of the partitions that this gateway leads, until
// ctx ends.
func (i *Index) Run(ctx context.Context) error {
	var writer sync.WaitGroup
	defer writer.Wait()
	writer.Go(func() { i.writeUnstored(ctx) })
	swept, pruned := time.Now(), time.Time{}
	var positions []byte
	for ctx.Err() == nil {
		for _, log := range i.c.Store.Logs() {
			i.updateIfDue(ctx, log)
		}
		now := i.positions()
		isPruneDue := !bytes.Equal(now, positions) || time.Since(pruned) >= pruneInterval
		if isPruneDue && i.c.Table.IsCommitted() {
			positions, pruned = now, time.Now()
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
	i.tidyRescued()
	return nil
}

// putRescued tries once more to write the rescued messages to the table, when the gateway stops: the next leader may not have them.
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

// updateIfDue updates the table for one partition if that is due.
func (i *Index) updateIfDue(ctx context.Context, log *segstore.Log) {
	p := log.Partition()
	if !i.leads(p) {
		delete(i.led, p)
		return
	}
	g := i.led[p]
	if g == nil {
		g = &progress{saved: -1, inherited: log.EndOffset(), pause: retry.Backoff{Min: pauseMin, Max: updateInterval}}
		i.led[p] = g
	}
	if !i.isDue(log, g) || ctx.Err() != nil {
		return
	}
	err := i.update(ctx, log, g)
	if err == nil || ctx.Err() != nil {
		g.logged = ""
		g.pause.Reset()
		return
	}
	g.retryAt = time.Now().Add(g.pause.Next())
	if text := err.Error(); text != g.logged {
		g.logged = text
		i.c.Logger.Warn("mqtt: the table of retained messages can't be updated now, so new subscribers read more of the log", "partition", p.String(), "error", err)
	}
}

func (i *Index) isDue(log *segstore.Log, g *progress) bool {
	now := time.Now()
	if now.Before(g.retryAt) || !i.c.Table.IsCommitted() { // an update would omit messages that a truncation removes
		return false
	}
	position, isKnown := i.position(log.Partition())
	rescued := i.rescued.rangeOf(log)
	if !isKnown && rescued.to > 0 { // the log now starts behind messages that the table has never had
		position = rescued.from
	}
	if g.saved < 0 || isKnown && position != g.saved { // another gateway was the leader, or its update came late
		g.next, g.saved = position, position
		return position != log.HighWatermark()
	}
	if g.saved < min(rescued.to, log.HighWatermark()) { // the gateways keep what they have rescued until the position is behind it
		g.next = g.saved
		return true
	}
	if log.HighWatermark() <= g.next {
		return false
	}
	if g.next < g.inherited { // a new leader's high watermark may reach them only now
		return true
	}
	written := i.c.Store.Stats().BytesWritten
	if g.since.IsZero() {
		g.since, g.written = now, written
	}
	interval := updateInterval
	if c, ok := i.c.Store.Stream(log.Partition().Stream); ok && c.RetentionTime > 0 {
		interval = min(interval, c.RetentionTime/retentionShare)
	}
	return now.Sub(g.since) >= interval || written-g.written >= updateBytes
}

// update reads a partition's log up to the high watermark, and writes the last retained message of
// each topic to the table.
func (i *Index) update(ctx context.Context, log *segstore.Log, g *progress) error {
	if g.next > log.EndOffset() {
		if err := i.restart(ctx, log, g); err != nil {
			return err
		}
	}
	for g.next < log.HighWatermark() && ctx.Err() == nil {
		g.gapEnd = max(g.gapEnd, i.findGap(log, g.next))
		found, next, err := i.collect(log.Partition(), log, g.next, log.HighWatermark())
		if err != nil {
			return err
		}
		i.rescued.addTo(found, log.Partition(), g.next, next)
		if err := i.put(ctx, log.Partition(), g, found, next); err != nil {
			return err
		}
	}
	g.since = time.Time{}
	return ctx.Err()
}

// collector has the last retained message of each topic in a part of a log.
type collector struct {
	last  map[string]value // by topic
	bytes int              // size of last
}

// collect returns the last retained messages of a part of the log. next is the offset after this
// part. It may be below end, or a little beyond it.
func (i *Index) collect(p metadata.PartitionID, log fanout.Log, from, end int64) (found map[string]value, next int64, err error) {
	c := collector{last: map[string]value{}}
	var buf []byte
	var records batch.RawReader
	defer records.Forget(0)
	for next = from; next < min(end, log.HighWatermark()) && c.bytes < collectBytes; {
		if buf, err = log.Read(next, buf[:0], readBytes); err != nil {
			if next, err = i.skip(p, log, next, err); err != nil {
				return nil, 0, err
			}
			continue
		}
		for rest := buf; len(rest) > 0; {
			var one []byte
			if one, rest, err = batch.Next(rest); err != nil {
				return nil, 0, err
			}
			header, err := batch.ParseHeader(one)
			if err != nil {
				return nil, 0, err
			}
			if err := c.read(p, &records, one, next); err != nil {
				i.warnLost(p, next, header.NextOffset(), err)
			}
			next = header.NextOffset()
		}
	}
	return c.last, next, nil
}

// skip returns the offset after records that are lost or deleted. Other errors are returned.
func (i *Index) skip(p metadata.PartitionID, log fanout.Log, at int64, err error) (next int64, _ error) {
	if lost, ok := errors.AsType[*segstore.CorruptError](err); ok {
		next = lost.LastOffset + 1
	} else {
		next = log.StartOffset()
		if next <= at {
			return 0, err
		}
	}
	if !i.rescued.covers(p, at, next) {
		i.warnLost(p, at, next, err)
	}
	return next, nil
}

func (i *Index) warnLost(p metadata.PartitionID, from, next int64, err error) {
	i.c.Logger.Warn("mqtt: retained messages may be missing: their records can't be read", incident.StateLost.Attr(),
		"partition", p.String(), "first", from, "last", next-1, "error", err)
}

// read adds the retained messages of one batch, from an offset on.
func (c *collector) read(p metadata.PartitionID, records *batch.RawReader, one []byte, from int64) error {
	if err := records.Reset(one, batch.DecodedBytesMax); err != nil {
		return err
	}
	if !records.Contains(record.HeaderRetain) {
		return nil
	}
	for r, err := range batch.Records(one, batch.DecodedBytesMax) {
		if err != nil {
			return err
		}
		if r.Offset < from || record.IsCopy(&r) {
			continue
		}
		if topic := record.TopicOf(&r); record.IsRetained(&r) && record.IsTopic(topic) {
			c.add(record.FromRecord(p, &r, topic))
		}
	}
	return nil
}

func (c *collector) add(m *record.Message) {
	v := encode(m, kindOf(m))
	c.bytes += len(m.Topic) + len(v) - len(c.last[m.Topic])
	c.last[m.Topic] = v
}

// put writes messages to the table, and then the new position. To spare flash, a position without
// messages is written only after updateBytes, or if retention has passed the old one.
func (i *Index) put(ctx context.Context, p metadata.PartitionID, g *progress, found map[string]value, next int64) error {
	ctx, cancel := context.WithTimeout(ctx, putTimeout)
	defer cancel()
	omitted := map[string]value{}
	for topic, v := range found {
		if !i.needs(topic, v) {
			omitted[topic] = v
			delete(found, topic)
		}
	}
	written, hasMessages := i.c.Store.Stats().BytesWritten, len(found) > 0
	hasGap := g.gapEnd > 0
	if hasGap {
		if err := i.putAll(ctx, []table.Change{gapChange(p, max(g.gapEnd, i.gapEnd(p)))}); err != nil {
			return err
		}
	}
	if hasMessages {
		if err := i.putMessages(ctx, found, positionChange(p, g.next)); err != nil {
			return err
		}
	}
	isOvertaken := hasGap || i.rescued.endsAfter(p, g.saved)
	if hasMessages || isOvertaken || written-g.savedAt >= updateBytes {
		if err := i.putAll(ctx, []table.Change{positionChange(p, next)}); err != nil {
			return err
		}
		if now, isKnown := i.position(p); !isKnown || now != next {
			return errUnreachable
		}
		// The table here may have lacked the last update of the previous leader. Now it has all that came before this one.
		maps.DeleteFunc(omitted, func(topic string, v value) bool { return !i.needs(topic, v) })
		if len(omitted) > 0 {
			return i.put(ctx, p, g, omitted, next)
		}
		g.saved, g.savedAt, g.gapEnd = next, written, 0
	}
	g.next = next
	return nil
}

// putMessages writes messages to the table, by topic. Each write begins with the position, if any, from which they were read. If
// it arrives late, the position is set back with it, and the new leader reads all later records again: see Order in doc.go.
func (i *Index) putMessages(ctx context.Context, found map[string]value, position ...table.Change) error {
	freeing, small := i.makeRoom(found), []table.Change{}
	writes := [][]table.Change{freeing}
	for topic, v := range found {
		if len(v) > smallBytesMax { // two of them may not fit a segment
			writes = append(writes, []table.Change{{Key: topic, Value: v}})
		} else {
			small = append(small, i.changeOf(topic, v))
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

// noteInLog notes a message of which the table has only the place.
func (i *Index) noteInLog(topic string) {
	i.mu.Lock()
	defer i.mu.Unlock()
	i.noteProblem(topic, "ends with the retention of its stream: "+noRoom)
}

// hasNoRoom reports whether the table has refused a value because of its size.
func hasNoRoom(err error) bool {
	return errors.Is(err, table.ErrFull) || errors.Is(err, table.ErrTooLarge) || errors.Is(err, ingest.ErrTooLarge)
}

func positionChange(p metadata.PartitionID, offset int64) table.Change {
	return table.Change{Key: positionKey(p), Value: binary.BigEndian.AppendUint64(nil, uint64(offset))}
}

// needs reports whether v has to be written to the table.
func (i *Index) needs(topic string, v value) bool {
	old, isStored := i.c.Table.Get(topic)
	p, _ := v.header()
	switch {
	case !isStored:
		return p.kind != deleted || i.isSpread(topic, p)
	case !v.isNewer(old):
		return false
	}
	return i.isSpread(topic, p) || !v.repeats(old)
}

// isSpread reports whether messages of one topic may be in several partitions. Then the leaders of
// these partitions compare their messages with the table. So it always has to have the newest one,
// even if that is a deletion or a repetition.
func (i *Index) isSpread(topic string, h valueHeader) bool {
	if h.flags&unstored != 0 { // it has bypassed the log, whose leader may not have written the older messages yet
		return true
	}
	c, _ := i.c.Store.Stream(h.partition.Stream)
	return c.Partitioner == metadata.PartitionByGateway || i.c.IsSplit != nil && i.c.IsSplit(topic)
}

// changeOf returns the change of the table for v.
func (i *Index) changeOf(topic string, v value) table.Change {
	if p, _ := v.header(); p.kind == deleted && !i.isSpread(topic, p) {
		v = nil
	}
	return table.Change{Key: topic, Value: v}
}

// putAll writes changes to the table. If there is no room for a message, it gives way.
func (i *Index) putAll(ctx context.Context, changes []table.Change) error {
	i.c.Table.PutAll(ctx, changes)
	var refused []table.Change
	for _, c := range changes {
		switch {
		case c.Err == nil:
		case !isPosition(c.Key) && len(c.Value) > 0 && hasNoRoom(c.Err):
			refused = append(refused, i.giveWay(c.Key, c.Value, c.Err.Error()))
		default:
			return c.Err
		}
	}
	if refused == nil {
		return nil
	}
	return i.putAll(ctx, refused) // replace the older messages of these topics
}

// restart is called when a log ends before the position in the table, since its stream was removed
// and created again, or flash has lost records. The messages in the table stay. They get the offset -1,
// so that every record of the log is newer.
func (i *Index) restart(ctx context.Context, log *segstore.Log, g *progress) error {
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
	g.next, g.saved, g.gapEnd = start, start, 0
	return nil
}

// sweep deletes the messages of partitions led here that have expired, or whose records retention
// has deleted.
func (i *Index) sweep(ctx context.Context) {
	var changes []table.Change
	ends := map[expiring]time.Time{}
	for topic, v := range i.c.Table.Range("") {
		if !isPosition(topic) && i.isOver(topic, v, ends) {
			changes = append(changes, table.Change{Key: topic})
		}
	}
	i.ends = ends
	if changes == nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, putTimeout)
	defer cancel()
	if err := i.putAll(ctx, changes); err != nil {
		i.c.Logger.Warn("mqtt: retained messages that have expired are not deleted yet", "error", err)
	}
}

// expiring identifies a message with an expiry interval that was published before the clock was
// set. The interval begins when the first sweep finds the message.
type expiring struct {
	topic  string
	offset int64
}

// isOver reports whether a message in the table can be deleted.
func (i *Index) isOver(topic string, v value, ends map[expiring]time.Time) bool {
	p, _ := v.header()
	log := i.c.Store.Log(p.partition)
	if log == nil || !i.leads(p.partition) {
		return false
	}
	now := time.Now()
	switch {
	case p.kind == deleted && v.isUnstored() && i.From(p.partition) <= p.offset:
		return false // an older message may still be read from the log
	case p.kind == deleted:
		return now.Sub(time.UnixMilli(p.time)).Abs() > sweepInterval
	case p.kind == inLog && p.offset < log.StartOffset():
		i.mu.Lock()
		defer i.mu.Unlock()
		i.refuse(topic, "there was no room for it, and retention has deleted its record")
		return true
	case p.kind == inLog:
		i.noteInLog(topic)
		return false
	case p.kind != whole || p.flags&expires == 0:
		return false
	}
	m := v.message(topic)
	if m == nil || !m.ClockUnset {
		return m != nil && m.Expired(now)
	}
	key := expiring{topic, p.offset}
	end, isKnown := i.ends[key]
	if !isKnown {
		end = m.Expires
	}
	ends[key] = end
	return !now.Before(end)
}
