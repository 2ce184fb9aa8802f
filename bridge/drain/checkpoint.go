package drain

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"

	"cistern/bridge/status"
	"cistern/gossip/base/fault"
	"cistern/gossip/metadata"
)

// checkpointVersion is the version of the checkpoint format. Any other version is rejected, because ignoring some
// of its fields could cause records to be sent twice.
const checkpointVersion = 4

// Limits on the number of ranges in a checkpoint.
const (
	// MaxFlows is the number of undrained ranges at which the live flow is no longer split.
	MaxFlows = 8
	// MaxDrained is the maximum number of drained ranges. Beyond it, ranges are merged.
	MaxDrained = 24
	// maxRanges limits both the undrained ranges that new producer sessions may leave behind and the total
	// number of ranges, as far as drained ones can be merged.
	maxRanges = MaxFlows + MaxDrained
)

// checkpoint is the persistent state of a partition's drain. It contains all flows, so that a flow can be
// split with a single write.
type checkpoint struct {
	Version uint8   `msgpack:"v"`
	Seeds   seeds   `msgpack:"seeds"`
	Paused  bool    `msgpack:"paused,omitempty"`
	Filters Filters `msgpack:"filters,omitempty"`
	Counts  Tallies `msgpack:"n"`
	Ledger  ledger  `msgpack:"ledger"`
	// Times is stored so that the status can show it after a restart, even if the upstream is down.
	Times status.TimestampPolicy `msgpack:"times,omitempty"`

	Live  flowState   `msgpack:"live"`
	Older []flowState `msgpack:"-"` // undrained ranges, oldest first
	// Drained holds the ranges that the upstream has acknowledged, oldest first. They are resent if the
	// upstream loses them.
	Drained []flowState `msgpack:"-"`
	// Fork describes the start of the live flow's producer session. It is nil if the session can't be undone.
	Fork      *fork      `msgpack:"fork,omitempty"`
	LastAcked ackedRange `msgpack:"last,omitempty"`
	// Duplicates is the part of the log that the upstream may already have but could not deduplicate, or nil.
	Duplicates *duplicateRange `msgpack:"dups,omitempty"`
	// UnknownEnd is the offset after the last record that was reported as unknown, or 0. See flow.onAck.
	UnknownEnd int64      `msgpack:"unknown,omitempty"`
	Backdating backdating `msgpack:"backdating,omitempty"`
}

// flowState is the persistent state of a flow that covers the offsets [From, End). End is 0 for the live
// flow, which is unbounded.
type flowState struct {
	From   int64 `msgpack:"from"`
	End    int64 `msgpack:"end,omitempty"`
	Cursor `msgpack:",inline"`
}

// firstSent returns the first offset that the flow has sent, or will send, under its current producer ID and
// target.
func (f *flowState) firstSent() int64 { return max(f.From, f.Base, f.First) }

// hasAcked reports whether the upstream has acknowledged any record under the current producer ID and target.
func (f *flowState) hasAcked() bool { return f.IsOpened() && f.Position > f.firstSent() }

// sameOffsets reports whether two ranges have the same bounds.
func (f flowState) sameOffsets(o flowState) bool { return f.From == o.From && f.End == o.End }

// compare orders ranges by their offsets.
func (f flowState) compare(o flowState) int { return cmp.Compare(f.From, o.From) }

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

// Tallies counts the records that did not reach the upstream exactly as they were stored.
type Tallies struct {
	Gaps         Tally `msgpack:"gaps"` // deleted or lost before they were sent
	DeadLettered Tally `msgpack:"dlq"`  // rejected by the upstream, or damaged
	Skipped      Tally `msgpack:"skip"` // skipped by an operator
	Restamped    Tally `msgpack:"time"` // sent with a different timestamp
	Abandoned    Tally `msgpack:"aban"` // present upstream, but no longer in the log
}

func (t *Tallies) add(o Tallies, sign int64) {
	t.Gaps.add(o.Gaps, sign)
	t.DeadLettered.add(o.DeadLettered, sign)
	t.Skipped.add(o.Skipped, sign)
	t.Restamped.add(o.Restamped, sign)
	t.Abandoned.add(o.Abandoned, sign)
}

// StateKey returns the key under which a partition's checkpoint is stored in [State].
func StateKey(p metadata.PartitionID) string {
	return fmt.Sprintf("drain/%s/%d", p.Stream, p.Partition)
}

func newCheckpoint(start int64) checkpoint {
	return checkpoint{Version: checkpointVersion, Live: flowState{From: start, Cursor: NewCursor(start)}}
}

// validate returns an error if the checkpoint is invalid. Flows must be in offset order and must not overlap.
func (c *checkpoint) validate() error {
	prevEnd := int64(0)
	for _, f := range c.Older {
		if err := f.validate(); err != nil {
			return err
		}
		if f.From < prevEnd || f.From > f.End || f.reached() > f.End {
			return fmt.Errorf("stored cursor is invalid: a range from %d to %d has position %d, and the previous range ends at %d", f.From, f.End, f.Position, prevEnd)
		}
		prevEnd = f.End
	}
	return c.Live.validate()
}

