package downlink

import (
	"context"
	"encoding/json"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/message"
	"cistern/gossip/human"
	"cistern/gossip/retry"
	"cistern/segstore/batch"
	"cistern/segstore/table"
)

// Keys of the ledger's table.
const (
	checkpointKey = "checkpoint"
	waitingPrefix = "w/" // followed by an order's offset; the value is its ticket
)

func waitingKey(offset int64) string { return fmt.Sprintf("%s%012x", waitingPrefix, offset) }

// checkpoint is the state of the ledger after the records below two offsets.
type checkpoint struct {
	Orders, Receipts     int64            // the offsets
	Last                 map[int32]Origin // by partition at the centre
	Counts               Counts
	LastRefusal, LastGap *Event
}

// checkpoint returns the latest checkpoint that this gateway has.
func (d *Downlink) checkpoint() (checkpoint, error) {
	var c checkpoint
	if value, ok := d.c.Table.Get(checkpointKey); ok {
		if err := msgpack.Unmarshal(value, &c); err != nil {
			return checkpoint{}, fmt.Errorf("the downlink's checkpoint can't be read: %w", err)
		}
	}
	if c.Last == nil {
		c.Last = map[int32]Origin{}
	}
	return c, nil
}

// isSettled reports whether the ledger knows an order, and no sender waits for its delivery.
func (d *Downlink) isSettled(offset int64) bool {
	c, _ := d.checkpoint()
	_, isWaiting := d.c.Table.Get(waitingKey(offset))
	return offset < c.Orders && !isWaiting
}

// KeepLedger keeps the ledger whenever this gateway leads its table, until ctx ends.
func (d *Downlink) KeepLedger(ctx context.Context) error {
	changed, unwatch := d.c.Table.WatchLead()
	defer unwatch()
	if d.c.Source == nil && !d.c.Table.Exists() {
		<-ctx.Done()
	}
	for ctx.Err() == nil {
		epoch, leads := d.c.Table.Lead()
		if !leads {
			_ = retry.Await(ctx, changed) // ends early only with ctx
			continue
		}
		l := &ledger{d: d, epoch: epoch}
		if err := l.run(ctx, changed); err != nil && ctx.Err() == nil {
			d.limiter.Warn("downlink: receipts are not written yet", "error", err)
			_ = retry.Sleep(ctx, checkInterval)
		}
	}
	return nil
}

// ledger is the ledger in one leader epoch of its table.
type ledger struct {
	d     *Downlink
	epoch int32
	checkpoint
	orders, receipts fanout.Log

	nextExpiry int64 // the earliest one of the waiting orders, in ms since 1970; it may be too early
	oldest     int64 // the lowest offset among them; it may be too low

	// Of the current step.
	changes map[string][]byte // of the table; nil deletes a key
	added   int               // bytes that they add
	due     []Receipt
}

const (
	// expiryGrace is the time after an order's expiry in which the receipt of a delivery may still arrive.
	expiryGrace = 2 * time.Second
	// idleInterval is how often the ledger checks whether retention has deleted waiting orders.
	idleInterval = 30 * time.Second
	// answerTimeout limits Config.Answer.
	answerTimeout = 15 * time.Second
	// checkpointBytes is the room in the table that waiting orders leave.
	checkpointBytes = 2 * table.ValueBytesMax
)

// run returns nil when the epoch has ended.
func (l *ledger) run(ctx context.Context, changed <-chan struct{}) (err error) {
	if err := l.open(ctx); err != nil {
		return err
	}
	newOrders, unwatch := l.orders.Watch()
	defer unwatch()
	newReceipts, unwatch := l.receipts.Watch()
	defer unwatch()
	for {
		if epoch, leads := l.d.c.Table.Lead(); !leads || epoch != l.epoch {
			return nil
		}
		hasMoved, err := l.step(ctx)
		if err != nil {
			return err
		}
		if hasMoved {
			continue
		}
		select {
		case <-ctx.Done():
			return nil
		case <-changed:
		case <-newOrders:
		case <-newReceipts:
		case <-time.After(l.untilExpiry()):
		}
	}
}

func (l *ledger) open(ctx context.Context) (err error) {
	ctx, cancel := context.WithTimeout(ctx, appendTimeout)
	defer cancel()
	if err = l.d.c.Table.AwaitEnd(ctx); err != nil {
		return err
	}
	if l.checkpoint, err = l.d.checkpoint(); err != nil {
		return err
	}
	if l.orders, err = l.d.c.Logs(ordersPartition); err != nil {
		return err
	}
	l.receipts, err = l.d.c.Logs(receiptsPartition)
	return err
}

