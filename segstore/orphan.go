package segstore

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"

	"cistern/gossip/metadata"
	"cistern/segstore/segment"
)

// ErrNotEmpty means that a stream cannot be removed because it still holds records.
var ErrNotEmpty = errors.New("the stream has records")

// partitionKeyPrefixes lists the key prefixes of the per-partition state entries written by this and other
// packages. A full key is the prefix followed by the partition.
var partitionKeyPrefixes = []string{startPrefix, checkpointPrefix, "drain/", "kept/", dismissedPrefix, sitePrefix}

const (
	startPrefix      = "start/"
	checkpointPrefix = "replica/"   // see Log.BeforeFree
	dismissedPrefix  = "dismissed/" // see Store.DismissLosses
	sitePrefix       = "stream/"    // dropped when a stream is orphaned
)

// OrphanStream orphans a stream by renaming it, along with its records and the state entries of its partitions,
// and returns the new name (a [metadata.OrphanName]). The rename is durable on return; on error, nothing has
// changed. The old name becomes free, and PutStream creates new, empty logs under it. A stream that is
// already orphaned keeps its name unless a site has adopted it.
//
// An existing *Log remains valid and reports the new name. The caller must not hold a lock that an Entry's
// Admit acquires, and must ensure that no state entry for the stream is written during the call.
//
// It returns the same errors as [Store.OrphanPartitions].
func (s *Store) OrphanStream(stream string) (string, error) { return s.OrphanPartitions(stream, nil) }

// OrphanPartitions is like OrphanStream, but orphans only the given partitions (all of them if partitions is
// nil). The original stream remains and gets new, empty logs for those partitions. The orphaned stream gets
// empty logs for the others.
//
// It returns [ErrUnknownStream] if there is no such stream or partition, [ErrClosed] if the store is closing,
// [ErrFull] or [ErrFailed] if the rename cannot be committed, and an error if the store would exceed
// MaxPartitions.
func (s *Store) OrphanPartitions(stream string, partitions []int32) (string, error) {
	if _, known := s.Stream(stream); known && metadata.IsOrphan(stream) && metadata.IsGatewayLocal(stream) {
		return stream, nil
	}
	name := s.orphanName(stream)
	if err := s.rename(stream, name, partitions); err != nil {
		return "", fmt.Errorf("orphan stream %q: %w", stream, err)
	}
	return name, nil
}

// orphanName returns an unused name for a stream's orphaned logs that sorts after the names of all earlier
// orphans. An adopted stream keeps its position in that order.
func (s *Store) orphanName(stream string) string {
	s.mu.RLock()
	defer s.mu.RUnlock()
	number, previous, isOrphan := metadata.ParseOrphanName(stream)
	if !isOrphan {
		number = 0
		previous = stream
		if first := s.logs[metadata.PartitionID{Stream: stream}]; first != nil {
			number = first.ref
		}
		for other := range s.streams {
			if n, _, ok := metadata.ParseOrphanName(other); ok {
				number = max(number, n+1)
			}
		}
	}
	for ; ; number++ {
		name := metadata.OrphanName(number, previous)
		if _, taken := s.streams[name]; !taken {
			return name
		}
	}
}

// PrepareAdoption renames an orphaned stream to a new [metadata.AdoptedName], in the same way as OrphanStream,
// and returns that name. It returns [ErrUnknownStream] if the store has no such orphaned stream, and
// [ErrClosed], [ErrFull] or [ErrFailed] if the rename cannot be committed.
func (s *Store) PrepareAdoption(stream string) (string, error) {
	number, previous, ok := metadata.ParseOrphanName(stream)
	name := metadata.AdoptedName(number, rand.Uint32(), previous)
	err := ErrUnknownStream
	if ok {
		err = s.rename(stream, name, nil)
	}
	if err != nil {
		return "", fmt.Errorf("prepare adoption of stream %q: %w", stream, err)
	}
	return name, nil
}

// StreamsByAge returns all streams in the order in which their logs were created in this store.
func (s *Store) StreamsByAge() []metadata.StreamConfig {
	s.mu.RLock()
	defer s.mu.RUnlock()
	firstRef := func(c metadata.StreamConfig) uint32 { return s.logs[metadata.PartitionID{Stream: c.Name}].ref }
	return slices.SortedFunc(maps.Values(s.streams), func(a, b metadata.StreamConfig) int { return cmp.Compare(firstRef(a), firstRef(b)) })
}

// Remove durably removes an empty stream and the state entries of its partitions. It returns [ErrNotEmpty] if
// the stream holds records, [ErrUnknownStream] if it does not exist, and [ErrClosed], [ErrFull] or
// [ErrFailed] if the removal cannot be committed.
func (s *Store) Remove(stream string) error {
	if err := s.rename(stream, "", nil); err != nil {
		return fmt.Errorf("remove stream %q: %w", stream, err)
	}
	return nil
}

// streamRename describes how a rename replaces a stream's record.
type streamRename struct {
	old, next *streamRecord
	rest      *streamRecord // what remains under the old name; nil if all partitions move
}

// results returns the records that replace the old one.
func (r *streamRename) results() []*streamRecord {
	if r.rest == nil {
		return []*streamRecord{r.next}
	}
	return []*streamRecord{r.next, r.rest}
}

// movedKeys returns the key ranges of the state entries that belong to the partitions being moved.
func (r *streamRename) movedKeys() (keys []keyRange) {
	for _, kind := range partitionKeyPrefixes {
		prefix := kind + r.old.Config.Name + "/"
		if r.rest == nil {
			keys = append(keys, prefixRange(prefix))
			continue
		}
		for p, ref := range r.old.Refs {
			if r.next.Refs[p] == ref {
				keys = append(keys, singleKey(fmt.Sprint(prefix, p)))
			}
		}
	}
	return keys
}

