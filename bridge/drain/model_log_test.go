package drain

import (
	"encoding/binary"
	"errors"
	"slices"
	"sync"
	"testing"
	"testing/synctest"

	"cistern/gossip/base/chans"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
	"cistern/segstore/replica/repair"
)

// recordID identifies a record. The log reuses offsets after an unclean election, so each election starts a
// new history number.
type recordID struct {
	history int32
	offset  int64
}

func (i recordID) value() []byte {
	return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(nil, uint32(i.history)), uint64(i.offset))
}

func parseRecordID(value []byte) recordID {
	value = value[len(value)-len(recordID{}.value()):] // see devices.payload
	return recordID{int32(binary.BigEndian.Uint32(value)), int64(binary.BigEndian.Uint64(value[4:]))}
}

// siteLog is a site's log of one partition.
type siteLog struct {
	mu      sync.Mutex
	batches []logBatch
	start   int64
	hw, end int64
	epoch   int32
	history int32
	forks   []historyFork // where each history after the first one starts
	deleted *logBatch     // the last batch before start, whose epoch the log still knows; may be nil
	views   []*view

	devices *devices // nil if the payloads have no time

	keepsUndrained bool // retention deletes drained records, and no others
}

// historyFork is the start of a history, which shares the offsets below at with its parent.
type historyFork struct {
	parent int32
	at     int64
}

// startHistory starts a history that continues parent at the end of the log. The caller holds s.mu.
func (s *siteLog) startHistory(parent int32) {
	s.forks = append(s.forks, historyFork{parent, s.end})
	s.history++
}

// recordIn returns the record that a history has at an offset, even if it has been deleted since.
func (s *siteLog) recordIn(history int32, offset int64) recordID {
	for history > 0 && offset < s.forks[history-1].at {
		history = s.forks[history-1].parent
	}
	return recordID{history, offset}
}

// recordAt returns the record at an offset of the current history.
func (s *siteLog) recordAt(offset int64) recordID { return s.recordIn(s.history, offset) }

// logBatch is a batch of a siteLog.
type logBatch struct {
	b           []byte
	first, next int64
	epoch       int32
	history     int32
	lost        bool // the disk has lost it
	onReplica   bool // another replica has it
	unreachable int  // number of Repair calls that fail before that replica responds
}

// append adds a batch that is not committed yet.
func (s *siteLog) append(t *testing.T, records int, timestamp int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := batch.NewBuilder([]metadata.Codec{metadata.CodecNone, metadata.CodecSnappy}[s.end%2]) // see brokerLimits.traits
	s.devices.publish(recordID{s.history, s.end}, records, timestamp)
	for i := range records {
		r := recordID{s.history, s.end + int64(i)}
		if _, err := b.Append(&batch.Record{Timestamp: timestamp, Key: modelTopic(r.offset), Value: s.devices.payload(r)}); err != nil {
			t.Fatal(err)
		}
	}
	one, err := b.AppendTo(nil, batch.NoProducer)
	if err != nil {
		t.Fatal(err)
	}
	batch.Stamp(one, s.end, s.epoch)
	next := s.end + int64(records)
	s.batches = append(s.batches, logBatch{b: one, first: s.end, next: next, epoch: s.epoch, history: s.history})
	s.end = next
}

// commit advances the high watermark to the end of the log.
func (s *siteLog) commit() {
	s.mu.Lock()
	s.hw = s.end
	s.mu.Unlock()
	s.notify()
}

// notify wakes the flows one at a time. See simulation.settle.
func (s *siteLog) notify() {
	s.mu.Lock()
	var all []chan struct{}
	for _, v := range s.views {
		all = append(all, v.moved...)
	}
	s.mu.Unlock()
	for _, w := range all {
		chans.Wake(w)
		synctest.Sleep(settleTime)
	}
}

// truncate simulates an unclean election by truncating the log to the last batch boundary at or below offset
// to.
func (s *siteLog) truncate(to int64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.batches) > 0 && s.batches[len(s.batches)-1].next > to {
		last := len(s.batches) - 1
		s.end, s.batches = s.batches[last].first, s.batches[:last]
	}
	s.hw = min(s.hw, s.end)
	s.startHistory(s.history)
	s.epoch++
}

