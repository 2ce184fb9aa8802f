package ingest

import (
	"fmt"
	"iter"
	"slices"
	"time"

	"cistern/segstore/batch"
)

// Reviewer decides what becomes of a record that could not be stored at once. Its sender may have moved to another
// gateway meanwhile, and stored it or newer ones from there. A Journal consults it before every attempt to send the record.
type Reviewer interface {
	// Review must not block. Once it withdraws a record that its sender will resend, it must also withdraw the later
	// ones, to preserve their order.
	Review(Wait) Decision
}

// Wait describes what has happened to a record on its way to the leader.
type Wait struct {
	Since time.Time // see Seen.At

	IsDelayed bool // it has waited for so long that a device may have given up on it
	IsStalled bool // an error has delayed it for several seconds
	// IsInterrupted means that this gateway was out of touch with the leader. It is back, and has read what it missed.
	IsInterrupted bool
	// IsSuperseded means that this includes another gateway's record on the same topic, or may have.
	IsSuperseded bool
}

// Decision is what a [Reviewer] makes of a record.
type Decision uint8

const (
	// Send stores the record as it is.
	Send Decision = iota
	// Archive stores the record for the upstream, but not as its topic's current value: it loses its retain flag, and its
	// batch is marked as late.
	Archive
	// Withdraw completes the record with [ErrWithdrawn].
	Withdraw
)

// ErrWithdrawn is the result of a withdrawn record. A leader may have it from an earlier attempt.
var ErrWithdrawn = fmt.Errorf("%w: it has waited for so long that it may be outdated", ErrUnavailable)

// Seen is how far this gateway had seen a partition's log when a batch got its first record with a Reviewer. Other gateways' records from there on
// count as newer than those of the batch, since no clock can be trusted to order them. An offset is -1 if it is unknown.
type Seen struct {
	At          time.Time
	End         int64
	BeforeLapse int64 // replaces End for the records with Sender.IsOverdue
}

// reviewed is a record that has a Reviewer.
type reviewed struct {
	Reviewer
	topic     string
	index     int32 // position in the batch
	isOverdue bool
	decision  Decision
}

// Topics yields the topic of each record that can still be superseded, with the offset from which another gateway's record
// would do so.
func (b *Batch) Topics() iter.Seq2[string, int64] {
	return func(yield func(string, int64) bool) {
		for i := range b.reviewed {
			if r := &b.reviewed[i]; r.decision == Send && !yield(r.topic, b.newerFrom(r)) {
				return
			}
		}
	}
}

func (b *Batch) newerFrom(r *reviewed) int64 {
	if r.isOverdue {
		return b.seen.BeforeLapse
	}
	return b.seen.End
}

// CheckedAt returns when the records were known to be newer than those of the site. That is the zero time if one is
// overdue. ok is false if none has a Reviewer.
func (b *Batch) CheckedAt() (at time.Time, ok bool) {
	if slices.ContainsFunc(b.reviewed, func(r reviewed) bool { return r.isOverdue }) {
		return time.Time{}, true
	}
	return b.seen.At, len(b.reviewed) > 0
}

// Review consults the batch's Reviewers. latest has the offset of the last record that other gateways have stored on
// each topic; it is nil unless w.IsInterrupted is set.
//
// If a decision changes, Review returns a new batch with the remaining records, and their count. Data is not modified.
func (b *Batch) Review(w Wait, latest map[string]int64) (rest []byte, records int32, changed bool) {
	w.Since = b.seen.At
	for i := range b.reviewed {
		r := &b.reviewed[i]
		if r.decision != Send {
			continue
		}
		offset, isListed := latest[r.topic]
		from := b.newerFrom(r)
		w.IsSuperseded = isListed && from >= 0 && offset >= from
		r.decision = r.Review(w)
		changed = changed || r.decision != Send
		if r.decision == Withdraw {
			b.withdrawn++
		}
	}
	if !changed || b.withdrawn == b.Records {
		return nil, 0, changed
	}
	rest, err := rebuild(b.Data, b.decisions())
	if err != nil { // the batch is damaged, and its leader will reject it
		return nil, 0, false
	}
	return rest, int32(b.Records - b.withdrawn), true
}

// decisions returns the decision on each record.
func (b *Batch) decisions() []Decision {
	all := make([]Decision, b.Records)
	for _, r := range b.reviewed {
		all[r.index] = r.decision
	}
	return all
}

// rebuild returns a copy of a batch with the decisions carried out.
func rebuild(data []byte, decisions []Decision) ([]byte, error) {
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
		if err != nil {
			return nil, err
		}
		decision := decisions[r.Offset-h.BaseOffset]
		if decision == Withdraw {
			continue
		}
		if decision == Archive {
			r.Headers = slices.DeleteFunc(slices.Clone(r.Headers), func(h batch.RecordHeader) bool { return h.Key == batch.HeaderRetain })
		}
		if _, err := rest.Append(&r); err != nil { // it cannot be full, since all the records fit before
			return nil, err
		}
	}
	rebuilt, err := rest.AppendTo(nil, h.Producer)
	if slices.Contains(decisions, Archive) {
		batch.MarkLate(rebuilt)
	}
	return rebuilt, err
}

// failWithdrawn fails the withdrawn records of a completed batch.
func (c *collector) failWithdrawn(s *sentBatch) {
	for i, decision := range s.decisions()[:len(s.waiters)] {
		if w := &s.waiters[i]; decision == Withdraw && w.c != nil {
			if w.c.Complete(w.seq, -1, ErrWithdrawn) {
				c.flushes = append(c.flushes, w.c)
			}
			w.c = nil
		}
	}
	s.BaseOffset = -1 // the leader may have the batch with or without them
}
