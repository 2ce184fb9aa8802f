package downlink

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/record"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
)

// Source reads the commands upstream.
type Source interface {
	// Read adds commands to the inbox until ctx ends or an error occurs. It begins behind the commands that the inbox has. After an
	// error, also one of the inbox, it is called again with a new inbox.
	Read(ctx context.Context, in *Inbox) error
}

// Inbox is the end of the commands stream, as one reader knows it. It is for one goroutine. After an error it can't be used: another
// reader may have moved the end.
type Inbox struct {
	d       *Downlink
	log     fanout.Log
	end     int64 // of the stream, without the commands in open
	last    map[int32]Origin
	open    *batch.Builder
	skipped map[int32]Origin // positions that no record has yet

	watermarks map[metadata.PartitionID]*int64 // for the barriers of the open batch; -1 for a partition that can't be read
	unreadable sync.Map                        // keys: the partitions that could not be opened for the last barrier
}

// errBehind means that this gateway can't know the position upstream yet.
var errBehind = errors.New("this gateway has not caught up with the site's commands")

// newInbox finds the positions upstream: those of the checkpoint, and then those of the later records.
func (d *Downlink) newInbox() (*Inbox, error) {
	log, err := d.c.Logs(commandsPartition)
	if err != nil {
		return nil, err
	}
	c, err := d.checkpoint()
	if err != nil {
		return nil, err
	}
	if c.Next < log.StartOffset() || c.Next > log.HighWatermark() { // see ledger.checkBounds
		return nil, errBehind
	}
	in := &Inbox{d: d, log: log, end: log.HighWatermark(), last: c.Last, open: batch.NewBuilder(metadata.CodecGzip), skipped: map[int32]Origin{},
		watermarks: map[metadata.PartitionID]*int64{}}
	return in, in.eachOrigin(c.Next, func(o Origin, _ int64) { in.last[o.Partition] = o })
}

// eachOrigin calls f for the records from an offset to the end.
func (in *Inbox) eachOrigin(from int64, f func(o Origin, offset int64)) (err error) {
	for from < in.end && err == nil {
		from, err = scan(in.log, from, func(r *batch.Record) bool {
			if o, ok := originOf(r); ok && r.Offset < in.end {
				f(o, r.Offset)
			}
			return true
		})
	}
	return err
}

// Last returns the origin of the last command from a partition. ok is false if the site has never read from it.
func (in *Inbox) Last(partition int32) (o Origin, ok bool) {
	o, ok = in.last[partition]
	return o, ok
}

// MaxHistory is the number of commands that History remembers.
const MaxHistory = 10_000

// History has the latest commands from one partition upstream.
type History struct {
	Later  map[uint64]int64 // by Origin.Sum: the number of commands that the site has read after this one
	Oldest int64            // the lowest Origin.Time among them
}

// History reads the latest commands from a partition. It is for an upstream whose offsets can't be trusted.
func (in *Inbox) History(partition int32) (History, error) {
	h := History{Later: map[uint64]int64{}}
	add := func(o Origin, offset int64) {
		if o.Partition != partition || o.Sum == 0 {
			return
		}
		if len(h.Later) == 0 || o.Time < h.Oldest {
			h.Oldest = o.Time
		}
		h.Later[o.Sum] = max(0, in.end-1-offset)
	}
	from := max(in.log.StartOffset(), in.end-MaxHistory)
	add(in.last[partition], from-1) // retention may have deleted its record
	return h, in.eachOrigin(from, add)
}

// Connected reports that the source has reached the upstream, and waits for commands.
func (in *Inbox) Connected() {
	end := in.end
	in.d.diskChecked.CompareAndSwap(nil, &end)
	in.d.setReading(nil)
}

// NoteNamesake reports that another site with the same name reads the same commands.
func (in *Inbox) NoteNamesake() {
	in.d.mu.Lock()
	defer in.d.mu.Unlock()
	in.d.namesakeAt = time.Now()
}