// drop simulates retention. It deletes batches below an offset, even if they are not drained.
func (s *siteLog) drop(below int64) (gone []logBatch) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for len(s.batches) > 0 && s.batches[0].next <= min(below, s.hw) {
		gone, s.deleted = append(gone, s.batches[0]), &logBatch{epoch: s.batches[0].epoch, next: s.batches[0].next}
		s.start, s.batches = s.batches[0].next, s.batches[1:]
	}
	return gone
}

// view is a gateway's view of a siteLog. A new leader's high watermark may be too low at first, and a
// previous leader's no longer advances.
type view struct {
	*siteLog
	moved    []chan struct{} // channels returned by Watch
	maxHw    int64           // cap on the high watermark, or -1; guarded by siteLog.mu
	hidesEnd bool            // mutant: EndOffset returns the high watermark
}

func (s *siteLog) view(maxHw int64) *view {
	s.mu.Lock()
	defer s.mu.Unlock()
	v := &view{siteLog: s, maxHw: maxHw}
	s.views = append(s.views, v)
	return v
}

func (v *view) limit(maxHw int64) {
	v.mu.Lock()
	v.maxHw = maxHw
	v.mu.Unlock()
	v.notify()
}

func (v *view) visibleEnd() int64 {
	if v.maxHw >= 0 {
		return min(v.hw, v.maxHw)
	}
	return v.hw
}

func (v *view) KeepsUndrained() bool            { return v.keepsUndrained }
func (v *view) Partition() metadata.PartitionID { return testPartition }
func (v *view) Watch() (<-chan struct{}, func()) {
	v.mu.Lock()
	defer v.mu.Unlock()
	w := make(chan struct{}, 1)
	v.moved = append(v.moved, w)
	return w, func() {
		v.mu.Lock()
		defer v.mu.Unlock()
		v.moved = slices.DeleteFunc(v.moved, func(o chan struct{}) bool { return o == w })
	}
}
func (v *view) StartOffset() int64   { v.mu.Lock(); defer v.mu.Unlock(); return v.start }
func (v *view) HighWatermark() int64 { v.mu.Lock(); defer v.mu.Unlock(); return v.visibleEnd() }
func (v *view) EndOffset() int64 {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.hidesEnd {
		return v.visibleEnd()
	}
	return v.end
}

func (v *view) EndOffsetForEpoch(epoch int32) (int32, int64) {
	v.mu.Lock()
	defer v.mu.Unlock()
	found, end := int32(-1), int64(-1)
	if k := v.deleted; k != nil && k.epoch <= epoch {
		found, end = k.epoch, k.next
	}
	for _, k := range v.batches {
		if k.epoch <= epoch {
			found, end = k.epoch, k.next
		}
	}
	return found, end
}

var errLostOnDisk = errors.New("lost on disk")

func (v *view) Read(offset int64, buf []byte, maxSize int) ([]byte, error) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if offset < v.start {
		return buf, segstore.ErrOffsetOutOfRange
	}
	first := len(buf)
	for _, k := range v.batches {
		if k.next <= offset || k.next > v.visibleEnd() {
			continue
		}
		if k.lost && len(buf) > first {
			break
		}
		if k.lost {
			return buf, &segstore.CorruptError{FirstOffset: k.first, LastOffset: k.next - 1, Cause: errLostOnDisk}
		}
		if len(buf) > first && len(buf)-first+len(k.b) > maxSize {
			break
		}
		buf = append(buf, k.b...)
	}
	return buf, nil
}

// Repair implements Repairer. Another replica may have the batch but become reachable only later.
func (v *view) Repair(_ metadata.PartitionID, first, _ int64) repair.State {
	v.mu.Lock()
	defer v.mu.Unlock()
	i := slices.IndexFunc(v.batches, func(k logBatch) bool { return k.first == first })
	switch {
	case i < 0 || !v.batches[i].lost:
		return repair.Repaired
	case !v.batches[i].onReplica:
		return repair.Unrecoverable
	case v.batches[i].unreachable > 0:
		v.batches[i].unreachable--
		return repair.InProgress
	}
	v.batches[i].lost = false
	return repair.Repaired
}

func (v *view) WatchRepairs() (<-chan struct{}, func()) { return nil, func() {} }
