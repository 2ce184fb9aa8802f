package downlink

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/record"
	"cistern/gossip/base/human"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
	"cistern/segstore/replica"
)

// Source reads commands from the upstream.
type Source interface {
	// Read adds commands to the inbox until ctx is canceled or an error occurs. It starts after the last
	// commands that the inbox has. After any error, including one returned by the inbox, it is called again
	// with a new inbox.
	Read(ctx context.Context, in *Inbox) error
}

// Inbox appends to the commands stream on behalf of one reader. It is not safe for concurrent use. It must
// not be used after an error, because another reader may have moved the end of the stream.
type Inbox struct {
	d       *Downlink
	log     fanout.Log
	end     int64 // end of the stream, excluding the commands in open
	last    map[int32]Origin
	open    *batch.Builder
	skipped map[int32]Origin // positions that are not stored in any record yet

	watermarks map[metadata.PartitionID]*int64 // cached for the barriers of the open batch; -1 if the partition is unreadable
	unreadable sync.Map                        // set of partitions that were offline for the last barrier
}

// stepBytes is the size limit for a batch of commands and for a single read. An individual record may exceed
// it.
const stepBytes = 64 << 10

// errBehind means that this gateway cannot determine the upstream position yet.
var errBehind = errors.New("this gateway has not caught up with the site's commands")

// newInbox recovers the upstream positions from the checkpoint and the records that follow it.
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

// eachOrigin calls f with the origin of each record from the given offset to the end of the stream.
func (in *Inbox) eachOrigin(from int64, f func(o Origin, offset int64)) error {
	reader := logreader.Reader{Log: in.log, Next: from, MaxBytes: stepBytes}
	for r, gap := range reader.Until(context.Background(), in.end) {
		if gap != nil { // the ledger reports it
			continue
		}
		if o, ok := parseOrigin(r); ok {
			f(o, r.Offset)
		}
	}
	return reader.Err
}

// Last returns the origin of the last command from an upstream partition. ok is false if the site has never
// read from that partition.
func (in *Inbox) Last(partition int32) (o Origin, ok bool) {
	o, ok = in.last[partition]
	return o, ok
}

// MaxHistory is the maximum number of commands in a [History].
const MaxHistory = 10_000

// History describes the most recent commands from one upstream partition.
type History struct {
	Later  map[uint64]int64 // maps Origin.Sum to the number of commands that the site read after that one
	Oldest int64            // the lowest Origin.Time among these commands
}

// History reads the most recent commands that the site has stored from a partition. It is used when the
// upstream's offsets cannot be trusted. Errors come from reading the commands stream.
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

// Connected reports that the source has connected to the upstream and is polling for commands.
func (in *Inbox) Connected() {
	end := in.end
	in.d.diskChecked.CompareAndSwap(nil, &end)
	in.d.setReading(nil)
}

// ReportDuplicateSite reports that another site with the same name is reading the same commands.
func (in *Inbox) ReportDuplicateSite() {
	in.d.mu.Lock()
	defer in.d.mu.Unlock()
	in.d.duplicateSiteAt = time.Now()
}

// IsForSite reports whether an upstream record concerns this site. If the site has its own topic, every
// record does.
func (in *Inbox) IsForSite(r *batch.Record) bool {
	site, hasSite := header(r, record.HeaderSite)
	return !in.d.c.Shared || !hasSite || site == in.d.c.Site
}

