package segstore

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/segstore/segment"
)

// snapshot is the first frame of every segment. It holds the lane's logs and all state entries, so Open needs
// only the last segment and the footers. If the contents would exceed 1/snapshotDivisor of a segment, each
// snapshot holds one part of them, and Open replays enough segments to cover all parts.
type snapshot struct {
	_msgpack   struct{}        `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	Format     int             `msgpack:"format"`    // in case the manifest is lost; every format must keep this field first
	Partitions []snapPartition `msgpack:"partitions"`
	State      []stateEntry    `msgpack:"state"`
	Live       []snapSegment   `msgpack:"live"` // across all lanes, including segments started but not yet synced
	Last       uint64          `msgpack:"last"` // newest segment ID at the time; older segments that are not in Live have expired
	Lane       uint8           `msgpack:"lane"` // lane index + 1
	From       string          `msgpack:"from"` // From and To are the key range of this part; partitions are keyed by logKey
	To         string          `msgpack:"to"`
	Version    uint64          `msgpack:"version"` // State's version at the time; keys in the range that are absent here had been dropped
}

type snapPartition struct {
	_msgpack  struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	Ref       uint32   `msgpack:"ref"`
	Stream    string   `msgpack:"stream"`
	Partition int32    `msgpack:"partition"`
	Start     int64    `msgpack:"start"`
	End       int64    `msgpack:"end"`
	Resets    uint64   `msgpack:"resets"`
	Epochs    []byte   `msgpack:"epochs"` // see epochCache.encode
}

// snapSegment is a live segment. It is run-length encoded: More is the number of further segments that follow
// with consecutive IDs in consecutive slots.
type snapSegment struct {
	_msgpack struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	ID       uint64   `msgpack:"id"`
	Slot     uint32   `msgpack:"slot"`
	Begun    bool     `msgpack:"begun"` // its first commit was not yet synced when the snapshot was taken
	More     uint32   `msgpack:"more"`
}

// snapshotDivisor limits the state entries in a snapshot to 1/snapshotDivisor of a segment.
const snapshotDivisor = 4

// continues reports whether s can be encoded as one more segment in the run that prev describes.
func (s snapSegment) continues(prev snapSegment) bool {
	if s.Begun || prev.Begun {
		return false
	}
	return s.ID == prev.ID+uint64(prev.More)+1 && s.Slot == prev.Slot+prev.More+1
}

func appendSnapshot(dst []byte, s snapshot) ([]byte, error) {
	var live []snapSegment
	for _, seg := range s.Live {
		if n := len(live) - 1; n >= 0 && seg.continues(live[n]) {
			live[n].More++
			continue
		}
		live = append(live, seg)
	}
	s.Format = Format
	s.Live = live
	b, err := msgpack.Marshal(s)
	if err != nil {
		return dst, fmt.Errorf("snapshot: %w", err)
	}
	return append(dst, b...), nil
}

// snapshotFormat returns the Format field of an encoded snapshot, or 0 if it has none.
func snapshotFormat(b []byte) int {
	d := msgpack.NewDecoder(bytes.NewReader(b))
	if _, err := d.DecodeArrayLen(); err != nil {
		return 0
	}
	format, err := d.DecodeInt()
	if err != nil {
		return 0
	}
	return format
}

func parseSnapshot(b []byte) (s snapshot, err error) {
	if format := snapshotFormat(b); format != Format {
		return s, &FormatError{Format: format}
	}
	if err := msgpack.Unmarshal(b, &s); err != nil {
		return s, fmt.Errorf("snapshot (%v): %w", err, ErrFormat)
	}
	var live []snapSegment
	for _, seg := range s.Live {
		if seg.More > maxLive {
			return s, errors.New("snapshot: more segments than a store can have")
		}
		for i := range seg.More + 1 {
			live = append(live, snapSegment{ID: seg.ID + uint64(i), Slot: seg.Slot + i, Begun: seg.Begun})
		}
	}
	s.Live = live
	return s, nil
}

// maxLive is the maximum number of segments that one snapSegment can represent.
const maxLive = 1 << 24

// logKey returns the key that determines a log's position in a snapshot. Logs are sorted together with the
// keys of State.
func logKey(ref uint32) string { return string(binary.BigEndian.AppendUint32([]byte(logKeys), ref)) }

// snapshot returns the next part of the snapshot of the lane's logs and all state entries. ln.writeMu must be
// held.
func (ln *lane) snapshot() snapshot {
	s := ln.store
	snap := snapshot{Lane: ln.index + 1, From: ln.nextPart()}
	space := int(ln.header.SizeBytes) / snapshotDivisor
	// take reserves space for an entry and reports whether it belongs in this part.
	take := func(key string, size int) bool {
		if key < snap.From || snap.To != "" {
			return false
		}
		if space -= size; space < 0 && len(snap.Partitions)+len(snap.State) > 0 {
			snap.To = key
			return false
		}
		return true
	}
	snap.Live, snap.Last = s.segments.live()
	for _, l := range s.logsOf(ln) { // their keys sort before all others
		p := l.position()
		if take(logKey(p.Ref), 50+len(p.Stream)+len(p.Epochs)) {
			snap.Partitions = append(snap.Partitions, p)
		}
	}
	entries, version := s.state.all() // read last, so that the checkpoints cover every batch that was freed
	snap.Version = version
	for _, e := range entries {
		if take(e.Key, e.size()) {
			snap.State = append(snap.State, e)
		}
	}
	return snap
}

// appendState fills the rest of the open commit's last page with dirty state entries and returns their keys.
// If segments have expired since the last snapshot, it then appends the list of live segments; once the
// commit is on disk, the slots freed up to mark become spare. If no other slot is spare, the commit is
// allowed extra pages for this. ln.writeMu must be held.
func (ln *lane) appendState() (keys []string, mark uint64) {
	slack := func() int { return int(segment.PageAlign(int64(ln.enc.Len()))) - ln.enc.Len() }
	mark, useful := ln.store.pool.mark()
	mustList := ln.pos > 0 && ln.store.pool.needsLiveList()
	// A segment's snapshot always has the list. If it is partial, it lacks entries that must be durable with the list.
	isPartial := ln.pos == 0 && (ln.snapPart.from != "" || ln.snapPart.to != "")
	if mustList || (isPartial && useful) {
		slack = ln.remaining
	}
	var live []byte
	if useful && ln.pos > 0 { // a commit at position 0 already has a snapshot
		live = ln.liveSegments() // before the state entries, which count the records dropped with the other segments
	}
	keys, all := ln.store.state.appendDirty(&ln.enc, slack())
	if live == nil || !all || segment.FrameHeaderLen+len(live) > slack() {
		return keys, 0
	}
	ln.enc.End(append(ln.enc.Begin(segment.FrameSnapshot, 0), live...))
	return keys, mark
}

// listLive writes the list of live segments in a commit of its own if all free slots are waiting for it.
// ln.writeMu must be held.
func (ln *lane) listLive() error {
	writable := ln.failure == nil && ln.file != nil
	if !writable || !ln.store.pool.needsLiveList() {
		return nil
	}
	if ln.pos == 0 { // the segment's snapshot must be written first, but it predates some of the freed slots
		if err := ln.commitChanges(&change{}); err != nil || !ln.store.pool.needsLiveList() {
			return err
		}
	}
	ln.enc.Reset(ln.header, ln.pos)
	if ln.remaining() <= 0 {
		ln.begun = false
		return nil
	}
	ln.changes = append(ln.changes, &change{})
	ln.flush()
	return ln.failure
}

// listLiveInAnyLane calls listLive on every lane, since the lane that needs a slot may have no space for the
// list. The caller must not hold any lock.
func (s *Store) listLiveInAnyLane() {
	for _, ln := range s.lanes {
		ln.writeMu.Lock()
		_ = ln.listLive() // an error marks the lane as failed
		ln.writeMu.Unlock()
	}
}

// liveSegments returns a snapshot that contains only the list of live segments. ln.writeMu must be held.
func (ln *lane) liveSegments() []byte {
	snap := snapshot{Lane: ln.index + 1, From: logKeys, To: logKeys}
	snap.Live, snap.Last = ln.store.segments.live()
	b, _ := appendSnapshot(nil, snap) // nil on error, and the commit goes without the list
	return b
}

// position returns a log's entry in a snapshot.
func (l *Log) position() snapPartition {
	id := l.Partition()
	l.mu.Lock()
	defer l.mu.Unlock()
	return snapPartition{Ref: l.ref, Stream: id.Stream, Partition: id.Partition,
		Start: l.start, End: l.end, Resets: l.resets, Epochs: l.epochs.encode()}
}

// snapshotPart is the key range covered by a segment's snapshot.
type snapshotPart struct {
	segment  uint64
	from, to string
}

// nextPart returns the first key of the next snapshot. ln.writeMu must be held.
func (ln *lane) nextPart() string {
	if n := len(ln.parts); n > 0 {
		return ln.parts[n-1].to
	}
	return ""
}

// completeFrom returns the index from which parts, sorted oldest first, cover every key. ok is false if even
// all of them together do not.
func completeFrom(parts []snapshotPart) (from int, ok bool) {
	wrapped := false
	need := ""
	for i := len(parts) - 1; i >= 0; i-- {
		p := parts[i]
		if i == len(parts)-1 || p.to != parts[i+1].from { // the last part, or one followed by a gap
			wrapped = false
			need = p.to
		}
		// Going backward, the parts reach the first key, wrap around to the last, and have to come down to where the
		// newest one ends. If that is the last key, there is nothing to wrap around to.
		if p.from <= need && (wrapped || need == "") {
			return i, true
		}
		wrapped = wrapped || p.from == ""
	}
	return 0, false
}

// addPart records that a new segment's snapshot is on disk, and forgets the parts that are no longer needed.
// ln.writeMu must be held.
func (ln *lane) addPart(p snapshotPart) {
	ln.parts = append(ln.parts, p)
	if from, ok := completeFrom(ln.parts); ok {
		ln.parts = ln.parts[from:]
	}
	ln.firstNeeded.Store(ln.parts[0].segment)
}

// The store's own keys in State start with a byte that no other key starts with, and sort first.
const (
	logKeys     = "\x00" // + four bytes; not a state entry, see logKey
	ownKeys     = "\x01"
	streamKeys  = ownKeys + "stream/"  // + stream name: a streamRecord
	removedKeys = ownKeys + "removed/" // + number of the first partition: a removed stream's streamRecord
	damageKeys  = ownKeys + "damage/"  // + lane, segment and position: the location of a loss
	uncleanKeys = ownKeys + "unclean/" // + partition number or lane name
	startsKey   = ownKeys + "starts"   // number of times the store has been opened
	timelineKey = ownKeys + "timeline" // see timeline
)

func isOwn(key string) bool { return strings.HasPrefix(key, ownKeys) }
