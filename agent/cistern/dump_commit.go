package main

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"time"

	"cistern/agent"
	"cistern/agent/status"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/segment"
)

// commitJSON is one line of `cistern dump --json`.
type commitJSON struct {
	Commit   uint64      `json:"commit"`
	Position int64       `json:"position"`
	Bytes    uint32      `json:"bytes"`
	Time     time.Time   `json:"time"`
	Frames   []frameJSON `json:"frames"`
}

type frameJSON struct {
	Type        string              `json:"type"`
	Position    int64               `json:"position"`
	Bytes       int                 `json:"bytes"`
	Partition   string              `json:"partition,omitempty"`
	FirstOffset *int64              `json:"first_offset,omitempty"`
	LastOffset  *int64              `json:"last_offset,omitempty"`
	LeaderEpoch *int32              `json:"leader_epoch,omitempty"`
	Codec       string              `json:"codec,omitempty"`
	Records     []status.TailRecord `json:"records,omitempty"`
	Problem     string              `json:"problem,omitempty"`
}

// printCommits prints the commits of a segment. Damage is printed at its place, and returned as an
// error at the end.
func (d *dumper) printCommits(n *segstore.Inspector, s segstore.SegmentSummary) error {
	names := n.Names()
	var damage *segment.Damage
	err := n.Walk(s.Slot, func(c segment.Commit) error {
		out := commitJSON{c.Seq, c.Pos, c.Length, time.UnixMilli(c.WallMillis).UTC(), nil}
		for _, f := range c.Frames {
			out.Frames = append(out.Frames, d.convertFrame(names, f))
		}
		return d.printCommit(&out)
	}, func(found *segment.Damage) {
		damage = found
		if !d.json {
			writeLine(d.out, "%s %v", d.colors.red("damaged:"), found)
		}
	})
	if err == nil && damage != nil {
		err = &exitError{damage, "", exitDamaged}
	}
	return errors.Join(err, d.out.Flush())
}

func (d *dumper) printCommit(c *commitJSON) error {
	if d.json {
		return json.NewEncoder(d.out).Encode(c)
	}
	fmt.Fprintf(d.out, "commit %d at %d, %d bytes, %s\n", c.Commit, c.Position, c.Bytes, c.Time.Format("2006-01-02 15:04:05.000"))
	for _, f := range c.Frames {
		fmt.Fprintf(d.out, "  %-8s %6d bytes  %s\n", f.Type, f.Bytes, frameLine(&f))
		if err := d.printRecords(f.Records); err != nil {
			return err
		}
	}
	return nil
}

func (d *dumper) printRecords(records []status.TailRecord) error {
	for i := range records {
		fmt.Fprintf(d.out, "    %d  ", records[i].Offset)
		if err := showRecord(d.out, d.colors, &records[i]); err != nil {
			return err
		}
	}
	return nil
}

func frameLine(f *frameJSON) string {
	switch {
	case f.Problem != "":
		return partitionTitle(f.Partition) + " " + f.Problem
	case f.FirstOffset != nil && f.LastOffset != nil:
		return fmt.Sprintf("%s offsets %d to %d, epoch %d, %s", partitionTitle(f.Partition), *f.FirstOffset, *f.LastOffset, *f.LeaderEpoch, f.Codec)
	}
	return partitionTitle(f.Partition)
}

// convertFrame converts one frame for the output.
func (d *dumper) convertFrame(names map[uint32]metadata.PartitionID, f segment.Frame) frameJSON {
	out := frameJSON{Type: f.Type.String(), Position: f.Pos, Bytes: len(f.Payload)}
	switch f.Type {
	case segment.FrameBatch, segment.FrameTruncate, segment.FrameRestart:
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

// describeBatch sets the fields of out that describe a batch, with its records if they are to be
// printed.
func (d *dumper) describeBatch(out *frameJSON, p metadata.PartitionID, b []byte) {
	h, err := batch.Verify(b)
	if err != nil {
		out.Problem = err.Error()
		return
	}
	last := h.LastOffset()
	out.FirstOffset, out.LastOffset, out.LeaderEpoch, out.Codec = &h.BaseOffset, &last, &h.LeaderEpoch, h.Codec().String()
	if !d.records {
		return
	}
	for r, err := range batch.Records(b, batch.DecodedBytesMax) {
		if err != nil {
			out.Problem = err.Error()
			return
		}
		out.Records = append(out.Records, *agent.TailRecord(p, &r))
	}
}

// batchFileMax is the largest file of batches in bytes. It is read into memory.
const batchFileMax = 300 << 20

// printBatchFile prints a file of exported batches, or of a former version's quarantine.
func (d *dumper) printBatchFile(file string) error {
	info, err := os.Stat(file)
	if err != nil {
		return err
	}
	if info.Size() > batchFileMax {
		return fmt.Errorf("%s has %d bytes; at most %d are allowed", file, info.Size(), batchFileMax)
	}
	b, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	// The folder of an exported file names the partition.
	folder := filepath.Base(filepath.Dir(file))
	number := strings.LastIndex(folder, "-") + 1
	p, _ := parsePartition(folder[:max(0, number-1)] + "/" + folder[number:])
	d.records = true
	for len(b) > 0 {
		one, rest, err := batch.Next(b)
		if err != nil {
			one, rest = b, nil // describeBatch sets the error
		}
		f := frameJSON{Type: "batch", Bytes: len(one)}
		d.describeBatch(&f, p, one)
		if err := d.printBatch(&f); err != nil {
			return err
		}
		b = rest
	}
	return nil
}
