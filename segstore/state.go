package segstore

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"

	"cistern/gossip/base/incident"
	"cistern/segstore/segment"
)

// Limits on state entries.
const (
	MaxStateKey   = 512     // bytes
	MaxStateValue = 8 << 10 // bytes
	MaxStateKeys  = 32 << 10
)

// State is a key-value store for small, frequently changing values, such as how far a partition has been
// drained. Put writes an entry into the padding of a later commit, so it costs no extra page or flush, but a
// crash may lose the latest values. PutSync waits until the entry is durable.
//
// Every change has a version that increases over the lifetime of the store. After a crash, there may be
// several copies of an entry in the segments and snapshots of different lanes. The copy with the highest
// version wins.
type State struct {
	save func(*change) error // makes a change durable with the next commit
	log  *slog.Logger

	mu      sync.Mutex
	entries map[string]stateEntry
	dirty   map[string]struct{}
	version uint64
	dropped []keyRange // dropped key ranges found during Open
}

type stateEntry struct {
	_msgpack struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	Version  uint64   `msgpack:"version"`
	Key      string   `msgpack:"key"`
	Value    []byte   `msgpack:"value"`

	seen uint64 // latest version at which the entry was known to exist; see forgetDropped
}

// keyRange is the range of keys [From, To). If To is "", it has no upper bound.
type keyRange struct {
	From, To string
	Version  uint64
}

func (r keyRange) has(key string) bool { return key >= r.From && (r.To == "" || key < r.To) }

// prefixRange returns the range of keys that start with prefix.
func prefixRange(prefix string) keyRange {
	last := len(prefix) - 1
	return keyRange{From: prefix, To: prefix[:last] + string(prefix[last]+1)}
}

// singleKey returns the range that contains only key.
func singleKey(key string) keyRange { return keyRange{From: key, To: key + "\x00"} }

func newState(save func(*change) error, log *slog.Logger) *State {
	return &State{save: save, log: log, entries: map[string]stateEntry{}, dirty: map[string]struct{}{}}
}

// Get returns the value of key, or nil if the key does not exist. The caller must not modify it.
func (s *State) Get(key string) []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.entries[key].Value
}

