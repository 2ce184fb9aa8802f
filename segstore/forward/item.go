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
	Data    []byte // one whole batch
	Records int32
	Acks    metadata.Acks
	Owner   any // the caller's; the queue does not use it

	// Withdraw is like ingest.Batch.Withdraw, or nil. An item without remaining records is answered without an error.
	Withdraw func(isStalled bool) (rest []byte, records int32, isChanged bool)

	// Set when the item is in Effects.Answer.
	Offset int64 // at the leader, -1 if not known
	Err    error

	since    time.Time
	producer batch.Producer
	numbered bool  // producer is set
	sent     bool  // since the last error
	attempts int   // number of attempts without an answer
	next     int64 // for a batch from the parked log: the offset after it; else 0

	release func(error) // answers a Kafka client ahead of the result, see releaseClients; nil for other senders

	needsReplicas bool // it is being parked, which does not confirm it
}

// InFlight reports whether an attempt has no answer, and may still read Data.
func (it *Item) InFlight() bool { return it.attempts > 0 }

// Attempt is one request that sends an item to its leader.
type Attempt struct {
	replica.Append
	Item  *Item
	first bool // when it was sent, all earlier batches had been answered, and no other attempt was in flight
}

// setProducer writes p into the batch's header. batch.Rewrite corrects the CRC, so that damaged
// bytes are still detected.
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

// nextNumber returns the producer id and sequence number of the batch that follows.
func (it *Item) nextNumber() batch.Producer {
	p := it.producer
	p.Sequence += it.Records
	return p
}

// numberer gives producer ids and sequence numbers to batches. After SequenceMax it takes a new
// producer id.
type numberer struct {
	next  batch.Producer
	newID func() int64
}

func (n *numberer) renew() { n.next = batch.Producer{ID: n.newID()} }

func (n *numberer) assign(it *Item) error {
	if n.next.ID == 0 || n.next.Sequence > SequenceMax-it.Records {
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

// Remap replaces the producer id of parked batches, after their leader has forgotten the id that
// they have on flash. The sequence number of a record is its offset minus From.
type Remap struct {
	From, To int64 // offsets in the parked log, without To
	Producer int64 // the new id
}

func (r Remap) covers(offset int64) bool { return offset >= r.From && offset < r.To }

func (r Remap) producer(offset int64) batch.Producer {
	return batch.Producer{ID: r.Producer, Sequence: int32(offset - r.From)}
}
