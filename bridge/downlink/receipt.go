package downlink

import (
	"context"
	"encoding/json"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/mqtt"
	"cistern/bridge/mqtt/message"
	"cistern/gossip/metadata"
	"cistern/gossip/retry"
	"cistern/segstore/batch"
)

// Receipt is the value of a record of metadata.ReceiptsStream, as JSON. Fields are added, never renamed.
type Receipt struct {
	ID     string          `json:"id"` // the order's header cistern.receipt
	Site   string          `json:"site"`
	Topic  string          `json:"topic"`
	State  State           `json:"state"`
	Client string          `json:"client,omitempty"` // the device's client id; "" for a receipt of the site
	Reason string          `json:"reason,omitempty"`
	Answer json.RawMessage `json:"answer,omitempty"` // see Config.Answer
	Time   time.Time       `json:"time"`
	Offset int64           `json:"offset"` // of the order in metadata.OrdersStream
}

// State is the step of an order that a receipt reports. All but Stored end the order, though other devices may still take it.
type State string

// The states.
const (
	Stored  State = "stored"  // the site has it on flash
	Taken   State = "taken"   // a device has confirmed it, or the site has answered it
	Sent    State = "sent"    // a device got it with QoS 0, which has no confirmation
	Expired State = "expired" // no device has confirmed it in time, and none gets it any more
	Refused State = "refused" // by the site or by a device
)

// ReceiptKey returns the key of the receipts of an order. At an MQTT centre it is their topic, behind the uplink's prefix.
func ReceiptKey(site, id string) string { return metadata.ReceiptsStream + "/" + site + "/" + id }

// ticket has the fields of an order that its receipts need.
type ticket struct {
	ID, Topic string
	Device    string `msgpack:",omitempty"` // see message.HeaderDevice
	Expires   int64  `msgpack:",omitempty"` // in ms since 1970; 0: never
}

// ticketOf returns the ticket of a record of the orders stream. Its ID is "" if the sender wants no receipts.
func ticketOf(r *batch.Record) ticket {
	t := ticket{Topic: quoted(string(r.Key)), Expires: expiryOf(r)}
	t.ID, _ = header(r, message.HeaderReceipt)
	t.Device, _ = header(r, message.HeaderDevice)
	return t
}

func (t *ticket) receipt(offset int64, s State, at time.Time) Receipt {
	return Receipt{ID: t.ID, Topic: t.Topic, State: s, Time: at.UTC().Truncate(time.Millisecond), Offset: offset}
}

// appendReceipts returns when all receipts are confirmed. After an error some may be stored.
func (d *Downlink) appendReceipts(ctx context.Context, receipts []Receipt) error {
	done := make(completion, len(receipts))
	for _, x := range receipts {
		x.Site = d.c.Site
		value, err := json.Marshal(x)
		if err != nil {
			return err
		}
		now := time.Now()
		r := batch.Record{Timestamp: now.UnixMilli(), Key: []byte(ReceiptKey(x.Site, x.ID)), Value: value,
			Headers: []batch.RecordHeader{textHeader(message.HeaderReceipt, x.ID), textHeader(message.HeaderSite, x.Site)}}
		if mark := d.c.ClockMark(nil, now); len(mark) > 0 {
			r.Headers = append(r.Headers, batch.RecordHeader{Key: batch.HeaderClock, Value: mark})
		}
		if err := d.c.Records.Append(ctx, receiptsPartition, &r, done, 0); err != nil {
			return err
		}
	}
	for range receipts {
		select {
		case err := <-done:
			if err != nil {
				return err
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// completion gets the result of each receipt. It implements ingest.Completion.
type completion chan error

func (c completion) Complete(_ uint64, _ int64, err error) bool {
	c <- err
	return false
}

func (completion) Flush() {}

// deliveriesMax limits the deliveries at this gateway whose receipts are not written yet. Each takes 64 bytes and a client id.
const deliveriesMax = 1 << 16

// receiptsMax is the number of receipts that are written at a time.
const receiptsMax = 1024

// deliveries is the queue of deliveries that may need a receipt.
type deliveries struct {
	added   chan struct{}
	dropped atomic.Int64

	mu    sync.Mutex
	queue []delivery
}

type delivery struct {
	mqtt.OrderDelivery
	at int64 // ms since 1970
}

// NoteDelivery implements mqtt.Orders.
func (d *Downlink) NoteDelivery(o mqtt.OrderDelivery) {
	now, _ := d.c.Now()
	q := &d.deliveries
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.queue) >= deliveriesMax {
		q.dropped.Add(1)
		return
	}
	q.queue = append(q.queue, delivery{o, now.UnixMilli()})
	retry.Wake(q.added)
}

// first returns the oldest deliveries.
func (q *deliveries) first() []delivery {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.queue[:min(len(q.queue), receiptsMax)]
}

func (q *deliveries) remove(n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.queue = q.queue[n:]
	if len(q.queue) == 0 {
		q.queue = nil
	}
}

// lastReceiptsTimeout is the time for the receipts that are due when the gateway stops.
const lastReceiptsTimeout = time.Second

// WriteReceipts writes the receipts for deliveries at this gateway, until ctx ends.
func (d *Downlink) WriteReceipts(ctx context.Context) error {
	writing, cancel := context.WithCancel(context.WithoutCancel(ctx))
	defer cancel()
	context.AfterFunc(ctx, func() { time.AfterFunc(lastReceiptsTimeout, cancel) })
	pause := retry.Backoff{Min: pauseMin, Max: 5 * time.Second}
	for writing.Err() == nil {
		due := d.deliveries.first()
		if len(due) == 0 {
			if retry.Await(ctx, d.deliveries.added) != nil && len(d.deliveries.first()) == 0 {
				break
			}
			continue
		}
		receipts, err := d.receiptsOf(due)
		if err == nil {
			err = d.appendReceipts(writing, receipts)
		}
		if err != nil {
			d.limiter.Warn("downlink: receipts are not written yet", "error", err)
			_ = pause.Sleep(writing) // ends early only with the loop
			continue
		}
		pause.Reset()
		d.deliveries.remove(len(due))
	}
	return nil
}

// receiptsOf returns the receipts that the senders want for these deliveries.
func (d *Downlink) receiptsOf(due []delivery) (receipts []Receipt, err error) {
	log, err := d.c.Logs(ordersPartition)
	if err != nil {
		return nil, err
	}
	tickets := map[int64]ticket{} // of the last read
	for _, x := range due {
		if x.Retain && d.isSettled(x.Offset) { // a device gets a retained order with each subscription
			continue
		}
		if _, isRead := tickets[x.Offset]; !isRead {
			clear(tickets)
			_, err = scan(log, x.Offset, func(r *batch.Record) bool {
				tickets[r.Offset] = ticketOf(r)
				return true
			})
			if err != nil {
				return nil, err
			}
		}
		if t := tickets[x.Offset]; t.ID != "" && (t.Device == "" || t.Device == x.Client) {
			receipts = append(receipts, x.receipt(&t))
		}
	}
	return receipts, nil
}

func (x *delivery) receipt(t *ticket) Receipt {
	r := t.receipt(x.Offset, Taken, time.UnixMilli(x.at))
	r.Client = x.Client
	switch {
	case x.QoS == 0:
		r.State = Sent
	case x.Reason.Failed():
		r.State, r.Reason = Refused, fmt.Sprintf("the device has answered: %s", x.Reason)
	}
	return r
}
