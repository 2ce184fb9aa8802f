package uplink

import (
	"bytes"
	"fmt"
	"hash/crc32"
	"iter"
	"slices"
	"strconv"
	"strings"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/agent/api"
	"cistern/bridge/drain"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
)

// rejectedSet holds the dead letters of one partition. In the DLQ's store it is a stream with two logs.
type rejectedSet struct {
	name     string
	origin   metadata.PartitionID
	damaged  bool          // the record values are the raw bytes of damaged batches, which can't be resent
	retrying bool          // the stream was orphaned for a retry, and no longer grows
	records  *segstore.Log // the batches as they were stored, with new offsets
	notes    *segstore.Log // a rejectionNote for each batch
}

// damagedMark marks the names of sets that hold damaged batches.
const damagedMark = "x"

// setName returns the name of a set, such as cistern.3.mqtt for mqtt/3.
func setName(p metadata.PartitionID, damaged bool) string {
	number := fmt.Sprint(p.Partition)
	if damaged {
		number += damagedMark
	}
	return metadata.ReservedPrefix + number + "." + p.Stream
}

// findSet returns the set with the given name, or nil.
func findSet(store *segstore.Store, name string) *rejectedSet {
	number, stream, _ := strings.Cut(strings.TrimPrefix(metadata.Origin(name), metadata.ReservedPrefix), ".")
	number, damaged := strings.CutSuffix(number, damagedMark)
	n, err := strconv.ParseInt(number, 10, 32)
	s := &rejectedSet{name: name, origin: metadata.PartitionID{Stream: stream, Partition: int32(n)}, damaged: damaged, retrying: metadata.IsOrphan(name),
		records: store.Log(metadata.PartitionID{Stream: name}), notes: store.Log(metadata.PartitionID{Stream: name, Partition: 1})}
	if err != nil || s.records == nil || s.notes == nil {
		return nil
	}
	return s
}

// rejectionNote describes one rejected batch. The last note of a set carries the totals of all notes, so the
// status only has to read that one.
type rejectionNote struct {
	api.Rejection `msgpack:"rejection,noinline"`
	Earlier       []api.Rejection `msgpack:"earlier"` // totals of the preceding notes
	First         int64           `msgpack:"first"`   // the batch has offsets First to Next-1 in rejectedSet.records
	Next          int64           `msgpack:"next"`

	At    int64  `msgpack:"at"`    // the batch's offset in the log that the drain read
	Retry bool   `msgpack:"retry"` // that log was a set being retried
	CRC   uint32 `msgpack:"crc"`
}

func newRejectionNote(p *drain.DeadLetter) *rejectionNote {
	return &rejectionNote{Rejection: api.Rejection{Reason: p.Reason, Detail: p.Detail, Records: p.LastOffset - p.FirstOffset + 1, Last: p.Time},
		At: p.FirstOffset, Retry: metadata.IsRetry(p.Partition.Stream), CRC: crc32.ChecksumIEEE(p.Batch)}
}

// sums returns the rejection totals of a set, up to and including this note.
func (n *rejectionNote) sums() []api.Rejection {
	return api.AddRejection(slices.Clone(n.Earlier), n.Rejection)
}

// note returns the note at an offset, or nil if it can't be read.
func (s *rejectedSet) note(offset int64) *rejectionNote {
	n := new(rejectionNote)
	r := recordAt(s.notes, offset)
	if r == nil || msgpack.Unmarshal(r.Value, n) != nil {
		return nil
	}
	return n
}

// maxLatestNotes is the number of notes that latestNotes reads. Each flow of a drain may add its last batch again.
const maxLatestNotes = 16

// latestNotes returns the most recent notes and their offsets, newest first. It skips notes whose batch was
// removed or never written.
func (s *rejectedSet) latestNotes() iter.Seq2[int64, *rejectionNote] {
	return func(yield func(int64, *rejectionNote) bool) {
		end := s.notes.EndOffset()
		for at := end - 1; at >= max(0, end-maxLatestNotes); at-- {
			if n := s.note(at); n != nil && n.Next <= s.records.EndOffset() && !yield(at, n) {
				return
			}
		}
	}
}

// lastNote returns the first of latestNotes, or -1 and nil.
func (s *rejectedSet) lastNote() (int64, *rejectionNote) {
	for at, n := range s.latestNotes() {
		return at, n
	}
	return -1, nil
}

// hasDuplicate reports whether the set already contains the batch of a new note. The drain adds a batch again if
// it could not save its cursor.
func (s *rejectedSet) hasDuplicate(n *rejectionNote) bool {
	for _, o := range s.latestNotes() {
		if o.At == n.At && o.Retry == n.Retry && o.CRC == n.CRC {
			return true
		}
	}
	return false
}

// count returns the number of records that have been neither resent nor deleted.
func (s *rejectedSet) count() (records int64) {
	records = s.records.EndOffset() - max(s.records.StartOffset(), s.records.Released())
	if !s.damaged || records == 0 {
		return records
	}
	if _, n := s.lastNote(); n != nil {
		records = 0
		for _, r := range n.sums() {
			records += r.Records
		}
	}
	return records
}

// entriesFor completes a new note, and returns the entries that append it and its batch b. The note comes
// first, so a power failure between the two leaves a note without a batch, which the next note replaces.
func (s *rejectedSet) entriesFor(n *rejectionNote, b []byte) (entries []segstore.Entry, err error) {
	at, last := s.lastNote()
	if last != nil {
		n.Earlier = last.sums()
	}
	if next := max(at+1, s.notes.StartOffset()); next < s.notes.EndOffset() && s.note(next) != nil {
		entries = append(entries, segstore.Entry{Log: s.notes, Truncate: true, Offset: next})
	}
	batches := [][]byte{b}
	n.First = s.records.EndOffset()
	n.Next = n.First + n.Records
	if s.damaged {
		if batches, err = singleRecordBatches(slices.Collect(slices.Chunk(b, metadata.MaxBatchBytes))...); err != nil {
			return nil, err
		}
		n.Next = n.First + int64(len(batches))
	}
	value, err := msgpack.Marshal(n)
	if err != nil {
		return nil, err
	}
	note, err := singleRecordBatches(value)
	if err != nil {
		return nil, err
	}
	entries = append(entries, segstore.Entry{Log: s.notes, Batch: note[0]})
	for _, b := range batches {
		entries = append(entries, segstore.Entry{Log: s.records, Batch: b})
	}
	return entries, nil
}

// singleRecordBatches returns one single-record batch for each value.
func singleRecordBatches(values ...[]byte) (all [][]byte, err error) {
	for _, value := range values {
		builder := batch.NewBuilder(metadata.CodecNone)
		if _, err := builder.Append(&batch.Record{Value: value}); err != nil {
			return nil, err
		}
		b, err := builder.AppendTo(nil, batch.NoProducer)
		if err != nil {
			return nil, err
		}
		all = append(all, b)
	}
	return all, nil
}

// recordAt returns the record at an offset, or nil if it can't be read.
func recordAt(log drain.Log, offset int64) *batch.Record {
	r, _ := logreader.RecordAt(log, offset)
	return r
}

// isSameRecord reports whether two logs have the same record at these offsets.
func isSameRecord(a drain.Log, inA int64, b drain.Log, inB int64) bool {
	x, y := recordAt(a, inA), recordAt(b, inB)
	if x == nil || y == nil {
		return false
	}
	return x.Timestamp == y.Timestamp && bytes.Equal(x.Key, y.Key) && bytes.Equal(x.Value, y.Value)
}
