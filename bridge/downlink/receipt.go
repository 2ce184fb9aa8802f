package downlink

import (
	"context"
	"encoding/json"
	"time"

	"cistern/bridge/record"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
)

// Receipt is a delivery receipt, which is stored as the JSON value of a record in [metadata.ReceiptsStream].
// A command gets a [Pending] receipt if the site accepts it, and always gets a receipt with its final state.
// Fields may be added but are never renamed.
type Receipt struct {
	ID       string          `json:"id"` // the command's cistern.receipt header
	Site     string          `json:"site"`
	Topic    string          `json:"topic"`
	State    State           `json:"state"`
	Client   string          `json:"client,omitempty"` // client ID of the device that determined the state; "" if the site did
	User     string          `json:"user,omitempty"`   // the device's user; "" unless authenticated by password or certificate
	Reason   string          `json:"reason,omitempty"`
	Response json.RawMessage `json:"response,omitempty"` // see Config.HandleRequest
	Time     time.Time       `json:"time"`
	Offset   int64           `json:"offset"` // the command's offset in metadata.CommandsStream
}

// ReceiptKey returns the record key for a command's receipts.
func ReceiptKey(site, id string) string { return metadata.ReceiptsStream + "/" + site + "/" + id }

// needsReceipt reports whether the sender wants a receipt for the command's current state and it has not been
// written yet.
func (e *entry) needsReceipt() bool {
	neverStored := e.State == Pending && e.StoredAt == 0
	return e.ID != "" && e.Reported != e.State && !neverStored
}

// dueReceipts returns the receipts that have not been written yet.
func (e *entry) dueReceipts(site string) (due []Receipt) {
	r := Receipt{ID: e.ID, Site: site, Topic: displayTopic(e.Topic), Offset: e.offset}
	if e.StoredAt != 0 && e.Reported == "" {
		r.State = Pending
		r.Time = time.UnixMilli(e.StoredAt).UTC()
		due = append(due, r)
	}
	if e.State != Pending {
		r.State = e.State
		r.Time = time.UnixMilli(e.At).UTC()
		r.Client = e.By.Client
		r.User = e.By.User
		r.Reason = e.Reason
		r.Response = e.Response
		due = append(due, r)
	}
	return due
}

// startReceipts starts writing the receipts that are due, unless a write is already in progress. All entries
// must already be in the table.
func (l *ledger) startReceipts(ctx context.Context) {
	if l.reporting {
		return
	}
	var due []Receipt
	reported := map[*trackedEntry]State{}
	for _, e := range l.entries {
		if e.needsReceipt() && len(reported) < changesPerWrite {
			due = append(due, e.dueReceipts(l.d.c.Site)...)
			reported[e] = e.State
		}
	}
	if len(due) == 0 {
		return
	}
	l.reporting = true
	l.running.Go(func() {
		l.d.stalls.set(stalledReceipts, nil)
		for backoff := (retry.Backoff{Min: minBackoff, Max: 5 * time.Second}); ; {
			err := l.d.appendReceipts(ctx, due)
			if err == nil {
				break
			}
			l.d.stalls.set(stalledReceipts, err)
			if backoff.Sleep(ctx) != nil {
				return
			}
		}
		l.d.stalls.clear(stalledReceipts)
		l.results <- func() { l.markReported(reported) }
	})
}

// markReported records, for each command, the last state whose receipt has been written.
func (l *ledger) markReported(reported map[*trackedEntry]State) {
	l.reporting = false
	for e, state := range reported {
		e.Reported = state
		if state.IsFinal() {
			e.Reason, e.Response = "", nil // only the receipt needs them
		}
		l.save(e)
	}
}

// appendReceipts appends receipts and waits until all of them are committed. After an error, some may have
// been stored.
func (d *Downlink) appendReceipts(ctx context.Context, receipts []Receipt) error {
	done := make(ingest.Results, len(receipts))
	for _, x := range receipts {
		value, err := json.Marshal(x)
		if err != nil {
			return err
		}
		now := time.Now()
		r := batch.Record{Timestamp: now.UnixMilli(), Key: []byte(ReceiptKey(x.Site, x.ID)), Value: value,
			Headers: []batch.RecordHeader{textHeader(record.HeaderReceipt, x.ID), textHeader(record.HeaderSite, x.Site)}}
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
