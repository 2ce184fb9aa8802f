package forward

import (
	"fmt"
	"slices"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest"
	"cistern/segstore/replica"
)

// Item is one batch in a [Queue].
type Item struct {
	Data     []byte // one whole batch
	Records  int32
	Acks     metadata.Acks
	Deferred time.Duration // as in ingest.Batch
	Delay    time.Duration // as in ingest.Batch
	Owner    any           // for the caller's use; ignored by the queue

	// Review, if not nil, is like ingest.Batch.Review. An item with no records left completes without an error.
	Review func(w ingest.Wait, latest map[string]int64) (rest []byte, records int32, changed bool)
	// CheckedAt starts as ingest.Batch.CheckedAt, and advances with each check.
	CheckedAt time.Time

	// The result, set when the item appears in Effects.Completed.
	Offset int64 // offset on the leader; -1 if unknown
	Err    error

	since    time.Time
	producer batch.Producer // its ID is 0 until the batch is numbered
	sent     bool           // sent since the last error
	inDoubt  bool           // a leader may have it from an earlier attempt
	afterGap bool           // marked with replica.AfterGap
	late     bool           // marked with batch.Header.Late
	attempts int            // number of attempts awaiting a response

	release func(error) // responds to a Kafka client early (see releaseClients); nil for other senders
}

// InFlight reports whether an attempt is still awaiting a response and may therefore read Data.
func (it *Item) InFlight() bool { return it.attempts > 0 }

// Attempt is one request that sends an item to its leader.
type Attempt struct {
	replica.Append
	Item *Item
}

// setProducer writes p into the batch's header. batch.Rewrite adjusts the existing CRC, so damaged bytes are
// still detected.
func (it *Item) setProducer(p batch.Producer) error {
	var buf [batch.HeaderLen]byte
	r := batch.Rewrite{LeaderEpoch: -1, Producer: p, KeepClockUnset: true, KeepNoneRetained: true, Late: it.late}
	if it.afterGap {
		r.LeaderEpoch = replica.AfterGap
	}
	header, err := r.AppendHeader(buf[:0], it.Data)
	if err != nil {
		return fmt.Errorf("numbering a batch: %w", err)
	}
	copy(it.Data, header)
	it.producer = p
	return nil
}

// markAfterGap lets the leader accept the batch without the earlier ones, which must all have completed.
func (it *Item) markAfterGap() {
	it.afterGap = true
	it.rewrite()
}

// markLate keeps MQTT subscribers from receiving the batch's messages at QoS 0.
func (it *Item) markLate() {
	it.late = true
	it.rewrite()
}

// rewrite updates the header of a batch that may have been sent before.
func (it *Item) rewrite() {
	it.Data = slices.Clone(it.Data) // an attempt at a previous leader may be reading it
	_ = it.setProducer(it.producer) // cannot fail, since the batch has been numbered before
}

// numberer assigns producer IDs and sequence numbers to batches. It switches to a new producer ID on reaching
// MaxSequence.
type numberer struct {
	next  batch.Producer
	newID func() int64
}

func (n *numberer) assign(it *Item) error {
	if n.next.ID == 0 || n.next.Sequence > MaxSequence-it.Records {
		n.next = batch.Producer{ID: n.newID()}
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
	n.next.Sequence += it.Records
	return nil
}
