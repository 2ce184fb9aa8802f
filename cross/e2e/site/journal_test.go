package site

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/maphash"
	"slices"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/segment"
)

// maxBatchSize is the largest uncompressed size of a batch.
const maxBatchSize = 64 << 20

// Journal is the content of a gateway's disk, read while the gateway is stopped.
type Journal struct {
	Name      string // of the gateway
	Logs      map[metadata.PartitionID]*Log
	Truncated int      // truncations in all logs
	Damage    []string // unreadable parts
}

// Log is the log of one partition.
type Log struct {
	Start, Next int64   // log start offset and log end offset
	Batches     []Batch // current content, in order
	OnDisk      []Batch // all batches on disk, including truncated ones
}

// Batch is a record batch on disk.
type Batch struct {
	Base, Next int64 // first offset, and one past the last
	Epoch      int32
	Sum        uint64 // hash of all bytes
	Records    []Record
}

// Record is a message of a device.
type Record struct {
	Topic   string
	Payload []byte
}

var seed = maphash.MakeSeed()

// ReadJournal reads the store in dir. No process may have it open.
func ReadJournal(name, dir string) (*Journal, error) {
	n, err := segstore.Inspect(dir)
	if err != nil {
		return nil, err
	}
	if n.InUse {
		return nil, fmt.Errorf("%s: %w", name, segstore.ErrInUse)
	}
	j := &Journal{Name: name, Logs: map[metadata.PartitionID]*Log{}}
	names := n.Names()
	for _, s := range n.Segments() {
		switch s.State {
		case "spare":
			continue
		case "damaged":
			j.Damage = append(j.Damage, fmt.Sprintf("%s: %s", s.File, s.Problem))
			continue
		}
		err := n.Walk(s.Slot, func(c segment.Commit) error {
			for _, f := range c.Frames {
				if err := j.addFrame(names, f); err != nil {
					return fmt.Errorf("%s: %s, commit %d: %w", name, s.File, c.Seq, err)
				}
			}
			return nil
		}, func(d *segment.Damage) { j.Damage = append(j.Damage, fmt.Sprintf("%s: %v", s.File, d)) })
		if err != nil {
			return nil, err
		}
	}
	if len(n.Packs()) > 0 {
		return j, j.addRepacked(dir)
	}
	return j, nil
}

// addRepacked completes the logs with the batches that exist only in packed files. It reads them through the
// store, since only the store knows which of them were truncated. The batches found in segments must agree
// with them.
func (j *Journal) addRepacked(dir string) error {
	store, _, err := segstore.OpenDryRun(segstore.Config{Dir: dir})
	if err != nil {
		return err
	}
	defer store.Close()
	for _, log := range store.Logs() {
		id := log.Partition()
		if metadata.IsReserved(id.Stream) || log.EndOffset() == 0 {
			continue
		}
		inSegments := cmp.Or(j.Logs[id], &Log{})
		current, onFlash := map[int64]uint64{}, map[uint64]bool{}
		for _, b := range inSegments.Batches {
			current[b.Base] = b.Sum
		}
		for _, b := range inSegments.OnDisk {
			onFlash[b.Sum] = true
		}
		l := &Log{Start: log.StartOffset(), Next: log.StartOffset(), OnDisk: inSegments.OnDisk}
		for l.Next < log.EndOffset() {
			raw, err := log.Read(l.Next, nil, 1)
			if err != nil {
				return fmt.Errorf("%s: %w", j.Name, err)
			}
			b, err := readBatch(raw)
			if sum, ok := current[b.Base]; err != nil || (ok && sum != b.Sum) {
				return errors.Join(fmt.Errorf("%s: %s: the batch at offset %d is not the one in the journal", j.Name, id, l.Next), err)
			}
			l.Next = b.Next
			l.Batches = append(l.Batches, b)
			if !onFlash[b.Sum] {
				l.OnDisk = append(l.OnDisk, b)
			}
		}
		j.Logs[id] = l
	}
	return nil
}

func (j *Journal) addFrame(names map[uint32]metadata.PartitionID, f segment.Frame) error {
	switch f.Type {
	case segment.FrameBatch, segment.FrameTruncate, segment.FrameReset:
	default:
		return nil
	}
	id, ok := names[f.Partition]
	if !ok || metadata.IsReserved(id.Stream) {
		return nil // reserved streams differ between gateways
	}
	l := j.Logs[id]
	if f.Type == segment.FrameBatch {
		b, err := readBatch(f.Payload)
		if err != nil {
			return fmt.Errorf("%s: %w", id, err)
		}
		if l == nil {
			l = &Log{Start: b.Base, Next: b.Base}
			j.Logs[id] = l
		}
		return l.append(b)
	}
	if len(f.Payload) < 8 {
		return fmt.Errorf("%s: a truncate frame of %d bytes, want 8", id, len(f.Payload))
	}
	end := int64(binary.BigEndian.Uint64(f.Payload))
	if l == nil {
		l = &Log{Start: end, Next: end}
		j.Logs[id] = l
	}
	j.Truncated += l.truncate(end, f.Type == segment.FrameReset)
	return nil
}

// append adds a batch. A gap means that segments were freed: the batches before it are below the
// log start offset, so the log begins with the new batch.
func (l *Log) append(b Batch) error {
	if b.Base < l.Next {
		return fmt.Errorf("a batch begins at offset %d, below the log end offset %d", b.Base, l.Next)
	}
	if b.Base > l.Next {
		l.Start, l.Batches = b.Base, nil
	}
	l.Next = b.Next
	l.Batches, l.OnDisk = append(l.Batches, b), append(l.OnDisk, b)
	return nil
}

// truncate removes the batches from end on, or all batches if the log is being reset. It returns 1 if it
// removed any, and 0 otherwise.
func (l *Log) truncate(end int64, reset bool) int {
	before := len(l.Batches)
	if reset {
		l.Start, l.Next, l.Batches = end, end, nil
	} else {
		l.Batches = slices.DeleteFunc(l.Batches, func(b Batch) bool { return b.Next > end })
		l.Next = min(l.Next, end)
	}
	if len(l.Batches) < before {
		return 1
	}
	return 0
}

func readBatch(payload []byte) (Batch, error) {
	h, err := batch.Verify(payload)
	if err != nil {
		return Batch{}, err
	}
	b := Batch{Base: h.BaseOffset, Next: h.NextOffset(), Epoch: h.LeaderEpoch, Sum: maphash.Bytes(seed, payload)}
	for r, err := range batch.Records(payload, maxBatchSize) {
		if err != nil {
			return Batch{}, fmt.Errorf("batch at offset %d: %w", h.BaseOffset, err)
		}
		b.Records = append(b.Records, Record{string(r.Key), slices.Clone(r.Value)})
	}
	return b, nil
}
