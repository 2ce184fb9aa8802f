package segstore

import (
	"fmt"
	"slices"

	"github.com/vmihailenco/msgpack/v5"

	"cistern/gossip/metadata"
)

// streamRecord is the form in which a stream is stored in State.
type streamRecord struct {
	Config metadata.StreamConfig `msgpack:"config"`
	Refs   []uint32              `msgpack:"refs"` // log numbers, indexed by partition

	// Removed is 0 unless the stream has been removed, in which case only segments with lower IDs can hold
	// its batches.
	Removed uint64 `msgpack:"removed,omitempty"`
}

func (r *streamRecord) key() string {
	if r.Removed > 0 {
		return removedKeys + fmt.Sprint(r.Refs[0]) // the name may be reused, but the number is not
	}
	return streamKeys + r.Config.Name
}

func (r *streamRecord) encode() []byte {
	b, err := msgpack.Marshal(r)
	if err != nil { // cannot happen: these are plain fields of our own structs
		panic("encoding a stream: " + err.Error())
	}
	return b
}

func (r *streamRecord) lane() uint8 { return uint8(slices.Index(metadata.Lanes, r.Config.Lane)) }

// eachStream calls fn for every stream in State, including removed ones.
func (s *Store) eachStream(fn func(*streamRecord)) error {
	for _, key := range append(s.state.Keys(streamKeys), s.state.Keys(removedKeys)...) {
		rec := streamRecord{}
		err := msgpack.Unmarshal(s.state.Get(key), &rec)
		if err == nil {
			err = rec.Config.Validate()
		}
		if err != nil {
			return fmt.Errorf("state %q: %w", key, err)
		}
		fn(&rec)
	}
	return nil
}

// PutStream creates a stream or updates its configuration. Partitions can be added. Removing partitions or
// changing the lane is rejected, because stored records would become unreadable.
//
// It returns a descriptive error if the configuration is invalid or exceeds a limit, and [ErrClosed],
// [ErrFull], [ErrFailed] or a file system error if the commit fails.
func (s *Store) PutStream(c metadata.StreamConfig) error {
	if err := c.Validate(); err != nil {
		return err
	}
	s.streamsMu.Lock()
	defer s.streamsMu.Unlock()
	if old, known := s.Stream(c.Name); known && old == c {
		return nil
	}
	rec, err := s.planStream(c)
	if err != nil {
		return err
	}
	// Write the record to the stream's own lane, so that its name can only be lost along with its records.
	if err := s.state.putOwn(rec.key(), rec.encode(), s.lanes[rec.lane()].save); err != nil {
		return fmt.Errorf("stream %q: %w", c.Name, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.bindStream(rec)
	for _, ref := range rec.Refs {
		s.refs[ref].claimLostLog()
	}
	s.manifestDue.Store(true)
	return nil
}

// planStream returns the new record for a stream, or an error if the change is not allowed.
func (s *Store) planStream(c metadata.StreamConfig) (*streamRecord, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	old, known := s.streams[c.Name]
	switch {
	case known && c.Partitions < old.Partitions:
		return nil, fmt.Errorf("stream %q has %d partitions here and can't have fewer: keep partitions = %[2]d in its [[stream]], or route the records to a stream with a different name", c.Name, old.Partitions)
	case known && c.Lane != old.Lane:
		return nil, fmt.Errorf("stream %q: it is in lane %q and can't move to %q; create a stream with another name in the new lane", c.Name, old.Lane, c.Lane)
	case !known && s.countLike(c.Name) >= metadata.MaxStreams:
		return nil, fmt.Errorf("stream %q: the limit of %d streams has been reached", c.Name, metadata.MaxStreams)
	}
	if total := len(s.logs) + int(c.Partitions-old.Partitions); total > MaxPartitions {
		return nil, fmt.Errorf("stream %q: there would be %d partitions in total, but at most %d are allowed", c.Name, total, MaxPartitions)
	}
	rec := &streamRecord{Config: c}
	for p := range c.Partitions {
		if l := s.logs[metadata.PartitionID{Stream: c.Name, Partition: p}]; l != nil {
			rec.Refs = append(rec.Refs, l.ref)
			continue
		}
		rec.Refs = append(rec.Refs, s.nextRef)
		s.nextRef++ // even if the change later fails, since the number may already be on disk
	}
	return rec, nil
}

// countLike counts the reserved streams if name is reserved, and the unreserved streams otherwise. The limit
// applies to each kind separately, since every stream may have a reserved companion.
func (s *Store) countLike(name string) (n int) {
	for other := range s.streams {
		if metadata.IsReserved(other) == metadata.IsReserved(name) {
			n++
		}
	}
	return n
}

// bindStream names the logs of a stream, creating any that are missing. The logs of a removed stream stay
// unnamed, but Open needs them to find the lane of old batches.
func (s *Store) bindStream(rec *streamRecord) {
	if rec.Removed == 0 {
		s.streams[rec.Config.Name] = rec.Config
	}
	for p, ref := range rec.Refs {
		l := s.logOf(ref, rec.lane())
		l.removed.Store(rec.Removed > 0)
		l.siteOnly.Store(isSiteOnly(&rec.Config))
		if rec.Removed > 0 || metadata.IsOrphan(rec.Config.Name) {
			l.pinned.Store(false)
		}
		l.local.Store(!rec.Config.Drains())
		if id := (metadata.PartitionID{Stream: rec.Config.Name, Partition: int32(p)}); rec.Removed == 0 {
			l.name.Store(&id)
			s.logs[id] = l
		}
	}
}

// isSiteOnly reports whether a stream's records are kept by retention alone. By contrast, table records are
// kept until Release, unless the stream has been orphaned. Those that wait for an operator are kept even then.
func isSiteOnly(c *metadata.StreamConfig) bool {
	if metadata.IsKept(c.Name) {
		return false
	}
	return !c.Drains() && (!metadata.IsReserved(c.Name) || metadata.IsGatewayLocal(c.Name))
}

// logOf returns the log with the given number, creating an unnamed one if necessary.
func (s *Store) logOf(ref uint32, lane uint8) *Log {
	if l := s.refs[ref]; l != nil {
		return l
	}
	l := &Log{store: s, lane: s.lanes[lane], ref: ref, cursor: -1, lastEpoch: -1, rejectedEpoch: -1}
	l.name.Store(&metadata.PartitionID{})
	s.refs[ref] = l
	s.nextRef = max(s.nextRef, ref+1)
	return l
}

// logsOf returns a lane's logs sorted by number, excluding removed ones.
func (s *Store) logsOf(ln *lane) (logs []*Log) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for _, l := range s.refs {
		if l.lane == ln && !l.removed.Load() {
			logs = append(logs, l)
		}
	}
	slices.SortFunc(logs, func(a, b *Log) int { return int(int64(a.ref) - int64(b.ref)) })
	return logs
}
