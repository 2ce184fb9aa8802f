package drain

import (
	"bytes"
	"fmt"
	"slices"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/segstore"
)

// storedCheckpoint is the on-disk form of a checkpoint. It is written every second, so its ranges are encoded
// compactly.
type storedCheckpoint struct {
	checkpoint `msgpack:",inline"`
	Pending    []storedRange `msgpack:"todo,omitempty"` // Older
	Done       []storedRange `msgpack:"done,omitempty"` // Drained
}

// storedRange is the on-disk form of a range. End, Position and Base are relative to From.
type storedRange struct {
	_msgpack                         struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	From, End, Position, Base        int64
	First, Skip                      int64 // as in Cursor
	Fresh, InDoubt, Anchored, Merged bool
	Producer, Seed, NameSeed         int64
	UpstreamOffset, Horizon, AckedAt int64
	ProducerEpoch                    int16
	LogEpoch                         int32
	Target                           *Target // nil if it equals that of the next newer range, or of the live flow
}

// packRanges converts ranges to their on-disk form. live is the live flow's target.
func packRanges(ranges []flowState, live Target) []storedRange {
	all := make([]storedRange, len(ranges))
	younger := live
	for i, f := range slices.Backward(ranges) {
		all[i] = storedRange{From: f.From, End: f.End - f.From, Position: f.Position - f.From, Base: f.Base - f.From, First: f.First, Skip: f.Skip,
			Fresh: f.Fresh, InDoubt: f.InDoubt, Anchored: f.Anchored, Merged: f.Merged, Producer: f.Producer, Seed: f.Seed, NameSeed: f.NameSeed,
			UpstreamOffset: f.UpstreamOffset, Horizon: f.Horizon, AckedAt: f.AckedAt, ProducerEpoch: f.ProducerEpoch, LogEpoch: f.LogEpoch}
		if f.Target != younger {
			all[i].Target, younger = &f.Target, f.Target
		}
	}
	return all
}

// unpackRanges is the inverse of packRanges.
func unpackRanges(stored []storedRange, live Target) (all []flowState) {
	target := live
	for _, s := range slices.Backward(stored) {
		if s.Target != nil {
			target = *s.Target
		}
		all = append(all, flowState{From: s.From, End: s.From + s.End, Cursor: Cursor{
			Position: s.From + s.Position, Base: s.From + s.Base, First: s.First, Skip: s.Skip, Target: target,
			Fresh: s.Fresh, InDoubt: s.InDoubt, Anchored: s.Anchored, Merged: s.Merged, Producer: s.Producer, Seed: s.Seed, NameSeed: s.NameSeed,
			UpstreamOffset: s.UpstreamOffset, Horizon: s.Horizon, AckedAt: s.AckedAt, ProducerEpoch: s.ProducerEpoch, LogEpoch: s.LogEpoch}})
	}
	slices.Reverse(all)
	return all
}

// encode returns the on-disk form of the checkpoint. If that is too large, it drops first the fork and then
// the oldest drained ranges, because a rejected write would stop the drain. This only happens with many
// targets that have long names.
func (r *checkpoint) encode() []byte {
	s := storedCheckpoint{checkpoint: *r, Pending: packRanges(r.Older, r.Live.Target), Done: packRanges(r.Drained, r.Live.Target)}
	for {
		var b bytes.Buffer
		encoder := msgpack.NewEncoder(&b)
		encoder.UseCompactInts(true)
		if err := encoder.Encode(&s); err != nil { // impossible: the struct has only plain fields
			panic("drain: encoding a cursor: " + err.Error())
		}
		switch {
		case b.Len() <= segstore.MaxStateValue:
			return b.Bytes()
		case s.Fork != nil:
			s.Fork = nil
		case len(s.Done) > 0:
			s.Done = s.Done[1:]
		default:
			return b.Bytes()
		}
	}
}

func decodeCheckpoint(b []byte) (checkpoint, error) {
	var v struct {
		Version uint8 `msgpack:"v"`
	}
	if err := msgpack.Unmarshal(b, &v); err != nil {
		return checkpoint{}, fmt.Errorf("stored cursor can't be read: %w", err)
	}
	if v.Version != checkpointVersion && v.Version != legacyCheckpointVersion {
		return checkpoint{}, fmt.Errorf("stored cursor has version %d, but this binary supports only %d and %d: drain with the version of Cistern that wrote it",
			v.Version, legacyCheckpointVersion, checkpointVersion)
	}
	var s struct {
		storedCheckpoint `msgpack:",inline"`
		legacyRanges     `msgpack:",inline"`
	}
	if err := msgpack.Unmarshal(b, &s); err != nil {
		return checkpoint{}, fmt.Errorf("stored cursor can't be read: %w", err)
	}
	r := s.checkpoint
	r.Older, r.Drained = unpackRanges(s.Pending, r.Live.Target), unpackRanges(s.Done, r.Live.Target)
	if v.Version == legacyCheckpointVersion {
		r.Version, r.Older, r.Drained = checkpointVersion, s.LegacyOlder, s.unpackDrained(r.Live.Target)
	}
	return r, r.validate()
}

// legacyRanges holds the ranges of a checkpoint in the legacyCheckpointVersion format.
type legacyRanges struct {
	LegacyOlder   []flowState `msgpack:"older"`
	LegacyDrained []struct {
		_msgpack                                      struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
		From, End                                     int64
		Unused, Fresh, Anchored                       bool
		Base, Producer, Seed, UpstreamOffset, AckedAt int64
		ProducerEpoch                                 int16
		LogEpoch                                      int32
		Target                                        *Target
	} `msgpack:"drained"`
}

func (l *legacyRanges) unpackDrained(live Target) []flowState {
	var all []storedRange
	for _, d := range l.LegacyDrained {
		all = append(all, storedRange{From: d.From, End: d.End - d.From, Position: d.End - d.From, Base: d.Base - d.From, Fresh: d.Fresh, Anchored: d.Anchored,
			Merged:   d.From < d.Base, // or the range follows a gap, which this format did not record
			Producer: d.Producer, Seed: d.Seed, UpstreamOffset: d.UpstreamOffset, AckedAt: d.AckedAt, ProducerEpoch: d.ProducerEpoch, LogEpoch: d.LogEpoch, Target: d.Target})
	}
	return unpackRanges(all, live)
}
