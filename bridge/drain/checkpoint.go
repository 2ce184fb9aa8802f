package drain

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"

	"cistern/bridge/status"
	"cistern/gossip/metadata"
)

// Versions of a stored record. Others are refused: without all their fields, records could be sent twice.
const (
	recordVersion       = 3
	legacyRecordVersion = 2 // is still read: see legacyRanges
)

// Limits of the ranges in a partition's record.
const (
	// MaxFlows is the number of ranges to drain from which on a live flow is not split any more.
	MaxFlows = 8
	// MaxDrained is the largest number of drained ranges. Further ones are merged.
	MaxDrained = 24
	// maxRanges is the largest number of ranges that new tenures may leave to drain, and of all ranges together.
	maxRanges = MaxFlows + MaxDrained
)

// checkpoint is the stored state of a partition's drain. It has all flows, so that one write can split a flow.
type checkpoint struct {
	Version uint8   `msgpack:"v"`
	Seeds   seeds   `msgpack:",inline"`
	Paused  bool    `msgpack:"paused,omitempty"`
	Counts  Tallies `msgpack:"n"`
	// Times is stored for the status: after a restart the centre may be down.
	Times status.Times `msgpack:"times,omitempty"`

	Live  flowRecord   `msgpack:"live"`
	Older []flowRecord `msgpack:"-"` // ranges, oldest first
	// Drained are the ranges that the centre has acknowledged, oldest first. They are sent again if the centre
	// has lost them.
	Drained []flowRecord `msgpack:"-"`
	// Fork is the beginning of the live flow's tenure; nil: it can't be undone.
	Fork  *fork `msgpack:"fork,omitempty"`
	Proof proof `msgpack:"proof,omitempty"`
	// Doubted is the part of the log that upstream may have without recognizing it; nil: there is none.
	Doubted *doubted `msgpack:"doubted,omitempty"`
}

// flowRecord is one flow with the offsets [From, End). End is 0 for the live flow, which has no end.
type flowRecord struct {
	From   int64 `msgpack:"from"`
	End    int64 `msgpack:"end,omitempty"`
	Cursor `msgpack:",inline"`
}

// firstSent returns the first offset that the flow has sent, or will send, with its present producer id and target.
func (f *flowRecord) firstSent() int64 { return max(f.From, f.Base, f.First) }

// hasAcked reports whether upstream has acknowledged any of those records.
func (f *flowRecord) hasAcked() bool { return f.IsOpened() && f.Position > f.firstSent() }

// hasOffsetsOf reports whether two ranges have the same bounds.
func (f flowRecord) hasOffsetsOf(o flowRecord) bool { return f.From == o.From && f.End == o.End }

// compare orders ranges by their offsets.
func (f flowRecord) compare(o flowRecord) int { return cmp.Compare(f.From, o.From) }

// Tally counts ranges of records.
type Tally struct {
	Ranges  int64 `msgpack:"n" json:"ranges"`
	Records int64 `msgpack:"r" json:"records"`
}

func oneRange(records int64) Tally { return Tally{1, records} }

func (t *Tally) add(o Tally, sign int64) {
	t.Ranges += sign * o.Ranges
	t.Records += sign * o.Records
}

// Tallies count the records that did not go to the centre as they were stored.
type Tallies struct {
	Gaps         Tally `msgpack:"gaps"` // deleted or lost before they were sent
	DeadLettered Tally `msgpack:"quar"` // refused by the centre, or damaged
	Skipped      Tally `msgpack:"skip"` // skipped by an operator
	Restamped    Tally `msgpack:"time"` // sent with other timestamps
	Abandoned    Tally `msgpack:"aban"` // at the centre, but not in the log any more
}

func (t *Tallies) add(o Tallies, sign int64) {
	t.Gaps.add(o.Gaps, sign)
	t.DeadLettered.add(o.DeadLettered, sign)
	t.Skipped.add(o.Skipped, sign)
	t.Restamped.add(o.Restamped, sign)
	t.Abandoned.add(o.Abandoned, sign)
}

// StateKey returns the key of a partition's record in State.
func StateKey(p metadata.PartitionID) string {
	return fmt.Sprintf("drain/%s/%d", p.Stream, p.Partition)
}

