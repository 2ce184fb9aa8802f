package segstore

import (
	"errors"
	"fmt"
	"strings"

	"cistern/gossip/metadata"
	"cistern/segstore/segment"
)

// ErrNotEmpty means that a stream can't be removed: it has records.
var ErrNotEmpty = errors.New("the stream has records")

// partitionFacts are the kinds of facts that are kept about partitions, here and by
// other packages. The key of one is its kind and the partition.
var partitionFacts = []string{startFact, checkpointFact, "drain/", siteFact}

const (
	startFact      = "start/"
	checkpointFact = "replica/" // see Log.BeforeFree
	siteFact       = "stream/"  // it is dropped when a stream is set aside
)

// SetAside renames a stream, with its records and the facts about its partitions. It returns the
// new name: metadata.ForeignPrefix, the number of the first partition in eight hex digits, a dot,
// and the old name. So several streams of one old name sort by age. The new name is durable on
// return; after an error nothing has changed. The old name is free then: PutStream makes new, empty
// logs under it. A stream that was set aside before keeps its name.
//
// A *Log stays valid, and returns the new name. The caller must not hold a lock that an
// Entry's Admit takes, and no fact about the stream may be written meanwhile.
func (s *Store) SetAside(stream string) (string, error) {
	if _, known := s.Stream(stream); known && metadata.IsForeign(stream) {
		return stream, nil
	}
	first := s.Log(metadata.PartitionID{Stream: stream})
	if first == nil {
		return "", fmt.Errorf("set aside stream %q: %w", stream, ErrUnknownStream)
	}
	name := fmt.Sprintf("%s%08x.%s", metadata.ForeignPrefix, first.ref, stream)
	if err := s.rename(stream, name); err != nil {
		return "", fmt.Errorf("set aside stream %q: %w", stream, err)
	}
	return name, nil
}

// Remove removes a stream without records, and the facts about its partitions. That is durable on
// return. If the stream has records, it returns ErrNotEmpty.
func (s *Store) Remove(stream string) error {
	if err := s.rename(stream, ""); err != nil {
		return fmt.Errorf("remove stream %q: %w", stream, err)
	}
	return nil
}

// rename gives a stream another name, or removes it if to is empty, with one commit. It stops all
// lanes meanwhile, so that no other commit contains half of the change.
func (s *Store) rename(stream, to string) error {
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
	old, next := &streamRecord{Config: c}, &streamRecord{Config: c}
	for p := range c.Partitions {
		g := s.Log(metadata.PartitionID{Stream: stream, Partition: p})
		if to == "" && g.StartOffset() < g.EndOffset() {
			return ErrNotEmpty
		}
		old.Refs = append(old.Refs, g.ref)
	}
	next.Refs, next.Config.Name = old.Refs, to
	// If there is no room a new segment begins now, with a snapshot of the old names.
	l := s.lanes[old.lane()]
	if err := l.reserve(s.state.renameSize(stream)+2*len(old.encode()), true); err != nil {
		return err
	}
	if to == "" {
		next.Config.Name, next.Removed = stream, s.lastID()+1
	}
	var facts *change
	var undo func()
	s.swap(old, next, func() { facts, undo = s.state.rename(old, next) })
	if err := l.commitFacts(facts); err != nil {
		s.swap(next, old, undo)
		return err
	}
	return nil
}

// swap replaces old by next. Its locks keep others from writing facts about the stream while
// it changes them.
func (s *Store) swap(old, next *streamRecord, facts func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, ref := range old.Refs {
		g := s.refs[ref]
		g.mu.Lock()
		defer g.mu.Unlock()
		delete(s.logs, g.Partition())
	}
	delete(s.streams, old.Config.Name)
	facts()
	s.bindStream(next)
}

// renameSize returns the most bytes that a commit takes to rename the facts about a stream.
func (s *State) renameSize(stream string) (n int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, kind := range partitionFacts {
		r := prefixed(kind + stream + "/")
		n += 2 * (segment.FrameHeaderLen + len(r.From) + len(r.To))
		for key, e := range s.entries {
			if r.has(key) {
				n += e.size() + len(metadata.ForeignPrefix) + 16
			}
		}
	}
	return n
}

// rename replaces old by next, and moves or drops the facts about its partitions. It returns the
// change that makes that durable, and a function that reverts it in memory.
func (s *State) rename(old, next *streamRecord) (c *change, undo func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	c = &change{}
	var gone []stateEntry
	drop := func(r span) {
		s.version++
		r.Version = s.version
		c.drop = append(c.drop, r)
		for key, e := range s.entries {
			if r.has(key) {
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
	for _, kind := range partitionFacts {
		drop(prefixed(kind + old.Config.Name + "/"))
	}
	for _, e := range gone {
		delete(s.entries, e.Key)
		delete(s.dirty, e.Key)
		kind, partition, _ := strings.Cut(e.Key, "/")
		if !isOwn(e.Key) && next.Removed == 0 && kind+"/" != siteFact {
			put(kind+"/"+next.Config.Name+strings.TrimPrefix(partition, old.Config.Name), e.Value)
		}
	}
	put(next.key(), next.encode())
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
