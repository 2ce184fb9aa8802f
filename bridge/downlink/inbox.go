package downlink

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/message"
	"cistern/gossip/human"
	"cistern/gossip/metadata"
	"cistern/gossip/retry"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
)

// Source reads the orders at one kind of centre.
type Source interface {
	// Read adds orders to the inbox until ctx ends or an error occurs. It begins behind the orders that the inbox has. After an
	// error, also one of the inbox, it is called again with a new inbox.
	Read(ctx context.Context, in *Inbox) error
}

// Inbox is the end of the orders stream, as one reader knows it. It is for one goroutine. After an error it can't be used: another
// reader may have moved the end.
type Inbox struct {
	d       *Downlink
	log     fanout.Log
	end     int64 // of the stream, without the orders in open
	last    map[int32]Origin
	open    *batch.Builder
	skipped map[int32]Origin // positions that no record has yet
}

// errBehind means that this gateway can't know the position at the centre yet.
var errBehind = errors.New("this gateway has not caught up with the site's orders")

// newInbox finds the positions at the centre: those of the checkpoint, and then those of the later records.
func (d *Downlink) newInbox() (*Inbox, error) {
	log, err := d.c.Logs(ordersPartition)
	if err != nil {
		return nil, err
	}
	c, err := d.checkpoint()
	if err != nil {
		return nil, err
	}
	if c.Orders < log.StartOffset() || c.Orders > log.HighWatermark() { // see ledger.checkBounds
		return nil, errBehind
	}
	in := &Inbox{d: d, log: log, end: log.HighWatermark(), last: c.Last, open: batch.NewBuilder(metadata.CodecGzip), skipped: map[int32]Origin{}}
	return in, in.eachOrigin(c.Orders, func(o Origin, _ int64) { in.last[o.Partition] = o })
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

// Last returns the origin of the last order from a partition. ok is false if the site has never read from it.
func (in *Inbox) Last(partition int32) (o Origin, ok bool) {
	o, ok = in.last[partition]
	return o, ok
}

// HistoryMax is the number of orders that History remembers.
const HistoryMax = 10_000

// History has the latest orders from one partition at the centre.
type History struct {
	Later  map[uint64]int64 // by Origin.Sum: the number of orders that the site has read after this one
	Oldest int64            // the lowest Origin.Time among them
}

// History reads the latest orders from a partition. It is for a centre whose positions can't be trusted, or that has none.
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
	from := max(in.log.StartOffset(), in.end-HistoryMax)
	add(in.last[partition], from-1) // retention may have deleted its record
	return h, in.eachOrigin(from, add)
}

// Connected reports that the source has reached the centre, and waits for orders.
func (in *Inbox) Connected() { in.d.setReading(nil) }

// IsForSite reports whether a record at the centre is an order for this site.
func (in *Inbox) IsForSite(r *batch.Record) bool { return !isForOtherSite(r, in.d.c.Site) }

// Add adds an order, and copies it. Commit stores it, unless Add has done so. If the order has an expiry, Add waits until the time
// is known.
func (in *Inbox) Add(ctx context.Context, o *Order) error {
	if !in.IsForSite(&o.Record) {
		in.Skip(o.Origin)
		return nil
	}
	topic, receipt := message.TopicOf(&o.Record), o.receiptHeaders()
	p, err := o.parse(&in.d.c)
	if err != nil {
		return in.addNote(ctx, keyRefused+quoted(topic), err.Error(), o.Origin, receipt)
	}
	now, _ := in.d.c.Now()
	if p.hasExpiry {
		now, err = in.awaitTime(ctx)
		if errors.Is(err, errNoTime) {
			return in.addNote(ctx, keyRefused+quoted(topic), err.Error(), o.Origin, receipt)
		}
		if err != nil {
			return err
		}
		end := o.expiresAt(p.expiry, now)
		if !end.After(now) {
			return in.addNote(ctx, keyExpired+quoted(topic), fmt.Sprintf("it reached the site %s too late", human.Age(now.Sub(end))), o.Origin, receipt)
		}
		// MQTT counts in seconds. So the record's time is up to a second earlier, and the end is exact.
		seconds := (end.Sub(now) + time.Second - 1) / time.Second
		now = end.Add(-seconds * time.Second)
		p.headers = append(p.headers, textHeader(message.HeaderExpiry, strconv.FormatInt(int64(seconds), 10)))
	}
	return in.add(ctx, &batch.Record{Timestamp: now.UnixMilli(), Key: []byte(topic), Value: o.Value, Headers: append(p.headers, receipt...)}, o.Origin)
}

// Skip moves the position behind a record that is no order for this site.
func (in *Inbox) Skip(o Origin) { in.last[o.Partition], in.skipped[o.Partition] = o, o }

// AddGap moves the position to o, since the centre has lost or deleted orders. The text is for the operator.
func (in *Inbox) AddGap(ctx context.Context, o Origin, text string) error {
	return in.addNote(ctx, keyGap, text, o, nil)
}

// addNote adds a record that subscribers don't get.
func (in *Inbox) addNote(ctx context.Context, key, text string, o Origin, headers []batch.RecordHeader) error {
	now, _ := in.d.c.Now()
	return in.add(ctx, &batch.Record{Timestamp: now.UnixMilli(), Key: []byte(key), Value: []byte(text), Headers: headers}, o)
}

func (in *Inbox) add(ctx context.Context, r *batch.Record, o Origin) error {
	r.Headers = append(r.Headers, textHeader(message.HeaderSite, in.d.c.Site), o.header())
	in.last[o.Partition] = o
	delete(in.skipped, o.Partition)
	if in.open.Count() > 0 && in.open.Size()+batch.SizeAlone(r) > stepBytes {
		if err := in.append(ctx); err != nil {
			return err
		}
	}
	_, err := in.open.Append(r)
	return err
}

// timeWaitMax is how long a gateway that reaches the centre waits for its time service. The orders behind wait too.
const timeWaitMax = 5 * time.Minute

var errNoTime = errors.New("it has an expiry, and the site does not know the time: give the gateways a time server")

// awaitTime stores the orders that were added, if the time is not known, and waits for it. All orders of a process together
// wait for timeWaitMax. After that it returns errNoTime.
func (in *Inbox) awaitTime(ctx context.Context) (time.Time, error) {
	for ; ; in.d.timeWaited += checkInterval {
		now, isKnown := in.d.Now()
		if isKnown {
			return now, nil
		}
		if in.d.timeWaited >= timeWaitMax {
			return now, errNoTime
		}
		if err := errors.Join(in.Commit(ctx), retry.Sleep(ctx, checkInterval)); err != nil {
			return now, err
		}
	}
}

// Commit stores the orders that were added, and returns when they are confirmed.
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
	count := in.open.Count()
	b, err := in.open.AppendTo(nil, batch.Conditional)
	in.open.Reset()
	if err != nil {
		return err
	}
	batch.Stamp(b, in.end, -1)
	done := make(chan error, 1)
	in.d.c.Leader.Deliver([]*replica.Append{{Partition: ordersPartition, Batch: b, Acks: metadata.AcksAll, Done: func(a *replica.Append) { done <- a.Err }}})
	select {
	case err = <-done:
	case <-ctx.Done():
		err = ctx.Err()
	case <-time.After(appendTimeout):
		err = replica.ErrUnreachable
	}
	if err != nil {
		return fmt.Errorf("orders can't be stored on site: %w", err)
	}
	in.end += int64(count)
	return nil
}