func newRecord(start int64) checkpoint {
	return checkpoint{Version: recordVersion, Live: flowRecord{From: start, Cursor: NewCursor(start)}}
}

// validate returns an error if the record is invalid. Flows must be in the order of their offsets, and must not
// overlap.
func (r *checkpoint) validate() error {
	behind := int64(0)
	for _, f := range r.Older {
		if err := f.validate(); err != nil {
			return err
		}
		if f.From < behind || f.From > f.End || f.reached() > f.End {
			return fmt.Errorf("stored cursor is invalid: a range from %d to %d has position %d, and the range before ends at %d", f.From, f.End, f.Position, behind)
		}
		behind = f.End
	}
	return r.Live.validate()
}

// DecodeCursor reads the live flow's cursor from a stored record.
func DecodeCursor(stored []byte) (Cursor, error) {
	r, err := decodeRecord(stored)
	return r.Live.Cursor, err
}

// IsPaused reports whether a partition with this stored record is paused. Without a record it is not.
func IsPaused(stored []byte) bool {
	if !bytes.Contains(stored, []byte("paused")) { // the status checks thousands of records
		return false
	}
	r, err := decodeRecord(stored)
	return err == nil && r.Paused
}

// EncodeCursor returns the stored record of a partition whose only flow has this cursor.
func EncodeCursor(c Cursor) []byte {
	r := newRecord(c.Base)
	r.Live.Cursor = c
	return r.encode()
}

// errState is the error of a failed write of the cursor. No record is sent until a write succeeds.
var errState = errors.New("the cursor can't be saved")

// saveSync makes the flow's cursor durable, and adds counted to the partition's counts in the same write.
func (f *flow) saveSync(counted Tallies) error {
	err := f.put(func() (undo func()) {
		was := f.stored
		f.store()
		f.counts.add(counted, 1)
		return func() { f.stored, f.proof = was, proof{}; f.counts.add(counted, -1) }
	})
	if err == nil {
		f.durable, f.storedInDoubt = f.cursor.identity(), f.cursor.InDoubt
	}
	return err
}

// put changes the record, and makes it durable. If the write fails, it calls undo. Both change and undo run with p.saving
// and p.mu held. The write holds only p.saving, so that the status does not wait for flash.
func (p *partition) put(change func() (undo func())) error {
	p.saving.Lock()
	defer p.saving.Unlock()
	p.mu.Lock()
	undo := change()
	r := p.record()
	b := r.encode()
	p.mu.Unlock()
	p.assertValid(r)
	err := p.d.cfg.State.PutSync(StateKey(p.id), b)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.putFailed = err != nil
	if err != nil {
		undo()
		return fmt.Errorf("%w: %w", errState, err)
	}
	return nil
}

// saveLazily stores the cursor without a sync. If a crash loses it, the search at the centre begins further
// back.
func (f *flow) saveLazily() {
	f.saving.Lock()
	defer f.saving.Unlock()
	f.mu.Lock()
	f.store()
	r := f.record()
	b := r.encode()
	f.mu.Unlock()
	f.assertValid(r)
	f.d.cfg.State.Put(StateKey(f.id), b)
}

// isStored reports whether the last PutSync has succeeded. Otherwise the stored record may be the new or the
// old one.
func (p *partition) isStored() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.putFailed
}

// DrainedOffset returns the drained offset of a stored record. All records of the log below it are at the centre
// or given up.
func DrainedOffset(stored []byte, log Log) (int64, error) {
	r, err := decodeRecord(stored)
	if err != nil {
		return 0, err
	}
	r.undoSession(log)
	lowest := min(r.Live.reached(), r.endOf(log)) // an election may have replaced the records behind
	for _, f := range r.Older {
		lowest = min(lowest, f.reached())
	}
	return lowest, nil
}

// Backlog returns the number of records below end that a stored record has neither drained nor given up. It returns an
// error if the record can't be decoded.
func Backlog(stored []byte, end int64) (int64, error) {
	r, err := decodeRecord(stored)
	if err != nil {
		return 0, err
	}
	n := max(0, end-r.Live.reached())
	for _, f := range r.Older {
		n += max(0, min(f.End, end)-f.reached())
	}
	return n, nil
}
