package segstore

import (
	"encoding/binary"
	"errors"
	"fmt"
	"strings"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/segstore/segment"
)

// snapshot is the first frame of every segment: the lane's logs and all small facts. Opening
// then needs only the last segment and the footers. If they take more than 1/snapshotShare of
// a segment, each snapshot holds a part, and opening replays the segments with all parts.
type snapshot struct {
	_msgpack   struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	Partitions []snapPartition
	State      []stateEntry
	Live       []snapSegment // of all lanes, with those that were begun and not confirmed yet
	Last       uint64        // the newest segment ID then: older segments that are not in Live have expired
	Lane       uint8         // index + 1
	From, To   string        // keys of the part; partitions count with their logKey
	Version    uint64        // of State at that time: facts from From to To that are missing here had been dropped
}

type snapPartition struct {
	_msgpack  struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	Ref       uint32
	Stream    string
	Partition int32
	Start     int64
	End       int64
	Restarts  uint64
	Epochs    []byte // see epochCache.encode
}

// snapSegment is a live segment. The entry also stands for More other segments, each with the next
// ID in the next slot.
type snapSegment struct {
	_msgpack struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	ID       uint64
	Slot     uint32
	Begun    bool // its first commit was not confirmed when the snapshot was taken
	More     uint32
}

// snapshotShare is the part of a segment that the small facts in a snapshot may take.
const snapshotShare = 4

func appendSnapshot(dst []byte, s snapshot) ([]byte, error) {
	var live []snapSegment
	for _, seg := range s.Live {
		if n := len(live) - 1; n >= 0 && !seg.Begun && !live[n].Begun &&
			seg.ID == live[n].ID+uint64(live[n].More)+1 && seg.Slot == live[n].Slot+live[n].More+1 {
			live[n].More++
			continue
		}
		live = append(live, seg)
	}
	s.Live = live
	b, err := msgpack.Marshal(s)
	if err != nil {
		return dst, fmt.Errorf("snapshot: %w", err)
	}
	return append(dst, b...), nil
}

func parseSnapshot(b []byte) (s snapshot, err error) {
	if err := msgpack.Unmarshal(b, &s); err != nil {
		return s, fmt.Errorf("snapshot (%v): %w", err, ErrFormat)
	}
	var live []snapSegment
	for _, seg := range s.Live {
		if seg.More > liveMax {
			return s, errors.New("snapshot: more segments than a store can have")
		}
		for i := range seg.More + 1 {
			live = append(live, snapSegment{ID: seg.ID + uint64(i), Slot: seg.Slot + i, Begun: seg.Begun})
		}
	}
	s.Live = live
	return s, nil
}

// liveMax is the most segments that one entry of a snapshot can stand for.
const liveMax = 1 << 24

// logKey returns the key for a log's place in a snapshot: logs are sorted among the keys of State.
func logKey(ref uint32) string { return string(binary.BigEndian.AppendUint32([]byte(logKeys), ref)) }

// snapshot returns the next part of the lane's logs and of all small facts. l.work is held.
func (l *lane) snapshot() snapshot {
	s := l.store
	snap := snapshot{Lane: l.index + 1, From: l.nextPart()}
	room := int(l.header.SizeBytes) / snapshotShare
	// take reserves room for a fact, and returns whether it is in this part.
	take := func(key string, size int) bool {
		if key < snap.From || snap.To != "" {
			return false
		}
		if room -= size; room < 0 && len(snap.Partitions)+len(snap.State) > 0 {
			snap.To = key
			return false
		}
		return true
	}
	snap.Live, snap.Last = s.live()
	for _, g := range s.logsOf(l) { // their keys come before all others
		p := g.position()
		if take(logKey(p.Ref), 50+len(p.Stream)+len(p.Epochs)) {
			snap.Partitions = append(snap.Partitions, p)
		}
	}
	entries, version := s.state.all() // last, so that the checkpoints have all batches that were freed
	snap.Version = version
	for _, e := range entries {
		if take(e.Key, e.size()) {
			snap.State = append(snap.State, e)
		}
	}
	return snap
}