// IsForSite reports whether a record upstream concerns this site. In a topic of the site's own, all do.
func (in *Inbox) IsForSite(r *batch.Record) bool {
	site, hasSite := header(r, record.HeaderSite)
	return !in.d.c.Shared || !hasSite || site == in.d.c.Site
}

// Add adds a command, and copies it. Commit stores it, unless Add has done so. Add may wait for the time: see AwaitTime.
func (in *Inbox) Add(ctx context.Context, c *Command) error {
	if !in.IsForSite(&c.Record) {
		in.Skip(c.Origin)
		return nil
	}
	isUnproven := c.Origin.Next <= in.last[c.Origin.Partition].Unproven
	origin := in.following(c.Origin)
	topic := record.TopicOf(&c.Record)
	id, wantsReceipts := c.id()
	var receipt []batch.RecordHeader
	if wantsReceipts {
		receipt = append(receipt, textHeader(record.HeaderReceipt, id))
	}
	addFinal := func(key, reason string) error { return in.addNote(ctx, key+quoted(topic), reason, origin, receipt) }

	p, invalid := c.parse(&in.d.c)
	now, source, err := in.timeFor(ctx, c, isUnproven || invalid == nil && p.hasExpiry)
	switch {
	case err != nil:
		return err
	case isUnproven && !in.isSentSinceStart(c, now, source):
		return addFinal(keyHeldBack, "the site has held it back, since it can't prove that it is new: it has a new or restored disk, or was off for "+
			"longer than Kafka keeps its position. Check the device before you send it again")
	case invalid != nil:
		return addFinal(keyRejected, invalid.Error())
	case p.hasExpiry && source == NoTime:
		return addFinal(keyRejected, "its age is unknown, since the site doesn't know the time: send it again, and give the gateways a time server")
	}
	if p.hasExpiry {
		age, err := c.age(now)
		if err != nil {
			return addFinal(keyRejected, err.Error())
		}
		if age >= p.expiry {
			return addFinal(keyExpired, fmt.Sprintf("it reached the site %s too late, by its timestamp", human.Age(max(time.Second, age-p.expiry))))
		}
		// MQTT counts in seconds. So the record's time is up to a second earlier, and the end is exact.
		rest := p.expiry - age
		seconds := (rest + time.Second - 1) / time.Second
		now = now.Add(rest - seconds*time.Second)
		p.headers = append(p.headers, textHeader(record.HeaderExpiry, strconv.FormatInt(int64(seconds), 10)))
	}
	headers := append(p.headers, textHeader(record.HeaderCommand, id), textHeader(record.HeaderAfter, in.barrier(topic).String()))
	return in.add(ctx, &batch.Record{Timestamp: now.UnixMilli(), Key: []byte(topic), Value: c.Value, Headers: append(headers, receipt...)}, origin)
}

// timeFor returns the site's time for a command. With needed it learns the time from the command, or waits for it.
func (in *Inbox) timeFor(ctx context.Context, c *Command, needed bool) (time.Time, TimeSource, error) {
	if needed && c.NotBefore.IsZero() {
		return in.AwaitTime(ctx)
	}
	if _, source := in.d.now(); source <= CommandTime && !c.NotBefore.IsZero() && c.Origin.Time > 0 {
		age := time.Since(c.NotBefore)
		in.d.clock.learn(CommandTime, time.UnixMilli(c.Origin.Time).Add(age), age)
	}
	now, source := in.d.now()
	return now, source, nil
}

// isSentSinceStart reports whether a command is younger than this process. Then no previous disk of the site can have had it.
func (in *Inbox) isSentSinceStart(c *Command, now time.Time, source TimeSource) bool {
	age, err := c.age(now)
	return source != NoTime && err == nil && age < time.Since(in.d.started)
}

// OldestRelevant returns the time before which a command upstream is of no use to a site without a position: it is older than this
// process, and than the default expiry. ok is false if the time is not known. It may wait like AwaitTime.
func (in *Inbox) OldestRelevant(ctx context.Context) (t time.Time, ok bool, err error) {
	now, source, err := in.AwaitTime(ctx)
	return now.Add(-max(DefaultExpiry, time.Since(in.d.started))), source != NoTime, err
}

