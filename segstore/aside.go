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

// ErrNotEmpty means that a stream can't be removed: it has records.
var ErrNotEmpty = errors.New("the stream has records")

// partitionFacts are the kinds of facts that are kept about partitions, here and by
// other packages. The key of one is its kind and the partition.
var partitionFacts = []string{startFact, checkpointFact, "drain/", dismissedFact, siteFact}

const (
	startFact      = "start/"
	checkpointFact = "replica/"   // see Log.BeforeFree
	dismissedFact  = "dismissed/" // see Store.DismissLosses
	siteFact       = "stream/"    // it is dropped when a stream is set aside
)

// SetAside orphans a stream: it renames it, with its records and the facts about its partitions. It returns the new name, a
// metadata.OrphanName. That is durable on return; after an error nothing has changed. The old name is free then: PutStream
// makes new, empty logs under it. A stream that is orphaned already keeps its name, unless it was adopted by a site.
//
// A *Log stays valid, and returns the new name. The caller must not hold a lock that an
// Entry's Admit takes, and no fact about the stream may be written meanwhile.
func (s *Store) SetAside(stream string) (string, error) { return s.OrphanPartitions(stream, nil) }

// OrphanPartitions is like SetAside for the listed partitions only; nil stands for all. The stream stays, and gets new, empty logs for
// these partitions. The orphaned stream has empty logs for the others.
//
// It returns ErrUnknownStream if there is no such stream or partition, and an error if the store would exceed PartitionsMax.
func (s *Store) OrphanPartitions(stream string, partitions []int32) (string, error) {
	if _, known := s.Stream(stream); known && metadata.IsForeign(stream) && metadata.IsOfGateway(stream) {
		return stream, nil
	}
	name := s.orphanName(stream)
	if err := s.rename(stream, name, partitions); err != nil {
		return "", fmt.Errorf("orphan stream %q: %w", stream, err)
	}
	return name, nil
}

