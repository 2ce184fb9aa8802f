package segstore

import (
	"cmp"
	"slices"
)

// addSegment adds a live segment.
func (s *Store) addSegment(seg *segmentInfo) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.begunSegments, seg.id)
	s.segments[seg.id] = seg
	s.segmentsByLane[seg.lane] = append(s.segmentsByLane[seg.lane], seg.id)
}

func (s *Store) removeSegment(seg *segmentInfo) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.segments, seg.id)
	ids := s.segmentsByLane[seg.lane]
	i, _ := slices.BinarySearch(ids, seg.id)
	s.segmentsByLane[seg.lane] = append(ids[:i:i], ids[i+1:]...)
}

func (s *Store) segment(id uint64) *segmentInfo {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.segments[id]
}

// segmentFrom returns the lane's oldest live segment whose ID is at least id, or nil if there is none.
func (s *Store) segmentFrom(lane uint8, id uint64) *segmentInfo {
	s.mu.RLock()
	defer s.mu.RUnlock()
	ids := s.segmentsByLane[lane]
	i, _ := slices.BinarySearch(ids, id)
	if i == len(ids) {
		return nil
	}
	return s.segments[ids[i]]
}

// segmentBefore returns the live segment before seg in its lane, or nil if seg is the oldest.
func (s *Store) segmentBefore(seg *segmentInfo) *segmentInfo {
	s.mu.RLock()
	defer s.mu.RUnlock()
	ids := s.segmentsByLane[seg.lane]
	i, _ := slices.BinarySearch(ids, seg.id)
	if i == 0 {
		return nil
	}
	return s.segments[ids[i-1]]
}

// live returns the segments of all lanes for use in a snapshot, and the newest segment ID. It includes
// segments that have only been started, since their first commit may reach the disk before the snapshot does.
func (s *Store) live() (out []snapSegment, last uint64) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	out = make([]snapSegment, 0, len(s.segments)+len(s.begunSegments))
	for id, seg := range s.segments {
		out = append(out, snapSegment{ID: id, Slot: seg.slot})
	}
	for id, slot := range s.begunSegments {
		out = append(out, snapSegment{ID: id, Slot: slot, Begun: true})
	}
	slices.SortFunc(out, func(a, b snapSegment) int { return cmp.Compare(a.ID, b.ID) })
	return out, s.newestID
}

// lastID returns the newest segment's ID.
func (s *Store) lastID() uint64 {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.newestID
}

// newSegmentID allocates the ID for a new segment in slot.
func (s *Store) newSegmentID(slot uint32) uint64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.newestID++
	s.begunSegments[s.newestID] = slot
	return s.newestID
}