// rename renames a stream in a single commit, or removes it if to is empty. If partitions is not nil, only
// those logs move. All lanes are locked for the duration so that no other commit can contain half of the
// change.
func (s *Store) rename(stream, to string, partitions []int32) error {
	s.streamsMu.Lock()
	defer s.streamsMu.Unlock()
	c, known := s.Stream(stream)
	if _, taken := s.Stream(to); !known || taken {
		return ErrUnknownStream
	}
	for _, ln := range s.lanes {
		ln.writeMu.Lock()
		defer ln.writeMu.Unlock()
	}
	if s.closing.Load() {
		return ErrClosed
	}
	r := streamRename{old: &streamRecord{Config: c}, next: &streamRecord{Config: c}}
	for p := range c.Partitions {
		l := s.Log(metadata.PartitionID{Stream: stream, Partition: p})
		if to == "" && l.StartOffset() < l.EndOffset() {
			return ErrNotEmpty
		}
		r.old.Refs = append(r.old.Refs, l.ref)
	}
	r.next.Refs = r.old.Refs
	r.next.Config.Name = to
	if partitions != nil {
		if err := s.planSplit(&r, partitions); err != nil {
			return err
		}
	}
	// Reserve space first, so that if a new segment has to be started, its snapshot has the old names.
	ln := s.lanes[r.old.lane()]
	if err := ln.reserve(s.state.renameSize(&r), forState); err != nil {
		return err
	}
	if to == "" {
		r.next.Config.Name = stream
		r.next.Removed = s.segments.lastID() + 1
	}
	var stateChange *change
	var undo func()
	s.swap([]*streamRecord{r.old}, r.results(), func() { stateChange, undo = s.state.rename(&r) })
	if err := ln.commitChanges(stateChange); err != nil {
		s.swap(r.results(), []*streamRecord{r.old}, undo)
		return err
	}
	s.manifestDue.Store(true)
	return nil
}

// planSplit divides the old logs between r.next, which gets the given partitions, and r.rest, which gets the
// others. The gaps in both are filled with new logs.
func (s *Store) planSplit(r *streamRename, partitions []int32) error {
	if slices.ContainsFunc(partitions, func(p int32) bool { return p < 0 || p >= r.old.Config.Partitions }) {
		return ErrUnknownStream
	}
	next, err := s.planStream(r.next.Config)
	if err != nil {
		return err
	}
	r.next = next
	r.rest = &streamRecord{Config: r.old.Config, Refs: slices.Clone(r.old.Refs)}
	for p, ref := range r.old.Refs {
		if slices.Contains(partitions, int32(p)) {
			r.rest.Refs[p] = r.next.Refs[p]
			r.next.Refs[p] = ref
		}
	}
	return nil
}

// swap replaces the stream records in old with those in next. The locks it holds prevent concurrent writes to
// the streams' state entries while they are being changed.
func (s *Store) swap(old, next []*streamRecord, updateState func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var unnamed []*Log
	for _, rec := range old {
		for _, ref := range rec.Refs {
			l := s.refs[ref]
			l.mu.Lock()
			defer l.mu.Unlock()
			delete(s.logs, l.Partition())
			unnamed = append(unnamed, l)
		}
		delete(s.streams, rec.Config.Name)
	}
	updateState()
	for _, rec := range next {
		s.bindStream(rec)
	}
	for _, l := range unnamed {
		if s.logs[l.Partition()] != l { // includes the new logs of a failed split
			l.removed.Store(true)
		}
	}
}

// renameSize returns an upper bound on the size of the commit for r, in bytes.
func (s *State) renameSize(r *streamRename) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := (1 + len(r.results())) * len(r.next.encode())
	for _, keys := range r.movedKeys() {
		n += 2 * (segment.FrameHeaderLen + len(keys.From) + len(keys.To))
		for key, e := range s.entries {
			if keys.has(key) {
				n += e.size() + len(metadata.AdoptedName(0, 0, ""))
			}
		}
	}
	return n + len(r.old.encode())
}

// rename replaces the old stream record and moves or drops the state entries of its partitions. It returns
// the change that makes this durable and a function that reverts it in memory.
func (s *State) rename(r *streamRename) (c *change, undo func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c = &change{}
	old := r.old
	next := r.next
	var gone []stateEntry
	drop := func(keys keyRange) {
		s.version++
		keys.Version = s.version
		c.drop = append(c.drop, keys)
		for key, e := range s.entries {
			if keys.has(key) {
				gone = append(gone, e)
			}
		}
	}
	put := func(key string, value []byte) {
		s.version++
		s.entries[key] = stateEntry{Version: s.version, Key: key, Value: value}
		c.put = append(c.put, s.entries[key])
	}
	drop(singleKey(old.key()))
	for _, keys := range r.movedKeys() {
		drop(keys)
	}
	for _, e := range gone {
		delete(s.entries, e.Key)
		delete(s.dirty, e.Key)
		kind, partition, _ := strings.Cut(e.Key, "/")
		if !isOwn(e.Key) && next.Removed == 0 && kind+"/" != sitePrefix {
			put(kind+"/"+next.Config.Name+strings.TrimPrefix(partition, old.Config.Name), e.Value)
		}
	}
	for _, rec := range r.results() {
		put(rec.key(), rec.encode())
	}
	return c, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, e := range c.put {
			delete(s.entries, e.Key)
			delete(s.dirty, e.Key)
		}
		for _, e := range gone {
			s.version++
			e.Version = s.version
			s.entries[e.Key] = e
			s.dirty[e.Key] = struct{}{}
		}
	}
}