// orphanName returns an unused name for a stream's orphaned logs, which sorts after those of all earlier orphans. An adopted
// stream keeps its place in that order.
func (s *Store) orphanName(stream string) string {
	s.mu.RLock()
	defer s.mu.RUnlock()
	number, previous, isOrphan := metadata.ParseOrphanName(stream)
	if !isOrphan {
		number, previous = 0, stream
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

// PrepareAdoption renames an orphaned stream, as SetAside does, to a new metadata.AdoptedName. It returns that name, or
// ErrUnknownStream if the store has no such orphaned stream.
func (s *Store) PrepareAdoption(stream string) (string, error) {
	number, previous, ok := metadata.ParseOrphanName(stream)
	name, err := metadata.AdoptedName(number, rand.Uint32(), previous), ErrUnknownStream
	if ok {
		err = s.rename(stream, name, nil)
	}
	if err != nil {
		return "", fmt.Errorf("prepare the adoption of stream %q: %w", stream, err)
	}
	return name, nil
}

// StreamsByAge returns all streams in the order in which their logs were created here.
func (s *Store) StreamsByAge() []metadata.StreamConfig {
	s.mu.RLock()
	defer s.mu.RUnlock()
	firstRef := func(c metadata.StreamConfig) uint32 { return s.logs[metadata.PartitionID{Stream: c.Name}].ref }
	return slices.SortedFunc(maps.Values(s.streams), func(a, b metadata.StreamConfig) int { return cmp.Compare(firstRef(a), firstRef(b)) })
}

// Remove removes a stream without records, and the facts about its partitions. That is durable on
// return. If the stream has records, it returns ErrNotEmpty.
func (s *Store) Remove(stream string) error {
	if err := s.rename(stream, "", nil); err != nil {
		return fmt.Errorf("remove stream %q: %w", stream, err)
	}
	return nil
}

// renaming replaces the record of a stream.
type renaming struct {
	old, next *streamRecord
	rest      *streamRecord // what stays under the old name; nil if all partitions move
}

// results returns the records that replace the old one.
func (r *renaming) results() []*streamRecord {
	if r.rest == nil {
		return []*streamRecord{r.next}
	}
	return []*streamRecord{r.next, r.rest}
}

// movedFacts returns the keys of the facts about the partitions that move.
func (r *renaming) movedFacts() (keys []span) {
	for _, kind := range partitionFacts {
		prefix := kind + r.old.Config.Name + "/"
		if r.rest == nil {
			keys = append(keys, prefixed(prefix))
			continue
		}
		for p, ref := range r.old.Refs {
			if r.next.Refs[p] == ref {
				keys = append(keys, exactly(fmt.Sprint(prefix, p)))
			}
		}
	}
	return keys
}

// rename gives a stream another name, or removes it if to is empty, with one commit. If partitions is not nil, only their logs
// move. It stops all lanes meanwhile, so that no other commit contains half of the change.
func (s *Store) rename(stream, to string, partitions []int32) error {
	s.changing.Lock()
	defer s.changing.Unlock()
	c, known := s.Stream(stream)
	if _, taken := s.Stream(to); !known || taken {
		return ErrUnknownStream
	}
	for _, l := range s.lanes {
		l.work.Lock()
		defer l.work.Unlock()
	}
	if s.closing.Load() {
		return ErrClosed
	}
	r := renaming{old: &streamRecord{Config: c}, next: &streamRecord{Config: c}}
	for p := range c.Partitions {
		g := s.Log(metadata.PartitionID{Stream: stream, Partition: p})
		if to == "" && g.StartOffset() < g.EndOffset() {
			return ErrNotEmpty
		}
		r.old.Refs = append(r.old.Refs, g.ref)
	}
	r.next.Refs, r.next.Config.Name = r.old.Refs, to
	if partitions != nil {
		if err := s.planSplit(&r, partitions); err != nil {
			return err
		}
	}
	// If there is no room a new segment begins now, with a snapshot of the old names.
	l := s.lanes[r.old.lane()]
	if err := l.reserve(s.state.renameSize(&r), forFacts); err != nil {
		return err
	}
	if to == "" {
		r.next.Config.Name, r.next.Removed = stream, s.lastID()+1
	}
	var facts *change
	var undo func()
	s.swap([]*streamRecord{r.old}, r.results(), func() { facts, undo = s.state.rename(&r) })
	if err := l.commitFacts(facts); err != nil {
		s.swap(r.results(), []*streamRecord{r.old}, undo)
		return err
	}
	s.witnessDue.Store(true)
	return nil
}

// planSplit divides the old logs: those of partitions go to r.next, the others to r.rest. New logs fill the gaps in both.
func (s *Store) planSplit(r *renaming, partitions []int32) error {
	if slices.ContainsFunc(partitions, func(p int32) bool { return p < 0 || p >= r.old.Config.Partitions }) {
		return ErrUnknownStream
	}
	next, err := s.planStream(r.next.Config)
	if err != nil {
		return err
	}
	r.next, r.rest = next, &streamRecord{Config: r.old.Config, Refs: slices.Clone(r.old.Refs)}
	for p, ref := range r.old.Refs {
		if slices.Contains(partitions, int32(p)) {
			r.rest.Refs[p], r.next.Refs[p] = r.next.Refs[p], ref
		}
	}
	return nil
}

// swap replaces the records in old by those in next. Its locks keep others from writing facts about the streams while
// it changes them.
func (s *Store) swap(old, next []*streamRecord, facts func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	var unnamed []*Log
	for _, rec := range old {
		for _, ref := range rec.Refs {
			g := s.refs[ref]
			g.mu.Lock()
			defer g.mu.Unlock()
			delete(s.logs, g.Partition())
			unnamed = append(unnamed, g)
		}
		delete(s.streams, rec.Config.Name)
	}
	facts()
	for _, rec := range next {
		s.bindStream(rec)
	}
	for _, g := range unnamed {
		if s.logs[g.Partition()] != g { // also the new logs of a split that has failed
			g.removed.Store(true)
		}
	}
}

// renameSize returns the most bytes that the commit of r takes.
func (s *State) renameSize(r *renaming) int {
	s.mu.Lock()
	defer s.mu.Unlock()
	n := (1 + len(r.results())) * len(r.next.encode())
	for _, keys := range r.movedFacts() {
		n += 2 * (segment.FrameHeaderLen + len(keys.From) + len(keys.To))
		for key, e := range s.entries {
			if keys.has(key) {
				n += e.size() + len(metadata.AdoptedName(0, 0, ""))
			}
		}
	}
	return n + len(r.old.encode())
}

// rename replaces the old record, and moves or drops the facts about its partitions. It returns the
// change that makes that durable, and a function that reverts it in memory.
func (s *State) rename(r *renaming) (c *change, undo func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c = &change{}
	old, next := r.old, r.next
	var gone []stateEntry
	drop := func(keys span) {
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
	drop(exactly(old.key()))
	for _, keys := range r.movedFacts() {
		drop(keys)
	}
	for _, e := range gone {
		delete(s.entries, e.Key)
		delete(s.dirty, e.Key)
		kind, partition, _ := strings.Cut(e.Key, "/")
		if !isOwn(e.Key) && next.Removed == 0 && kind+"/" != siteFact {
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
