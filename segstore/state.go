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

// Limits of small facts.
const (
	StateKeyMax   = 512     // bytes
	StateValueMax = 8 << 10 // bytes
	StateKeysMax  = 32 << 10
)

// State keeps small facts that change often, such as how far a partition was
// drained. Put writes a fact into the padding of a later commit, so that it costs
// no additional page or flush. A crash may lose the latest values. PutSync returns when a
// fact is durable.
//
// Every change has a version, which rises as long as the store exists. After a crash
// there may be several copies of a fact, in segments of several lanes and in their
// snapshots. The one with the highest version counts.
type State struct {
	save func(*change) error // makes a change durable with the next commit
	log  *slog.Logger

	mu      sync.Mutex
	entries map[string]stateEntry
	dirty   map[string]struct{}
	version uint64
	dropped []span // found while the store is opened
}

type stateEntry struct {
	_msgpack struct{} `msgpack:",as_array"` //lint:ignore U1000 msgpack reads the tag
	Version  uint64
	Key      string
	Value    []byte

	seen uint64 // the version at which it was still known: see forgetDropped
}

// span is a range of keys: from From on, and below To unless that is "".
type span struct {
	From, To string
	Version  uint64
}

func (s span) has(key string) bool { return key >= s.From && (s.To == "" || key < s.To) }

// prefixed is the range of the keys that begin with prefix.
func prefixed(prefix string) span {
	last := len(prefix) - 1
	return span{From: prefix, To: prefix[:last] + string(prefix[last]+1)}
}

// exactly is the range of one key.
func exactly(key string) span { return span{From: key, To: key + "\x00"} }

func newState(save func(*change) error, log *slog.Logger) *State {
	return &State{save: save, log: log, entries: map[string]stateEntry{}, dirty: map[string]struct{}{}}
}

// Get returns the value of key, or nil if the key does not exist. The caller must not change it.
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

// Put sets key; it is durable with one of the next commits, or at Close. A fact
// beyond the limits is logged and not stored.
func (s *State) Put(key string, value []byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, err := s.set(key, value); err != nil {
		s.log.Error("a fact is not stored", incident.TaskFailed.Attr(), "error", err)
		return
	}
	s.dirty[key] = struct{}{}
}

// PutSync sets key and returns when it is durable. After an error Get returns
// the new value, which may become durable later, or never.
func (s *State) PutSync(key string, value []byte) error {
	s.mu.Lock()
	e, err := s.set(key, value)
	s.mu.Unlock()
	if err != nil {
		return err
	}
	return s.save(&change{put: []stateEntry{e}})
}

// sync returns when the fact of a key is durable as it is now.
func (s *State) sync(key string) error {
	s.mu.Lock()
	e := s.entries[key]
	s.mu.Unlock()
	return s.save(&change{put: []stateEntry{e}})
}

// putOwn sets one of the store's own facts. After an error it has its old value.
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
		s.remove(exactly(key))
	}
	return err
}

// Drop removes the facts whose keys begin with prefix, if gone returns true. It returns their number
// when that is durable.
func (s *State) Drop(prefix string, gone func(key string) bool) (int, error) {
	c := &change{}
	for _, key := range s.Keys(prefix) {
		if gone(key) {
			c.drop = append(c.drop, s.remove(exactly(key)))
		}
	}
	if len(c.drop) == 0 {
		return 0, nil
	}
	return len(c.drop), s.save(c)
}

// remove removes the facts in a range. It returns the span that makes this durable when it is written.
func (s *State) remove(r span) span {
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
	if len(key) > StateKeyMax || len(value) > StateValueMax || !known && len(s.entries) >= StateKeysMax {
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
	out := slices.AppendSeq(make([]stateEntry, 0, len(s.entries)), maps.Values(s.entries))
	slices.SortFunc(out, func(a, b stateEntry) int { return strings.Compare(a.Key, b.Key) })
	return out, s.version
}

// appendDirty fills up to slack bytes of a commit with changed facts. It returns their keys, which
// the caller gives to setDirty if the commit fails, and whether no changed fact is left.
func (s *State) appendDirty(enc *segment.Encoder, slack int) (keys []string, all bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	const missesMax = 16 // facts that don't fit. Thousands may be dirty, and a commit must not pay for all of them.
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
		checkpoint, isDirty := s.dirtyCheckpoint(key)
		if isDirty && !add(checkpoint) || !add(key) {
			misses++
		}
		if misses == missesMax {
			break
		}
	}
	return keys, len(s.dirty) == 0
}

// dirtyCheckpoint reports whether key is of a log's start that has to wait for a changed checkpoint, and returns the
// checkpoint's key. The mutex is held.
func (s *State) dirtyCheckpoint(key string) (checkpoint string, isDirty bool) {
	partition, isStart := strings.CutPrefix(key, startFact)
	if !isStart {
		return "", false
	}
	checkpoint = checkpointFact + partition
	_, isDirty = s.dirty[checkpoint]
	return checkpoint, isDirty
}

func (s *State) setDirty(keys []string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, key := range keys {
		if _, known := s.entries[key]; known { // it was not dropped meanwhile
			s.dirty[key] = struct{}{}
		}
	}
}

// saved notes that a change is on flash.
func (s *State) saved(c *change) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, e := range c.put {
		if s.entries[e.Key].Version == e.Version {
			delete(s.dirty, e.Key)
		}
	}
}

// changed returns a change for each fact that is not durable.
func (s *State) changed() (all []*change) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key := range s.dirty {
		all = append(all, &change{put: []stateEntry{s.entries[key]}})
	}
	return all
}