// untilExpiry returns the time until the next step is due.
func (l *ledger) untilExpiry() time.Duration {
	now, isKnown := l.d.c.Now()
	if !isKnown || l.nextExpiry == math.MaxInt64 {
		return idleInterval
	}
	return min(idleInterval, max(pauseMin, time.UnixMilli(l.nextExpiry).Add(expiryGrace).Sub(now)))
}

// step reads some orders and receipts. It writes the receipts that are due, and then the table.
func (l *ledger) step(ctx context.Context) (hasMoved bool, err error) {
	orders, receipts := l.Orders, l.Receipts
	l.changes, l.added, l.due = map[string][]byte{}, 0, nil
	l.checkBounds(ctx)
	if l.Orders, err = scan(l.orders, l.Orders, func(r *batch.Record) bool { return l.addOrder(ctx, r) }); err != nil {
		return false, err
	}
	if l.Receipts, err = scan(l.receipts, l.Receipts, l.addReceipt); err != nil {
		return false, err
	}
	hasMoved = l.Orders != orders || l.Receipts != receipts
	if !hasMoved { // only then all deliveries are known
		l.expire()
	}
	if l.Orders == orders && len(l.changes) == 0 {
		return hasMoved, nil
	}
	return true, l.write(ctx)
}

// checkBounds moves the ledger's offsets into their logs. No gateway reads orders while the checkpoint is outside.
func (l *ledger) checkBounds(ctx context.Context) {
	l.Receipts = min(l.Receipts, l.receipts.HighWatermark()) // reading them again does no harm
	start, end := l.orders.StartOffset(), l.orders.HighWatermark()
	replicated, _ := l.orders.(interface {
		EndsBefore(context.Context, int64) bool
	})
	switch {
	case l.Orders < start:
		l.noteGap(fmt.Sprintf("retention has deleted %s before their receipts were written; they may be read again", human.Plural(start-l.Orders, "order")))
		l.Orders = start
	case l.Orders > end && (replicated == nil || replicated.EndsBefore(ctx, l.Orders)):
		l.noteGap(fmt.Sprintf("the site has lost %s with the gateways that had them; they are not read again", human.Plural(l.Orders-end, "order")))
		l.Orders, l.oldest = end, -1 // expire has to look at all waiting orders: new ones will get their offsets
		l.expire()
	}
}

func (l *ledger) write(ctx context.Context) error {
	if err := l.d.appendReceipts(ctx, l.due); err != nil {
		return err
	}
	value, err := msgpack.Marshal(&l.checkpoint)
	if err != nil {
		return err
	}
	var changes []table.Change
	for key, value := range l.changes {
		changes = append(changes, table.Change{Key: key, Value: value})
	}
	return l.d.c.Table.Write(ctx, l.epoch, 0, append(changes, table.Change{Key: checkpointKey, Value: value}))
}

// addOrder books a record of the orders stream. It returns false if the step has no room for it.
func (l *ledger) addOrder(ctx context.Context, r *batch.Record) bool {
	origin, ok := originOf(r)
	if len(l.due) >= receiptsMax || !ok {
		return !ok
	}
	l.Last[origin.Partition] = origin
	t := ticketOf(r)
	now, _ := l.d.c.Now()
	receipt := t.receipt(r.Offset, Stored, now)
	switch key := string(r.Key); {
	case key == keySkipped:
	case key == keyGap:
		l.noteGap(string(r.Value))
	case strings.HasPrefix(key, keyRefused):
		receipt.Topic = key[len(keyRefused):]
		l.refuse(&receipt, string(r.Value))
	case strings.HasPrefix(key, keyExpired):
		receipt.Topic, receipt.State, receipt.Reason = key[len(keyExpired):], Expired, string(r.Value)
		l.Counts.Expired++
	case strings.HasPrefix(key, RequestPrefix):
		l.answer(ctx, &receipt, r, &t)
	default:
		l.Counts.Stored++
		receipt.Time = time.UnixMilli(r.Timestamp).UTC()
		if t.ID != "" && !l.await(r.Offset, &t) {
			receipt.Reason = "too many orders wait for devices: if this one expires, no receipt says so"
		}
	}
	if t.ID != "" {
		l.due = append(l.due, receipt)
	}
	return true
}

