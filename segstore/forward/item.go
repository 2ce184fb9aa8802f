package forward

import (
	"fmt"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
)

// Item is one batch in a [Queue].
type Item struct {
	Data     []byte // one whole batch
	Records  int32
	Acks     metadata.Acks
	Deferred time.Duration // as in ingest.Batch
	Owner    any           // for the caller's use; ignored by the queue

	// Withdraw, if not nil, is like ingest.Batch.Withdraw. An item with no records left completes without an
	// error.
	Withdraw func(stalled bool) (rest []byte, records int32, changed bool)

	// The result, set when the item appears in Effects.Completed.
	Offset int64 // offset on the leader; -1 if unknown
	Err    error

	since    time.Time
	producer batch.Producer
	numbered bool // producer is set
	sent     bool // sent since the last error
	attempts int  // number of attempts awaiting a response

	release func(error) // responds to a Kafka client early (see releaseClients); nil for other senders
}

// InFlight reports whether an attempt is still awaiting a response and may therefore read Data.
func (it *Item) InFlight() bool { return it.attempts > 0 }

// Attempt is one request that sends an item to its leader.
type Attempt struct {
	replica.Append
	Item  *Item
	first bool // when it was sent, all earlier batches had completed and no other attempt was in flight
}

// setProducer writes p into the batch's header. batch.Rewrite adjusts the existing CRC, so damaged bytes are
// still detected.
func (it *Item) setProducer(p batch.Producer) error {
	var buf [batch.HeaderLen]byte
	r := batch.Rewrite{LeaderEpoch: -1, Producer: p, KeepClockUnset: true}
	header, err := r.AppendHeader(buf[:0], it.Data)
	if err != nil {
		return fmt.Errorf("numbering a batch: %w", err)
	}
	copy(it.Data, header)
	it.producer, it.numbered = p, true
	return nil
}

// nextNumber returns the producer ID and sequence number of the following batch.
func (it *Item) nextNumber() batch.Producer {
	p := it.producer
	p.Sequence += it.Records
	return p
}

// numberer assigns producer IDs and sequence numbers to batches. It switches to a new producer ID on reaching
// MaxSequence.
type numberer struct {
	next  batch.Producer
	newID func() int64
}

func (n *numberer) renew() { n.next = batch.Producer{ID: n.newID()} }

func (n *numberer) assign(it *Item) error {
	if n.next.ID == 0 || n.next.Sequence > MaxSequence-it.Records {
		n.renew()
	}
	n.next.Epoch = 0
	if h, err := batch.ParseHeader(it.Data); err == nil {
		if clock, ok := h.ClockID(); ok {
			n.next.Epoch = clock.Number
		}
	}
	if err := it.setProducer(n.next); err != nil {
		return err
	}
	n.next = it.nextNumber()
	return nil
}