// DecodeCursor returns the live flow's cursor from an encoded checkpoint. It returns an error if the
// checkpoint is malformed or has an unsupported version.
func DecodeCursor(stored []byte) (Cursor, error) {
	r, err := decodeCheckpoint(stored)
	return r.Live.Cursor, err
}

// IsPaused reports whether an encoded checkpoint marks its partition as paused. A partition without a
// checkpoint is not paused.
func IsPaused(stored []byte) bool {
	if !bytes.Contains(stored, []byte("paused")) { // fast path: the status checks thousands of checkpoints
		return false
	}
	r, err := decodeCheckpoint(stored)
	return err == nil && r.Paused
}

// IsRewound reports whether an encoded checkpoint has moved back to resend records that the upstream lost.
func IsRewound(stored []byte) bool {
	r, err := decodeCheckpoint(stored)
	return err == nil && r.Ledger.Passed > append(r.Older, r.Live)[0].reached()
}

// EncodeCursor returns the encoded checkpoint of a partition whose only flow has the cursor c.
func EncodeCursor(c Cursor) []byte {
	r := newCheckpoint(c.Base)
	r.Live.Cursor = c
	return r.encode()
}

// errState wraps the error from a failed cursor write. No records are sent until a write succeeds.
var errState = errors.New("the cursor can't be saved")

// saveSync makes the flow's cursor durable, and adds counted to the partition's counts in the same write.
func (f *flow) saveSync(counted Tallies) error {
	err := f.put(func() (undo func()) {
		was := f.stored
		f.store()
		f.counts.add(counted, 1)
		return func() {
			f.stored = was
			f.lastAcked = ackedRange{}
			f.counts.add(counted, -1)
		}
	})
	if err == nil {
		f.durable = f.cursor.identity()
		f.storedInDoubt = f.cursor.InDoubt
	}
	return err
}

// put applies change to the checkpoint and makes the result durable. If the write fails, it calls the undo
// function that change returned. Both run with p.saving and p.mu held. Only p.saving is held during the
// write, so that status requests don't wait for the disk.
func (p *partition) put(change func() (undo func())) error {
	p.saving.Lock()
	defer p.saving.Unlock()
	p.mu.Lock()
	undo := change()
	r := p.checkpoint()
	b := r.encode()
	p.mu.Unlock()
	p.assertValid(r)
	err := p.d.cfg.State.PutSync(StateKey(p.id), b)
	p.mu.Lock()
	defer p.mu.Unlock()
	p.putFailed = err != nil
	if err != nil {
		undo()
		return fault.OutcomeUnknown.Errorf("%w: %w", errState, err) // the checkpoint may have been stored anyway
	}
	return nil
}

// saveLazily stores the cursor without syncing. If a crash loses the write, the next lookup simply starts
// further back.
func (f *flow) saveLazily() {
	f.saving.Lock()
	defer f.saving.Unlock()
	f.mu.Lock()
	f.store()
	r := f.checkpoint()
	b := r.encode()
	f.mu.Unlock()
	f.assertValid(r)
	f.d.cfg.State.Put(StateKey(f.id), b)
}

// isStored reports whether the last PutSync succeeded. If it failed, the stored checkpoint may be either the
// new or the old one.
func (p *partition) isStored() bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return !p.putFailed
}

// DrainedOffset returns the offset below which, according to an encoded checkpoint, every record in log has
// either reached the upstream or been discarded. It returns an error if the checkpoint is malformed or has an
// unsupported version.
func DrainedOffset(stored []byte, log Log) (int64, error) {
	r, err := decodeCheckpoint(stored)
	if err != nil {
		return 0, err
	}
	r.undoSession(log)
	lowest := min(r.Live.reached(), r.sessionEnd(log)) // an election may have replaced the later records
	for _, f := range r.Older {
		lowest = min(lowest, f.reached())
	}
	return lowest, nil
}

// DrainedAhead returns the end of the records from offset on that live_first has drained ahead of an older backlog,
// according to an encoded checkpoint. It returns 0 if there are none.
func DrainedAhead(stored []byte, offset int64) int64 {
	r, err := decodeCheckpoint(stored)
	if err != nil || len(r.Older) == 0 || offset < r.Live.From {
		return 0
	}
	return r.Live.reached()
}

// Backlog returns the number of records below end that, according to an encoded checkpoint, have been neither
// drained nor discarded. It returns an error if the checkpoint is malformed or has an unsupported version.
func Backlog(stored []byte, end int64) (int64, error) {
	r, err := decodeCheckpoint(stored)
	if err != nil {
		return 0, err
	}
	n := max(0, end-r.Live.reached())
	for _, f := range r.Older {
		n += max(0, min(f.End, end)-f.reached())
	}
	return n, nil
}
