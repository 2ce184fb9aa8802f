package segstore

import (
	"encoding/binary"
	"fmt"
	"maps"
	"slices"

	"cistern/gossip/base/incident"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/packed"
	"cistern/segstore/segment"
)

// replay applies the frames of a segment while the store is being opened.
type replay struct {
	lane    *lane
	at      int // index among the lane's segments, oldest first
	slot    slotInfo
	lastSeq uint64
	age     int64
	end     int64 // file position after the last commit
	index   segment.Index

	snapshot *snapshot // the most recent one read
	live     map[uint64]bool
}

func (r *replay) commit(c segment.Commit) error {
	r.lastSeq = c.Seq
	r.age = c.AgeMillis
	for _, f := range c.Frames {
		if err := r.frame(f); err != nil {
			return fmt.Errorf("commit %d, frame at %d: %w", c.Seq, f.Pos, err)
		}
	}
	return nil
}

func (r *replay) frame(f segment.Frame) error {
	s := r.lane.store
	switch f.Type {
	case segment.FrameSnapshot:
		snap, err := parseSnapshot(f.Payload)
		if err != nil {
			return err
		}
		r.snapshot = &snap
		return r.restore(&snap)
	case segment.FrameState, segment.FrameDrop:
		return s.state.loadFrame(f)
	case segment.FrameBatch, segment.FrameTruncate, segment.FrameReset:
		l := s.logOf(f.Partition, r.lane.index)
		end, err := indexFrame(r.index, f, r.age)
		if err != nil {
			return err
		}
		l.end = end
		switch f.Type {
		case segment.FrameTruncate:
			l.epochs.truncate(end)
			l.replayCut(f.Payload[8:], end)
		case segment.FrameReset:
			l.start = end
			l.resets = binary.BigEndian.Uint64(f.Payload[8:])
			l.epochs = nil
			l.replayCut(f.Payload[16:], 0)
		default:
			h, _ := batch.ParseHeader(f.Payload)
			l.epochs.observe(h.LeaderEpoch, h.BaseOffset)
		}
	default:
		return fmt.Errorf("%s is unknown to this version: it was written by a newer version", f.Type)
	}
	return nil
}

// replayCut records a truncation or reset for the log's packs. The frame ends with the generation.
func (l *Log) replayCut(generation []byte, offset int64) {
	c := cut{binary.BigEndian.Uint64(generation), offset}
	l.packs.addCut(c)
	l.truncations = max(l.truncations, c.generation)
}

// indexFrame adds a batch, truncation or reset to x and returns the log's new end offset. age is that of the
// frame's commit.
func indexFrame(x segment.Index, f segment.Frame, age int64) (end int64, err error) {
	switch f.Type {
	case segment.FrameTruncate:
		if len(f.Payload) != 16 {
			return 0, fmt.Errorf("truncation frame has %d bytes, expected 16", len(f.Payload))
		}
		end = int64(binary.BigEndian.Uint64(f.Payload))
		x.Truncate(f.Partition, end)
		return end, nil
	case segment.FrameReset:
		if len(f.Payload) != 24 {
			return 0, fmt.Errorf("reset frame has %d bytes, expected 24", len(f.Payload))
		}
		end = int64(binary.BigEndian.Uint64(f.Payload))
		x.Reset(f.Partition, end)
		return end, nil
	}
	h, err := batch.ParseHeader(f.Payload)
	if err != nil {
		return 0, err
	}
	x.Append(f.Partition, h.BaseOffset, h.NextOffset(), packed.BatchTimes(&h), segment.NewArrival(age, f.Lag), f.Pos, segment.FrameHeaderLen+len(f.Payload))
	return h.NextOffset(), nil
}

// restore applies a snapshot.
func (r *replay) restore(snap *snapshot) error {
	r.lane.store.state.loadPart(snap)
	for _, p := range snap.Partitions {
		l := r.lane.store.logOf(p.Ref, r.lane.index)
		if l.lane != r.lane {
			return fmt.Errorf("partition %d is in both lane %s and lane %s", p.Ref, l.lane.name(), r.lane.name())
		}
		l.name.Store(&metadata.PartitionID{Stream: p.Stream, Partition: p.Partition}) // in case the disk has lost its stream record
		l.start = p.Start
		l.end = p.End
		l.resets = p.Resets
		var err error
		if l.epochs, err = decodeEpochs(p.Epochs); err != nil {
			return err
		}
	}
	return nil
}

// bindNames gives the recovered logs the current names of their streams.
func (s *Store) bindNames() error {
	s.state.forgetDropped()
	s.loaded = true
	for _, record := range s.onLoaded {
		record()
	}
	s.onLoaded = nil
	if err := s.eachStream(s.bindStream); err != nil {
		return err
	}
	for _, x := range s.manifest.Logs {
		if l := s.refs[x.Ref]; l != nil && l.Partition().Stream == "" {
			id := x.id()
			l.name.Store(&id)
		}
	}
	for _, ref := range slices.Sorted(maps.Keys(s.refs)) {
		if l := s.refs[ref]; s.logs[l.Partition()] != l && !l.removed.Load() {
			if err := s.restoreStream(l); err != nil {
				return err
			}
		}
	}
	return nil
}

// restoreStream creates a stream with the default configuration for a log whose stream record the disk has
// lost.
func (s *Store) restoreStream(l *Log) error {
	id := l.Partition()
	if id.Stream == "" {
		s.log.Error("the disk lost the name of a partition: its records are kept and can be viewed with `cistern dump`", incident.DiskDamage.Attr(), "partition", l.ref, "lane", l.lane.name())
		return nil
	}
	if s.logs[id] != nil { // another log now has this name
		id.Stream = metadata.OrphanName(l.ref, metadata.Origin(id.Stream))
		id.Partition = 0
	}
	s.log.Warn("the disk lost the configuration of a stream: the partition continues with the defaults", incident.StateLost.Attr(), "partition", id)
	c, known := s.streams[id.Stream]
	if !known {
		c = metadata.DefaultStreamConfig(id.Stream)
		c.Lane = l.lane.name()
		c.Partitions = 0
	}
	c.Partitions = max(c.Partitions, id.Partition+1)
	if err := c.Validate(); err != nil {
		return err
	}
	l.name.Store(&id)
	s.logs[id] = l
	rec := &streamRecord{Config: c}
	for p := range c.Partitions {
		other := s.logs[metadata.PartitionID{Stream: c.Name, Partition: p}]
		if other == nil {
			other = s.logOf(s.nextRef, l.lane.index)
		}
		rec.Refs = append(rec.Refs, other.ref)
	}
	s.bindStream(rec)
	s.state.Put(rec.key(), rec.encode())
	return nil
}

// forgetRemoved drops the state entries of removed streams that no longer have batches in any segment.
func (s *Store) forgetRemoved() error {
	return s.eachStream(func(rec *streamRecord) {
		if rec.Removed == 0 {
			return
		}
		if oldest := s.segments.from(rec.lane(), 0); oldest != nil && oldest.id < rec.Removed {
			return
		}
		s.state.remove(singleKey(rec.key()))
		for _, ref := range rec.Refs {
			delete(s.refs, ref)
		}
	})
}
