package ingest

import (
	"fmt"

	"cistern/segstore/batch"
)

// Withdrawer is a Completion for records that must not be stored late, because their sender may have resent
// them to another gateway. A Journal consults it before every attempt to send them. Withdrawn records
// complete with [ErrUnavailable], although a leader may have them from an earlier attempt.
type Withdrawer interface {
	// Withdraws reports whether the unacknowledged records are withdrawn. stalled is set if an error has
	// delayed one of them for several seconds. Once it returns true, it must do so for all later records to
	// preserve their order. It must not block.
	Withdraws(stalled bool) bool
}

var errWithdrawn = fmt.Errorf("%w: its leader was not reached in time", ErrUnavailable)

// withdrawable is a record in a Batch whose Completion is a Withdrawer.
type withdrawable struct {
	Withdrawer
	index       int // position in the batch
	isWithdrawn bool
}

// findWithdrawable identifies the records that can be withdrawn.
func (b *Batch) findWithdrawable(waiters []waiter) {
	b.withdrawable = nil
	b.withdrawn = 0
	for i := range waiters {
		if w, ok := waiters[i].c.(Withdrawer); ok {
			b.withdrawable = append(b.withdrawable, withdrawable{Withdrawer: w, index: i})
		}
	}
}

// Withdraw consults the batch's Withdrawers. If they withdraw any more records, it returns a new batch with
// the remaining records, and their count. Data is not modified.
func (b *Batch) Withdraw(stalled bool) (rest []byte, records int32, changed bool) {
	for i := range b.withdrawable {
		if w := &b.withdrawable[i]; !w.isWithdrawn && w.Withdraws(stalled) {
			w.isWithdrawn = true
			changed = true
			b.withdrawn++
		}
	}
	if !changed || b.withdrawn == b.Records {
		return nil, 0, changed
	}
	rest, err := without(b.Data, b.withdrawnRecords())
	if err != nil { // the batch is damaged, and its leader will reject it
		return nil, 0, false
	}
	return rest, int32(b.Records - b.withdrawn), true
}

// withdrawnRecords reports for each record whether it is withdrawn.
func (b *Batch) withdrawnRecords() []bool {
	all := make([]bool, b.Records)
	for _, w := range b.withdrawable {
		all[w.index] = w.isWithdrawn
	}
	return all
}

// without returns a copy of a batch with the marked records removed.
func without(data []byte, marked []bool) ([]byte, error) {
	h, err := batch.ParseHeader(data)
	if err != nil {
		return nil, err
	}
	rest := batch.NewBuilder(h.Codec())
	defer rest.Reset()
	if h.ClockUnset() {
		rest.MarkClockUnset()
	}
	for r, err := range batch.Records(data, batch.MaxDecodedBytes) {
		if err == nil && !marked[r.Offset-h.BaseOffset] {
			_, err = rest.Append(&r) // cannot be full, since all the records fit before
		}
		if err != nil {
			return nil, err
		}
	}
	return rest.AppendTo(nil, h.Producer)
}

// failWithdrawn fails the withdrawn records of a completed batch.
func (c *collector) failWithdrawn(s *sentBatch) {
	for i, isWithdrawn := range s.withdrawnRecords()[:len(s.waiters)] {
		if w := &s.waiters[i]; isWithdrawn {
			if w.c.Complete(w.seq, -1, errWithdrawn) {
				c.flushes = append(c.flushes, w.c)
			}
			w.c = nil
		}
	}
	s.BaseOffset = -1 // the leader may have the batch with or without them
}