func (l *ledger) refuse(r *Receipt, reason string) {
	r.State, r.Reason = Refused, reason
	l.Counts.Refused++
	l.LastRefusal = &Event{Text: fmt.Sprintf("%q: %s", r.Topic, human.OneLine(reason)), At: r.Time.UnixMilli()}
	l.d.limiter.Warn("downlink: an order is refused", "topic", r.Topic, "reason", reason)
}

func (l *ledger) noteGap(text string) {
	now, _ := l.d.c.Now()
	l.LastGap = &Event{Text: text, At: now.UnixMilli()}
	l.d.c.Logger.Warn("downlink: " + text)
}

// answer carries out an order for the gateways, and completes its receipt.
func (l *ledger) answer(ctx context.Context, receipt *Receipt, r *batch.Record, t *ticket) {
	if now, isKnown := l.d.c.Now(); t.Expires != 0 && isKnown && now.UnixMilli() >= t.Expires {
		receipt.State, receipt.Reason = Expired, "the site could not carry it out in time"
		l.Counts.Expired++
		return
	}
	if l.d.c.Answer == nil {
		l.refuse(receipt, "the gateway that keeps the receipts takes no such orders")
		return
	}
	ctx, cancel := context.WithTimeout(ctx, answerTimeout)
	defer cancel()
	answer, err := l.d.c.Answer(ctx, string(r.Key), r.Value)
	if err != nil {
		l.refuse(receipt, err.Error())
		return
	}
	receipt.State = Taken
	if json.Valid(answer) {
		receipt.Answer = answer
	}
}

// await notes that the sender of an order waits for its delivery. It returns false if the table has no room.
func (l *ledger) await(offset int64, t *ticket) bool {
	key := waitingKey(offset)
	value, _ := msgpack.Marshal(t) // it has only strings and numbers
	used, limit := l.d.c.Table.Usage()
	if used+l.added+table.SizeOf(key, value) > limit-checkpointBytes {
		return false
	}
	l.changes[key] = value
	l.added += table.SizeOf(key, value)
	l.Counts.Waiting++
	l.noteWaiting(offset, t)
	return true
}

func (l *ledger) noteWaiting(offset int64, t *ticket) {
	l.oldest = min(l.oldest, offset)
	if t.Expires != 0 {
		l.nextExpiry = min(l.nextExpiry, t.Expires)
	}
}

// addReceipt books a record of the receipts stream. It returns false if the ledger has not read its order yet.
func (l *ledger) addReceipt(r *batch.Record) bool {
	var x Receipt
	_, isImported := header(r, message.HeaderImported) // its offset may be that of another site's stream
	if isImported || json.Unmarshal(r.Value, &x) != nil || x.Client == "" {
		return true
	}
	if x.Offset >= l.Orders {
		return false
	}
	key := waitingKey(x.Offset)
	value, isChanged := l.changes[key]
	if !isChanged {
		value, _ = l.d.c.Table.Get(key)
	}
	if value != nil {
		l.changes[key] = nil
		l.Counts.Waiting--
	}
	return true
}

// expire ends the waiting orders that have expired, or that the stream does not have any more.
func (l *ledger) expire() {
	now, isKnown := l.d.c.Now()
	before, start := now.Add(-expiryGrace).UnixMilli(), l.orders.StartOffset()
	if (!isKnown || before < l.nextExpiry) && start <= l.oldest {
		return
	}
	l.nextExpiry, l.oldest, l.Counts.Waiting = math.MaxInt64, math.MaxInt64, 0
	for key, value := range l.d.c.Table.Range(waitingPrefix) {
		var t ticket
		_ = msgpack.Unmarshal(value, &t) // a damaged ticket ends with retention
		offset, _ := strconv.ParseInt(key[len(waitingPrefix):], 16, 64)
		isLate := isKnown && t.Expires != 0 && t.Expires <= before
		isLost := offset >= l.Orders
		if !isLost && (!isLate && offset >= start || len(l.due) >= receiptsMax) {
			l.Counts.Waiting++
			l.noteWaiting(offset, &t)
			continue
		}
		receipt := t.receipt(offset, Expired, now)
		receipt.Reason = "no device has confirmed it in time"
		if !isLate {
			receipt.Reason = "no device has confirmed it, and the site does not have it any more"
		}
		l.changes[key], l.due = nil, append(l.due, receipt)
		l.Counts.Expired++
	}
}