// Keys returns the keys that begin with prefix, sorted.
func (s *State) Keys(prefix string) []string {
	s.mu.Lock()
	defer s.mu.Unlock()
	var keys []string
	for key := range s.entries {
		if strings.HasPrefix(key, prefix) {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

// Put sets key to value. The entry becomes durable with an upcoming commit, or on Close. An entry that
// exceeds the limits is logged and discarded.
func (s *State) Put(key string, value []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, err := s.set(key, value); err != nil {
		s.log.Error("failed to store a state entry", incident.TaskFailed.Attr(), "error", err)
		return
	}
	s.dirty[key] = struct{}{}
}

// PutSync sets key to value and waits until the entry is durable. An entry that exceeds the limits is
// rejected with an error. If the commit fails, with [ErrClosed], [ErrFull], [ErrFailed] or a file system
// error, Get still returns the new value, which may or may not become durable later.
func (s *State) PutSync(key string, value []byte) error {
	s.mu.Lock()
	e, err := s.set(key, value)
	s.mu.Unlock()
	if err != nil {
		return err
	}
	return s.save(&change{put: []stateEntry{e}})
}

// Sync waits until the current value of key is durable. It fails like [State.PutSync].
func (s *State) Sync(key string) error {
	s.mu.Lock()
	e, exists := s.entries[key]
	s.mu.Unlock()
	if !exists {
		return nil
	}
	return s.save(&change{put: []stateEntry{e}})
}

// putOwn sets one of the store's own entries. On error, the entry keeps its old value.
func (s *State) putOwn(key string, value []byte, save func(*change) error) error {
	s.mu.Lock()
	before, known := s.entries[key]
	e, err := s.set(key, value)
	s.mu.Unlock()
	if err != nil {
		return err
	}
	if err = save(&change{put: []stateEntry{e}}); err != nil && known {
		s.Put(key, before.Value)
	} else if err != nil {
		s.remove(singleKey(key))
	}
	return err
}

// Drop removes the entries whose keys start with prefix and for which gone returns true. It waits until the
// removal is durable and returns the number of entries. It returns [ErrClosed], [ErrFull], [ErrFailed] or a
// file system error if the commit fails.
func (s *State) Drop(prefix string, gone func(key string) bool) (int, error) {
	c := &change{}
	for _, key := range s.Keys(prefix) {
		if gone(key) {
			c.drop = append(c.drop, s.remove(singleKey(key)))
		}
	}
	if len(c.drop) == 0 {
		return 0, nil
	}
	return len(c.drop), s.save(c)
}

// remove removes the entries in a key range. It returns the span to write in order to make the removal
// durable.
func (s *State) remove(r keyRange) keyRange {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.version++
	for key := range s.entries {
		if r.has(key) {
			delete(s.entries, key)
			delete(s.dirty, key)
		}
	}
	r.Version = s.version
	return r
}

var errStateLimits = errors.New("key or value is larger than allowed, or there are too many keys")

func (s *State) set(key string, value []byte) (stateEntry, error) {
	_, known := s.entries[key]
	tooLarge := len(key) > MaxStateKey || len(value) > MaxStateValue
	tooMany := !known && len(s.entries) >= MaxStateKeys
	if tooLarge || tooMany {
		return stateEntry{}, fmt.Errorf("state %q: %w", key, errStateLimits)
	}
	s.version++
	e := stateEntry{Version: s.version, Key: key, Value: append([]byte{}, value...)}
	s.entries[key] = e
	return e, nil
}

// all returns every entry, sorted by key, and the current version.
func (s *State) all() ([]stateEntry, uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	out := make([]stateEntry, 0, len(s.entries))
	for _, key := range slices.Sorted(maps.Keys(s.entries)) {
		out = append(out, s.entries[key])
	}
	return out, s.version
}

// appendDirty fills up to slack bytes of a commit with dirty entries. It returns their keys, which the caller
// must pass to setDirty if the commit fails, and whether all dirty entries were included.
func (s *State) appendDirty(enc *segment.Encoder, slack int) (keys []string, all bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	const maxMisses = 16 // stop after this many entries don't fit; thousands may be dirty, and a commit can't afford to try them all
	misses := 0
	add := func(key string) bool {
		e := s.entries[key]
		if e.size() > slack {
			return false
		}
		slack -= e.size()
		e.appendFrame(enc)
		keys = append(keys, key)
		delete(s.dirty, key)
		return true
	}
	for key := range s.dirty {
		checkpoint, dirty := s.dirtyCheckpoint(key)
		if (dirty && !add(checkpoint)) || !add(key) {
			misses++
		}
		if misses == maxMisses {
			break
		}
	}
	return keys, len(s.dirty) == 0
}

// dirtyCheckpoint reports whether key is a log's start entry that must wait for a dirty checkpoint, and
// returns the checkpoint's key. s.mu must be held.
func (s *State) dirtyCheckpoint(key string) (checkpoint string, dirty bool) {
	partition, isStart := strings.CutPrefix(key, startPrefix)
	if !isStart {
		return "", false
	}
	checkpoint = checkpointPrefix + partition
	_, dirty = s.dirty[checkpoint]
	return checkpoint, dirty
}

func (s *State) setDirty(keys []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, key := range keys {
		if _, known := s.entries[key]; known { // unless it was dropped in the meantime
			s.dirty[key] = struct{}{}
		}
	}
}

// saved records that a change is on disk.
func (s *State) saved(c *change) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range c.put {
		if s.entries[e.Key].Version == e.Version {
			delete(s.dirty, e.Key)
		}
	}
}

// changed returns one change for each entry that is not yet durable.
func (s *State) changed() (all []*change) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key := range s.dirty {
		all = append(all, &change{put: []stateEntry{s.entries[key]}})
	}
	return all
}