// How long a process waits in all for a better TimeSource, when it finds commands waiting upstream. The upstream usually reports its
// time within a second of the connection, and a battery clock may be wrong.
const (
	noTimeWait  = time.Minute
	batteryWait = 3 * time.Second
)

// AwaitTime returns the site's time. If the source is poor, it first stores the commands that were added, and waits for a better one.
func (in *Inbox) AwaitTime(ctx context.Context) (time.Time, TimeSource, error) {
	const pause = 100 * time.Millisecond
	for ; ; in.d.timeWaited += pause {
		now, source := in.d.now()
		limit := map[TimeSource]time.Duration{NoTime: noTimeWait, BatteryClock: batteryWait}[source]
		if in.d.timeWaited >= limit {
			return now, source, nil
		}
		if in.d.timeWaited == 0 && in.d.c.AskTime != nil {
			in.d.c.AskTime()
		}
		in.d.noteTimeWanted()
		if err := errors.Join(in.Commit(ctx), retry.Sleep(ctx, pause)); err != nil {
			return now, source, err
		}
	}
}

// maxBarrier limits the partitions of a barrier, which the table has for each command.
const maxBarrier = 128

// barrier returns the barrier of a command that is accepted now. It lacks the partitions that can't be read.
func (in *Inbox) barrier(topic string) (b record.Barrier) {
	ids := slices.DeleteFunc(in.d.c.Partitions(topic), func(p metadata.PartitionID) bool { return p == commandsPartition })
	ids = ids[:min(len(ids), maxBarrier)]
	var refreshing sync.WaitGroup // in parallel, since each takes a round trip, or seconds without a leader
	for _, id := range ids {
		if in.watermarks[id] != nil {
			continue
		}
		offset := new(int64(-1))
		in.watermarks[id] = offset
		refreshing.Go(func() {
			if log, err := in.awaitLog(id); err == nil {
				*offset = currentWatermark(log)
			}
		})
	}
	refreshing.Wait()
	for _, id := range ids {
		if offset := *in.watermarks[id]; offset >= 0 {
			b = append(b, record.Position{Partition: id, Offset: offset})
		}
	}
	return b
}

// watermarkTimeout limits the wait for a partition whose leader changes.
const watermarkTimeout = 5 * time.Second

// awaitLog opens a partition, and tries again for watermarkTimeout. It waits only once in an outage, so that the later commands
// don't expire behind a partition that stays offline.
func (in *Inbox) awaitLog(id metadata.PartitionID) (fanout.Log, error) {
	ctx, cancel := context.WithTimeout(context.Background(), watermarkTimeout)
	defer cancel()
	_, hasWaited := in.unreadable.LoadAndDelete(id)
	for pause := (retry.Backoff{Min: 10 * time.Millisecond, Max: 100 * time.Millisecond}); ; {
		log, err := in.d.c.Logs(id)
		if !errors.Is(err, replica.ErrUnreachable) {
			return log, err
		}
		if hasWaited || pause.Sleep(ctx) != nil {
			in.unreadable.Store(id, nil)
			return nil, err
		}
	}
}

// currentWatermark returns a high watermark beyond all records that were acknowledged before the call, unless the partition has no
// working leader for watermarkTimeout.
func currentWatermark(log fanout.Log) int64 {
	if lagging, ok := log.(fanout.Refresher); ok {
		if done := lagging.Refresh(); done != nil {
			<-done
		}
	}
	// A leader that has died may have acknowledged records which the other replicas have, and don't know to be committed.
	if replicated, ok := log.(replicatedLog); ok {
		ctx, cancel := context.WithTimeout(context.Background(), watermarkTimeout)
		defer cancel()
		end, pause := replicated.AckedBelow(), retry.Backoff{Min: time.Millisecond, Max: 100 * time.Millisecond}
		for log.HighWatermark() < min(end, replicated.AckedBelow()) && pause.Sleep(ctx) == nil {
		}
	}
	return log.HighWatermark()
}

