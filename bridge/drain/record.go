package drain

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/metadata"
	"cistern/segstore"
)

// recordVersion is the version of a stored record. Other versions are refused: without all their fields, records
// could be sent twice.
const recordVersion = 2

// Limits of the ranges in a partition's record.
const (
	// FlowsMax is the largest number of ranges to drain.
	FlowsMax = 8
	// DrainedMax is the largest number of drained ranges.
	DrainedMax = 16
	// formerMax is the largest number of former targets of the drained ranges.
	formerMax = 2
)

// record is the stored state of a partition's drain. It has all flows, so that one write can split a flow.
type record struct {
	Version uint8   `msgpack:"v"`
	Seeds   seeds   `msgpack:",inline"`
	Paused  bool    `msgpack:"paused,omitempty"`
	Counts  Tallies `msgpack:"n"`
	// Times is stored for the status: after a restart the centre may be down.
	Times Times `msgpack:"times,omitempty"`

	Live  flowRecord   `msgpack:"live"`
	Older []flowRecord `msgpack:"older,omitempty"` // ranges, oldest first
	// Drained are the ranges that the centre has acknowledged, oldest first. They are sent again if the centre
	// has lost them.
	Drained []flowRecord    `msgpack:"-"`
	Stored  []drainedRecord `msgpack:"drained,omitempty"` // Drained in its stored form
	// Fork is the beginning of the live flow's tenure; nil: it can't be undone.
	Fork  *fork `msgpack:"fork,omitempty"`
	Proof proof `msgpack:"proof,omitempty"`
	// Doubted is set when the log is orphaned; nil: upstream recognizes all of its records.
	Doubted *doubted `msgpack:"doubted,omitempty"`
}

// flowRecord is one flow with the offsets [From, End). End is 0 for the live flow, which has no end.
type flowRecord struct {
	From int64 `msgpack:"from"`
	End  int64 `msgpack:"end,omitempty"`
	// Beside: newer records reached the centre before the last ones of this flow.
	Beside bool `msgpack:"beside,omitempty"`
	Cursor `msgpack:",inline"`
}

// drainedRecord is the compact form of a drained range.
type drainedRecord struct {
	_msgpack                                    struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	From, End                                   int64
	Beside, Fresh, Anchored                     bool
	Base, Producer, Seed, CentreOffset, AckedAt int64
	ProducerEpoch                               int16
	LogEpoch                                    int32
	Target                                      *Target // nil: that of the next younger flow
}

// packed returns the stored form of Drained.
func (r *record) packed() (all []drainedRecord) {
	to, former := r.Live.Target, 0
	for _, f := range slices.Backward(r.Drained) {
		d := drainedRecord{From: f.From, End: f.End, Beside: f.Beside, Fresh: f.Fresh, Anchored: f.Anchored,
			Base: f.Base, Producer: f.Producer, Seed: f.Seed, CentreOffset: f.CentreOffset, AckedAt: f.AckedAt, ProducerEpoch: f.ProducerEpoch, LogEpoch: f.LogEpoch}
		if f.Target != to {
			if former++; former > formerMax {
				break
			}
			to = f.Target
			d.Target = &f.Target
		}
		all = append(all, d)
	}
	slices.Reverse(all)
	return all
}

// unpack restores Drained from Stored, where a nil Target repeats that of the next younger flow.
func (r *record) unpack() {
	to := r.Live.Target
	for _, d := range slices.Backward(r.Stored) {
		if d.Target != nil {
			to = *d.Target
		}
		r.Drained = append(r.Drained, flowRecord{From: d.From, End: d.End, Beside: d.Beside, Cursor: Cursor{
			Position: d.End, Base: d.Base, Target: to, Fresh: d.Fresh, Producer: d.Producer, Seed: d.Seed, ProducerEpoch: d.ProducerEpoch,
			CentreOffset: d.CentreOffset, Anchored: d.Anchored, AckedAt: d.AckedAt, LogEpoch: d.LogEpoch}})
	}
	slices.Reverse(r.Drained)
	r.Stored = nil
}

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
	Gaps        Tally `msgpack:"gaps"` // deleted or lost before they were sent
	Quarantined Tally `msgpack:"quar"` // refused by the centre, or damaged
	Skipped     Tally `msgpack:"skip"` // skipped by an operator
	Retimed     Tally `msgpack:"time"` // sent with other timestamps
	Abandoned   Tally `msgpack:"aban"` // at the centre, but not in the log any more
}

func (t *Tallies) add(o Tallies, sign int64) {
	t.Gaps.add(o.Gaps, sign)
	t.Quarantined.add(o.Quarantined, sign)
	t.Skipped.add(o.Skipped, sign)
	t.Retimed.add(o.Retimed, sign)
	t.Abandoned.add(o.Abandoned, sign)
}

// StateKey returns the key of a partition's record in State.
func StateKey(p metadata.PartitionID) string {
	return fmt.Sprintf("drain/%s/%d", p.Stream, p.Partition)
}

func newRecord(start int64) record {
	return record{Version: recordVersion, Live: flowRecord{From: start, Cursor: NewCursor(start)}}
}

func (r *record) encode() []byte {
	stored := *r
	stored.Stored = r.packed()
	b, err := msgpack.Marshal(&stored)
	if err != nil { // impossible: the struct has only plain fields
		panic("drain: encoding a cursor: " + err.Error())
	}
	if len(b) > segstore.StateValueMax && r.Fork != nil { // the drain would stop if the record were refused
		stored.Fork = nil
		return stored.encode()
	}
	return b
}

func decodeRecord(b []byte) (record, error) {
	var v struct {
		Version uint8 `msgpack:"v"`
	}
	if err := msgpack.Unmarshal(b, &v); err != nil {
		return record{}, fmt.Errorf("stored cursor can't be read: %w", err)
	}
	if v.Version != recordVersion {
		return record{}, fmt.Errorf("stored cursor has version %d, this program knows only %d: drain with the version of Cistern that wrote it", v.Version, recordVersion)
	}
	var r record
	if err := msgpack.Unmarshal(b, &r); err != nil {
		return record{}, fmt.Errorf("stored cursor can't be read: %w", err)
	}
	r.unpack()
	return r, r.validate()
}

// validate returns an error if the record is invalid. Flows must be in the order of their offsets, and must not
// overlap.
func (r *record) validate() error {
	if len(r.Older) > FlowsMax || len(r.Drained) > DrainedMax {
		return fmt.Errorf("stored cursor is invalid: it has %d ranges and %d drained ones, the limits are %d and %d", len(r.Older), len(r.Drained), FlowsMax, DrainedMax)
	}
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
