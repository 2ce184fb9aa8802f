// Package dump decodes segments and packed files into commits, batches and records, for inspection.
// It only reads, so the gateway may be running.
package dump

import (
	"errors"
	"fmt"
	"time"

	"cistern/agent/admin/tail"
	"cistern/agent/api"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/packed"
	"cistern/segstore/segment"
)

// Commit is one commit of a segment. Its JSON form is a line of `cistern dump --json`.
type Commit struct {
	Commit   uint64    `json:"commit"`
	Position int64     `json:"position"`
	Bytes    uint32    `json:"bytes"`
	Time     time.Time `json:"time"`
	Frames   []Frame   `json:"frames"`
}

// Frame is one frame of a commit, or a batch of a packed file.
type Frame struct {
	Type        string           `json:"type"`
	Position    int64            `json:"position"`
	Bytes       int              `json:"bytes"`
	Partition   string           `json:"partition,omitempty"`
	FirstOffset *int64           `json:"first_offset,omitempty"`
	LastOffset  *int64           `json:"last_offset,omitempty"`
	LeaderEpoch *int32           `json:"leader_epoch,omitempty"`
	Codec       string           `json:"codec,omitempty"`
	Records     []api.TailRecord `json:"records,omitempty"`
	Problem     string           `json:"problem,omitempty"`
}

// Decoder decodes journal files. Its methods stop at the first error that a callback returns, and return that error.
type Decoder struct {
	Records bool // also decode the records of each batch
}

// Segment calls onCommit for each intact commit of a segment, and onDamage for each damaged range, in file order.
func (d Decoder) Segment(n *segstore.Inspector, s segstore.SegmentSummary, onCommit func(*Commit) error, onDamage func(*segment.Damage)) error {
	names := n.Names()
	return n.Walk(s.Slot, func(c segment.Commit) error {
		out := Commit{c.Seq, c.Pos, c.Length, time.UnixMilli(c.WallMillis).UTC(), nil}
		for _, f := range c.Frames {
			out.Frames = append(out.Frames, d.convertFrame(names, f))
		}
		return onCommit(&out)
	}, onDamage)
}

// PackedFile calls onBlock for each intact block of a packed file, and then onBatch for each of its batches.
// It returns any damage that it finds separately from other errors.
func (d Decoder) PackedFile(file string, onBlock func(packed.Block), onBatch func(*Frame) error) (damage []error, err error) {
	_, damage, err = segstore.WalkPack(file, func(block packed.Block, rest []byte) (err error) {
		onBlock(block)
		for len(rest) > 0 && err == nil {
			var one []byte
			if _, one, rest, err = batch.Cut(rest); err == nil {
				err = onBatch(d.batchFrame(one))
			}
		}
		return err
	})
	if errors.Is(err, packed.ErrDamaged) {
		return append(damage, err), nil
	}
	return damage, err
}

func (d Decoder) batchFrame(b []byte) *Frame {
	f := &Frame{Type: "batch", Bytes: len(b)}
	d.describeBatch(f, metadata.PartitionID{}, b)
	return f
}

// convertFrame converts one frame for the output.
func (d Decoder) convertFrame(names map[uint32]metadata.PartitionID, f segment.Frame) Frame {
	out := Frame{Type: f.Type.String(), Position: f.Pos, Bytes: len(f.Payload)}
	switch f.Type {
	case segment.FrameBatch, segment.FrameTruncate, segment.FrameReset:
		name, known := names[f.Partition]
		out.Partition = name.String()
		if !known {
			out.Partition = fmt.Sprintf("partition number %d", f.Partition)
		}
		if f.Type == segment.FrameBatch {
			d.describeBatch(&out, name, f.Payload)
		}
	}
	return out
}

// describeBatch fills in the fields of out that describe a batch, including its records if d.Records is set.
func (d Decoder) describeBatch(out *Frame, p metadata.PartitionID, b []byte) {
	h, err := batch.Verify(b)
	if err != nil {
		out.Problem = err.Error()
		return
	}
	out.FirstOffset = &h.BaseOffset
	out.LastOffset = new(h.LastOffset())
	out.LeaderEpoch = &h.LeaderEpoch
	out.Codec = h.Codec().String()
	if !d.Records {
		return
	}
	for r, err := range batch.Records(b, batch.MaxDecodedBytes) {
		if err != nil {
			out.Problem = err.Error()
			return
		}
		out.Records = append(out.Records, *tail.Record(p, &r, h.ClockUnset()))
	}
}
