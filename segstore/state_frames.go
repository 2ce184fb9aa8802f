package segstore

import (
	"encoding/binary"
	"errors"
	"slices"

	"cistern/segstore/segment"
)

// change is a set of state updates that become durable atomically, in one commit.
type change struct {
	put  []stateEntry
	drop []keyRange
	err  error // set once the commit is done
}

// size returns the number of bytes the change occupies in a commit.
func (c *change) size() (n int) {
	for _, e := range c.put {
		n += e.size()
	}
	for _, r := range c.drop {
		n += segment.FrameHeaderLen + 10 + len(r.From) + len(r.To)
	}
	return n
}

func (c *change) appendTo(enc *segment.Encoder) {
	for _, e := range c.put {
		e.appendFrame(enc)
	}
	for _, r := range c.drop {
		enc.End(append(appendKey(enc.Begin(segment.FrameDrop, 0), r.Version, r.From), r.To...))
	}
}

func (e stateEntry) size() int { return segment.FrameHeaderLen + 10 + len(e.Key) + len(e.Value) }

func (e stateEntry) appendFrame(enc *segment.Encoder) {
	enc.End(append(appendKey(enc.Begin(segment.FrameState, 0), e.Version, e.Key), e.Value...))
}

func appendKey(b []byte, version uint64, key string) []byte {
	b = binary.BigEndian.AppendUint64(b, version)
	b = binary.BigEndian.AppendUint16(b, uint16(len(key)))
	return append(b, key...)
}

// parseKey splits the payload of a state or drop frame. rest is what follows the key.
func parseKey(b []byte) (version uint64, key string, rest []byte, err error) {
	if len(b) < 10 || len(b)-10 < int(binary.BigEndian.Uint16(b[8:])) {
		return 0, "", nil, errors.New("state frame is too short")
	}
	n := 10 + int(binary.BigEndian.Uint16(b[8:]))
	return binary.BigEndian.Uint64(b), string(b[10:n]), b[n:], nil
}

// loadFrame loads a state or drop frame read from disk.
func (s *State) loadFrame(f segment.Frame) error {
	version, key, rest, err := parseKey(f.Payload)
	switch {
	case err != nil:
		return err
	case f.Type == segment.FrameDrop:
		s.dropped = append(s.dropped, keyRange{key, string(rest), version})
		s.version = max(s.version, version)
	default:
		s.load(stateEntry{Version: version, Key: key, Value: append([]byte{}, rest...)}, version)
	}
	return nil
}

// load adds a copy of an entry read from disk. Copies may arrive in any order. seen is a version at which the
// entry had not yet been dropped.
func (s *State) load(e stateEntry, seen uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.version = max(s.version, e.Version, seen)
	e.seen = seen
	if known := s.entries[e.Key]; e.Version > known.Version || (e.Version == known.Version && seen > known.seen) {
		s.entries[e.Key] = e
	}
}

// loadPart loads a snapshot, which holds every entry in its key range.
func (s *State) loadPart(snap *snapshot) {
	for _, e := range snap.State {
		s.load(e, max(e.Version, snap.Version))
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.version = max(s.version, snap.Version)
	s.dropped = append(s.dropped, keyRange{snap.From, snap.To, snap.Version})
}

// forgetDropped is called after all copies of all entries have been loaded. It removes each entry that is
// covered by a drop frame or is absent from a later snapshot of its key range.
func (s *State) forgetDropped() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for key, e := range s.entries {
		if slices.ContainsFunc(s.dropped, func(r keyRange) bool { return r.Version > e.seen && r.has(key) }) {
			delete(s.entries, key)
		}
	}
	s.dropped = nil
}