// following returns the origin of the next record of a partition, with the Unproven of the previous one.
func (in *Inbox) following(o Origin) Origin {
	if unproven := in.last[o.Partition].Unproven; unproven > o.Next {
		o.Unproven = unproven
	}
	return o
}

// Skip moves the position behind a record that is no command for this site.
func (in *Inbox) Skip(o Origin) { in.MoveTo(in.following(o)) }

// MoveTo sets the position in a partition, without a word to the operator.
func (in *Inbox) MoveTo(o Origin) { in.last[o.Partition], in.skipped[o.Partition] = o, o }

// AddGap moves the position to o, since the upstream has lost or deleted commands. The text is for the operator.
func (in *Inbox) AddGap(ctx context.Context, o Origin, text string) error {
	return in.addNote(ctx, keyGap, text, o, nil)
}

// PassOver moves the position to o, past commands that a previous disk of the site may have had. The text is for the operator.
// restored means that the site's state is that of an old image, so that its pending commands may have been delivered too.
func (in *Inbox) PassOver(ctx context.Context, o Origin, text string, restored bool) error {
	key := keyUnproven
	if restored {
		key = keyRestored
	}
	return in.addNote(ctx, key, text, o, nil)
}

// addNote adds a record that subscribers don't get.
func (in *Inbox) addNote(ctx context.Context, key, text string, o Origin, headers []batch.RecordHeader) error {
	now, _ := in.d.now()
	return in.add(ctx, &batch.Record{Timestamp: now.UnixMilli(), Key: []byte(key), Value: []byte(text), Headers: headers}, o)
}

func (in *Inbox) add(ctx context.Context, r *batch.Record, o Origin) error {
	r.Headers = append(r.Headers, textHeader(record.HeaderSite, in.d.c.Site), o.header())
	in.last[o.Partition] = o
	delete(in.skipped, o.Partition)
	if in.open.Count() > 0 && in.open.Size()+batch.SingleRecordSize(r) > stepBytes {
		if err := in.append(ctx); err != nil {
			return err
		}
	}
	_, err := in.open.Append(r)
	return err
}

// Commit stores the commands that were added, and returns when they are committed.
func (in *Inbox) Commit(ctx context.Context) error {
	for _, o := range in.skipped {
		if err := in.addNote(ctx, keySkipped, "", o, nil); err != nil {
			return err
		}
	}
	if in.open.Count() == 0 {
		return nil
	}
	return in.append(ctx)
}

// appendTimeout limits the wait for the leader. A batch that arrives later does no harm, since it is conditional.
const appendTimeout = 30 * time.Second

// append appends the open batch at the end of the stream.
func (in *Inbox) append(ctx context.Context) error {
	if err := in.awaitLedger(ctx); err != nil {
		return err
	}
	clear(in.watermarks)
	count := in.open.Count()
	b, err := in.open.AppendTo(nil, batch.Conditional)
	in.open.Reset()
	if err != nil {
		return err
	}
	batch.Stamp(b, in.end, -1)
	done := make(chan error, 1)
	in.d.c.Leader.Deliver([]*replica.Append{{Partition: commandsPartition, Batch: b, Acks: metadata.AcksAll, Done: func(a *replica.Append) { done <- a.Err }}})
	select {
	case err = <-done:
	case <-ctx.Done():
		err = ctx.Err()
	case <-time.After(appendTimeout):
		err = replica.ErrUnreachable
	}
	if err != nil {
		return fmt.Errorf("commands can't be stored on site: %w", err)
	}
	in.end += int64(count)
	return nil
}

// awaitLedger waits until all stored commands have their entries. The store can't delete a record before that, so a reader that
// ran ahead of the ledger could fill the disk.
func (in *Inbox) awaitLedger(ctx context.Context) error {
	moved, unwatch := in.d.index.moved.Watch()
	defer unwatch()
	for in.d.index.end() < in.end {
		select {
		case <-moved:
		case <-ctx.Done():
			return ctx.Err()
		case <-time.After(appendTimeout):
			return errors.New("the site has not processed the previous commands yet")
		}
	}
	return nil
}