// Add adds a copy of a command to the inbox. The command is stored by the next [Inbox.Commit], or earlier if
// the batch fills up. Add may block until the time is known; see [Inbox.AwaitTime].
//
// An invalid or expired command is not an error: it is stored as a control record. Add returns the same
// errors as Commit.
func (in *Inbox) Add(ctx context.Context, c *Command) error {
	if !in.IsForSite(&c.Record) {
		in.Skip(c.Origin)
		return nil
	}
	origin := in.carryInDoubt(c.Origin)
	topic := record.TopicOf(&c.Record)
	// An admin request is safe to repeat, and a revocation must reach a site however long that was offline.
	inDoubt := c.Origin.Next <= in.last[c.Origin.Partition].InDoubtBelow && !strings.HasPrefix(topic, RequestPrefix)
	id, wantsReceipts := c.id()
	var receipt []batch.RecordHeader
	if wantsReceipts {
		receipt = append(receipt, textHeader(record.HeaderReceipt, id))
	}
	addFinal := func(key, reason string) error {
		return in.addControlRecord(ctx, key+displayTopic(topic), reason, origin, receipt)
	}

	p, invalid := c.parse(&in.d.c)
	now, source, err := in.timeFor(ctx, c, inDoubt || (invalid == nil && p.hasExpiry))
	switch {
	case err != nil:
		return err
	case inDoubt && !in.isSentSinceStart(c, now, source):
		return addFinal(keyHeldBack, "the site held it back, since it can't prove that it is new: it has a new or restored disk, or was off for "+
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
		// MQTT expiry has a resolution of one second. The record is backdated by up to a second so that it
		// expires at exactly the right time.
		remaining := p.expiry - age
		seconds := (remaining + time.Second - 1) / time.Second
		now = now.Add(remaining - seconds*time.Second)
		p.headers = append(p.headers, textHeader(record.HeaderExpiry, strconv.FormatInt(int64(seconds), 10)))
	}
	headers := append(p.headers, textHeader(record.HeaderCommand, id), textHeader(record.HeaderAfter, in.barrier(topic).String()))
	return in.add(ctx, &batch.Record{Timestamp: now.UnixMilli(), Key: []byte(topic), Value: c.Value, Headers: append(headers, receipt...)}, origin)
}

// timeFor returns the site's time for a command. It learns the time from the command where it can, and
// otherwise waits for the time if needed is true.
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

// isSentSinceStart reports whether a command was sent after this process started, in which case it cannot
// have been on a previous disk of the site.
func (in *Inbox) isSentSinceStart(c *Command, now time.Time, source TimeSource) bool {
	age, err := c.age(now)
	return source != NoTime && err == nil && age < time.Since(in.d.started)
}

// OldestRelevant returns the time before which upstream commands are of no use to a site that has no
// position, because they are older than this process, the default expiry and Config.RequestsSince. ok is false if the time is
// unknown. It may block like [Inbox.AwaitTime], and returns the same errors.
func (in *Inbox) OldestRelevant(ctx context.Context) (t time.Time, ok bool, err error) {
	now, source, err := in.AwaitTime(ctx)
	t = now.Add(-max(DefaultExpiry, time.Since(in.d.started)))
	if since := in.d.c.RequestsSince; !since.IsZero() && since.Before(t) {
		t = since
	}
	return t, source != NoTime, err
}

// Limits on the total time that a process waits for a better [TimeSource] when it finds a backlog of commands
// upstream. The upstream usually reports its time within a second of connecting, and a battery-backed clock
// may be wrong.
const (
	noTimeWait  = time.Minute
	batteryWait = 3 * time.Second
)

// AwaitTime returns the site's time. If the time source is unreliable, it first stores the commands added so
// far and waits for a better source. It returns the context's error or an error from [Inbox.Commit].
func (in *Inbox) AwaitTime(ctx context.Context) (time.Time, TimeSource, error) {
	const pollInterval = 100 * time.Millisecond
	for ; ; in.d.timeWaited += pollInterval {
		now, source := in.d.now()
		limit := map[TimeSource]time.Duration{NoTime: noTimeWait, BatteryClock: batteryWait}[source]
		if in.d.timeWaited >= limit {
			return now, source, nil
		}
		if in.d.timeWaited == 0 && in.d.c.RequestTime != nil {
			in.d.c.RequestTime()
		}
		in.d.markWaitingForTime()
		if err := errors.Join(in.Commit(ctx), retry.Sleep(ctx, pollInterval)); err != nil {
			return now, source, err
		}
	}
}

// maxBarrier is the maximum number of partitions in a barrier. The table stores a barrier for every command.
const maxBarrier = 128

// barrier returns the barrier for a command that is being accepted now. It omits partitions that cannot be
// read.
func (in *Inbox) barrier(topic string) (b record.Barrier) {
	ids := slices.DeleteFunc(in.d.c.Partitions(topic), func(p metadata.PartitionID) bool { return p == commandsPartition })
	ids = ids[:min(len(ids), maxBarrier)]
	var refreshing sync.WaitGroup // in parallel, since each takes a round trip, or seconds if it has no leader
	for _, id := range ids {
		if in.watermarks[id] != nil {
			continue
		}
		offset := new(int64)
		in.watermarks[id] = offset
		refreshing.Go(func() { *offset = in.awaitWatermark(id) })
	}
	refreshing.Wait()
	for _, id := range ids {
		if offset := *in.watermarks[id]; offset >= 0 {
			b = append(b, record.Position{Partition: id, Offset: offset})
		}
	}
	return b
}

// watermarkTimeout is how long to wait for a partition whose leader is changing.
const watermarkTimeout = 5 * time.Second

// awaitWatermark returns a partition's current high watermark. If the partition stays offline for watermarkTimeout, it
// returns a stale one, or -1 if there is none. It waits only once per outage, so that later commands do not expire.
func (in *Inbox) awaitWatermark(id metadata.PartitionID) int64 {
	timeout := in.d.c.Table.Timeout(watermarkTimeout)
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	_, hasWaited := in.unreadable.LoadAndDelete(id)
	for backoff := (retry.Backoff{Min: 10 * time.Millisecond, Max: 100 * time.Millisecond}); ; {
		offset := int64(-1)
		log, err := in.d.c.Logs(id)
		if err == nil {
			offset, err = currentWatermark(log, timeout)
		}
		if !errors.Is(err, replica.ErrUnreachable) {
			return offset
		}
		if hasWaited || backoff.Sleep(ctx) != nil {
			in.unreadable.Store(id, nil)
			return offset
		}
	}
}

// currentWatermark returns a high watermark that covers all records acknowledged before the call, unless the
// partition has no working leader within timeout, or this gateway is cut off and still believes that it is in sync.
// If no in-sync replica responds, it returns a stale one and [replica.ErrUnreachable].
func currentWatermark(log fanout.Log, timeout time.Duration) (int64, error) {
	replicated, isReplicated := log.(replicatedLog)
	if !isReplicated {
		return log.HighWatermark(), nil
	}
	// Refresh trusts a local replica that was in sync when this gateway last heard from the site.
	if done := replicated.Verify(); done != nil {
		<-done
	}
	if done := replicated.Refresh(); done != nil {
		<-done
	}
	// A failed leader may have acknowledged records that the other replicas have but do not yet know to be
	// committed.
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	end := int64(math.MaxInt64)
	for backoff := (retry.Backoff{Min: time.Millisecond, Max: 100 * time.Millisecond}); ; {
		acked, ok := replicated.AckedBelow()
		if !ok {
			return log.HighWatermark(), replica.ErrUnreachable
		}
		end = min(end, acked)
		if log.HighWatermark() >= end || backoff.Sleep(ctx) != nil {
			return log.HighWatermark(), nil
		}
	}
}

// carryInDoubt returns o, the origin of a partition's next record, with the in-doubt offset carried over from
// the previous record.
func (in *Inbox) carryInDoubt(o Origin) Origin {
	if inDoubtBelow := in.last[o.Partition].InDoubtBelow; inDoubtBelow > o.Next {
		o.InDoubtBelow = inDoubtBelow
	}
	return o
}

// Skip advances the position past a record that is not a command for this site.
func (in *Inbox) Skip(o Origin) { in.MoveTo(in.carryInDoubt(o)) }

// MoveTo sets the position in a partition without notifying the operator.
func (in *Inbox) MoveTo(o Origin) {
	in.last[o.Partition] = o
	in.skipped[o.Partition] = o
}

// AddGap moves the position to o because the upstream has lost or deleted commands. text is shown to the
// operator. It returns the same errors as [Inbox.Commit].
func (in *Inbox) AddGap(ctx context.Context, o Origin, text string) error {
	return in.addControlRecord(ctx, keyGap, text, o, nil)
}

// SkipInDoubt moves the position to o, skipping commands that may have been on a previous disk of the site. text
// is shown to the operator. restored means that the site was restored from an old image, so its pending
// commands may have been delivered too. It returns the same errors as [Inbox.Commit].
func (in *Inbox) SkipInDoubt(ctx context.Context, o Origin, text string, restored bool) error {
	key := keyInDoubt
	if restored {
		key = keyRestored
	}
	return in.addControlRecord(ctx, key, text, o, nil)
}

// addControlRecord adds a control record, which is not delivered to subscribers.
func (in *Inbox) addControlRecord(ctx context.Context, key, text string, o Origin, headers []batch.RecordHeader) error {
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

// Commit stores the commands added so far and waits until they are committed.
//
// It returns [replica.ErrOffsetOutOfRange] if another reader has appended to the stream, and
// [replica.ErrUnreachable] if the leader does not respond in time. It also fails if ctx is canceled, the
// leader rejects the batch, or the ledger does not process the previous commands in time.
func (in *Inbox) Commit(ctx context.Context) error {
	for _, o := range in.skipped {
		if err := in.addControlRecord(ctx, keySkipped, "", o, nil); err != nil {
			return err
		}
	}
	if in.open.Count() == 0 {
		return nil
	}
	return in.append(ctx)
}

// appendTimeout is how long to wait for the leader. A batch that arrives later is harmless, since the append
// is conditional.
const appendTimeout = 30 * time.Second

// append appends the open batch to the stream.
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

// awaitLedger waits until every stored command has an entry. The store cannot delete a record until then, so
// a reader that ran ahead of the ledger could fill the disk.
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
