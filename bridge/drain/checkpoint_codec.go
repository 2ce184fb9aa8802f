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
	Pending    []storedRange `msgpack:"pending,omitempty"` // Older
	Done       []storedRange `msgpack:"done,omitempty"`    // Drained
	Masks      []storedMask  `msgpack:"masks,omitempty"`   // of the few ranges that have one
}

// storedMask is the mask of the range with the offsets [From, End).
type storedMask struct {
	From int64 `msgpack:"from"`
	End  int64 `msgpack:"end"`
	Mask mask  `msgpack:"mask"`
}

// restoreMasks sets the masks of unpacked ranges.
func (s *storedCheckpoint) restoreMasks(ranges []flowState) {
	for _, m := range s.Masks {
		if i := slices.IndexFunc(ranges, flowState{From: m.From, End: m.End}.sameOffsets); i >= 0 {
			ranges[i].Mask = m.Mask
		}
	}
}

// storedRange is the on-disk form of a range. End, Position and Base are relative to From.
type storedRange struct {
	_msgpack       struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	From           int64    `msgpack:"from"`
	End            int64    `msgpack:"end"`
	Position       int64    `msgpack:"position"`
	Base           int64    `msgpack:"base"`
	First          int64    `msgpack:"first"`
	Skip           int64    `msgpack:"skip"`
	Fresh          bool     `msgpack:"fresh"`
	InDoubt        bool     `msgpack:"in_doubt"`
	Anchored       bool     `msgpack:"anchored"`
	Merged         bool     `msgpack:"merged"`
	Producer       int64    `msgpack:"producer"`
	Seed           int64    `msgpack:"seed"`
	UpstreamOffset int64    `msgpack:"upstream_offset"`
	Horizon        int64    `msgpack:"horizon"`
	AckedAt        int64    `msgpack:"acked_at"`
	ProducerEpoch  int16    `msgpack:"producer_epoch"`
	LogEpoch       int32    `msgpack:"log_epoch"`
	Target         *Target  `msgpack:"target"` // nil if it equals that of the next newer range, or of the live flow
}

// packRanges converts ranges to their on-disk form. live is the live flow's target.
func packRanges(ranges []flowState, live Target) []storedRange {
	all := make([]storedRange, len(ranges))
	younger := live
	for i, f := range slices.Backward(ranges) {
		all[i] = storedRange{From: f.From, End: f.End - f.From, Position: f.Position - f.From, Base: f.Base - f.From, First: f.First, Skip: f.Skip,
			Fresh: f.Fresh, InDoubt: f.InDoubt, Anchored: f.Anchored, Merged: f.Merged, Producer: f.Producer, Seed: f.Seed,
			UpstreamOffset: f.UpstreamOffset, Horizon: f.Horizon, AckedAt: f.AckedAt, ProducerEpoch: f.ProducerEpoch, LogEpoch: f.LogEpoch}
		if f.Target != younger {
			all[i].Target = &f.Target
			younger = f.Target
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
			Fresh: s.Fresh, InDoubt: s.InDoubt, Anchored: s.Anchored, Merged: s.Merged, Producer: s.Producer, Seed: s.Seed,
			UpstreamOffset: s.UpstreamOffset, Horizon: s.Horizon, AckedAt: s.AckedAt, ProducerEpoch: s.ProducerEpoch, LogEpoch: s.LogEpoch}})
	}
	slices.Reverse(all)
	return all
}

// encode returns the on-disk form of the checkpoint. If that is too large, it drops the ledger, the fork, the oldest
// drained ranges and the oldest seeds, in that order, because a rejected write would stop the drain. This only happens
// with many targets that have long names.
func (c *checkpoint) encode() []byte {
	s := storedCheckpoint{checkpoint: *c, Pending: packRanges(c.Older, c.Live.Target), Done: packRanges(c.Drained, c.Live.Target)}
	for {
		s.Masks = nil
		for _, f := range slices.Concat(c.Older, c.Drained[len(c.Drained)-len(s.Done):]) {
			if !f.Mask.IsZero() {
				s.Masks = append(s.Masks, storedMask{From: f.From, End: f.End, Mask: f.Mask})
			}
		}
		var b bytes.Buffer
		encoder := msgpack.NewEncoder(&b)
		encoder.UseCompactInts(true)
		if err := encoder.Encode(&s); err != nil { // impossible: the struct has only plain fields
			panic("drain: encoding a cursor: " + err.Error())
		}
		switch {
		case b.Len() <= segstore.MaxStateValue:
			return b.Bytes()
		case len(s.Ledger.Destinations)+len(s.Ledger.Omissions) > 0:
			s.Ledger = ledger{}
		case s.Fork != nil:
			s.Fork = nil
		case len(s.Done) > 0:
			s.Done = s.Done[1:]
		case len(s.Seeds.All) > 1:
			s.Seeds.All = s.Seeds.All[1:]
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
	if v.Version != checkpointVersion {
		return checkpoint{}, fmt.Errorf("stored cursor has version %d, but this binary supports only %d: drain with the version of Cistern that wrote it",
			v.Version, checkpointVersion)
	}
	var s storedCheckpoint
	if err := msgpack.Unmarshal(b, &s); err != nil {
		return checkpoint{}, fmt.Errorf("stored cursor can't be read: %w", err)
	}
	r := s.checkpoint
	r.Older = unpackRanges(s.Pending, r.Live.Target)
	r.Drained = unpackRanges(s.Done, r.Live.Target)
	s.restoreMasks(r.Older)
	s.restoreMasks(r.Drained)
	return r, r.validate()
}