// appendFacts fills the last page of the open commit with changed facts, and returns their keys. Then
// it lists the live segments, if others have expired since the last snapshot. When the commit is on
// flash, the slots that were freed up to mark are spare. If no other slot is, the commit gets more pages
// for that. l.work is held.
func (l *lane) appendFacts() (keys []string, mark uint64) {
	slack := func() int { return int(segment.PageAlign(int64(l.enc.Len()))) - l.enc.Len() }
	if l.pos > 0 && l.store.pool.isWaiting() {
		slack = l.room
	}
	mark, useful := l.store.pool.mark()
	var live []byte
	if useful && l.pos > 0 { // at 0 there is a snapshot
		live = l.liveSegments() // before the facts, which count the records that were dropped with other segments
	}
	keys, all := l.store.state.appendDirty(&l.enc, slack())
	if live == nil || !all || segment.FrameHeaderLen+len(live) > slack() {
		return keys, 0
	}
	l.enc.End(append(l.enc.Begin(segment.FrameSnapshot, 0), live...))
	return keys, mark
}

// listLive writes a list of the live segments in a commit of its own, if all free slots wait for that. l.work is held.
func (l *lane) listLive() error {
	isWritable := l.latched == nil && l.file != nil
	if !isWritable || !l.store.pool.isWaiting() {
		return nil
	}
	if l.pos == 0 { // the segment's snapshot has to come first, and is older than some of the freed slots
		if err := l.commitFacts(&change{}); err != nil || !l.store.pool.isWaiting() {
			return err
		}
	}
	l.enc.Reset(l.header, l.pos)
	if l.room() <= 0 {
		l.begun = false
		return nil
	}
	l.changes = append(l.changes, &change{})
	l.flush()
	return l.latched
}

// listLiveInAnyLane calls listLive for each lane, since the one that needs a slot may have no room for the list. No lock is held.
func (s *Store) listLiveInAnyLane() {
	for _, l := range s.lanes {
		l.work.Lock()
		l.listLive() // its error latches the lane
		l.work.Unlock()
	}
}

// liveSegments returns a snapshot of nothing but the live segments. l.work is held.
func (l *lane) liveSegments() []byte {
	snap := snapshot{Lane: l.index + 1, From: logKeys, To: logKeys}
	snap.Live, snap.Last = l.store.live()
	b, err := appendSnapshot(nil, snap)
	if err != nil {
		return nil
	}
	return b
}

// position returns a log's entry in a snapshot.
func (l *Log) position() snapPartition {
	id := l.Partition()
	l.mu.Lock()
	defer l.mu.Unlock()
	return snapPartition{Ref: l.ref, Stream: id.Stream, Partition: id.Partition,
		Start: l.start, End: l.end, Restarts: l.restarts, Epochs: l.epochs.encode()}
}

// part is the range of keys in the snapshot of a segment.
type part struct {
	segment  uint64
	from, to string
}

// nextPart returns the first key of the next snapshot. l.work is held.
func (l *lane) nextPart() string {
	if n := len(l.parts); n > 0 {
		return l.parts[n-1].to
	}
	return ""
}

// completeFrom returns the index from which on the parts have every key. They are sorted, the oldest first.
// ok is false if all of them together don't have every key.
func completeFrom(parts []part) (from int, ok bool) {
	round, need := false, ""
	for i := len(parts) - 1; i >= 0; i-- {
		p := parts[i]
		if i == len(parts)-1 || p.to != parts[i+1].from { // the last one, or one behind a gap
			round, need = false, p.to
		}
		if round && p.from <= need {
			return i, true
		}
		if p.from == "" {
			if round = true; need == "" {
				return i, true
			}
		}
	}
	return 0, false
}

// addPart notes that the snapshot of a new segment is on flash, and forgets the parts that
// are not needed any more. l.work is held.
func (l *lane) addPart(p part) {
	l.parts = append(l.parts, p)
	if from, ok := completeFrom(l.parts); ok {
		l.parts = l.parts[from:]
	}
	l.needed.Store(l.parts[0].segment)
}

// Keys of State that are the store's own begin with a byte that no other has. They come
// first.
const (
	logKeys     = "\x00" // and four bytes: not a fact, see logKey
	ownKeys     = "\x01"
	streamKeys  = ownKeys + "stream/"  // and the stream's name: a streamRecord
	removedKeys = ownKeys + "removed/" // and the number of its first partition: the same
	damageKeys  = ownKeys + "damage/"  // and lane, segment and position: the place of a loss
	uncleanKeys = ownKeys + "unclean/" // and a partition's number, or the name of a lane
	startsKey   = ownKeys + "starts"   // how often the store was opened
)

func isOwn(key string) bool { return strings.HasPrefix(key, ownKeys) }
