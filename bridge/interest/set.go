package interest

import (
	"hash/crc32"
	"strings"

	"cistern/bridge/record"
)

// A key stands for a topic filter in eight bytes, however long that is. The upper half is the filter's shape, and the
// lower half a CRC-32 of its levels without wildcards. A topic matches if its own levels in the same places give
// that CRC, so a collision can only keep a record from waiting. Gateways exchange keys, so the encoding is frozen.
type key uint64

// A shape says where a filter has wildcards. Bit i is set if level i is +.
type shape uint32

const (
	maxLevels = 24 // deeper levels count as #

	levelsShift       = maxLevels // the next five bits hold the number of levels before any #
	levelsMask        = 31
	endsInHash  shape = 1 << 29
	isHeld      shape = 1 << 31 // the key matches nothing, and has the CRC of a topic or a client; see Registry.Hold and AddPublisher

	// isLive marks the filter of a live interest. Version 0.10.0, which delivers only from the log, takes it for any filter.
	// That version also sends keys with only bit 30, for its Kafka consumers. They have no levels, and so match nothing.
	isLive = 1<<30 | isHeld

	// maxShapes bounds the time to match a topic. A set with more shapes matches everything.
	maxShapes = 64
)

func (k key) shape() shape { return shape(k >> 32) }

func (s shape) key(sum uint32) key { return key(s)<<32 | key(sum) }

// filterKey returns the key of a topic filter.
func filterKey(filter string) key {
	var s shape
	levels := 0
	for level := range strings.SplitSeq(filter, "/") {
		if level == "#" || levels == maxLevels {
			s |= endsInHash
			break
		}
		if level == "+" {
			s |= 1 << levels
		}
		levels++
	}
	s |= shape(levels) << levelsShift
	k, _ := s.keyOf(filter)
	return k
}

func liveKey(filter string) key { return filterKey(filter) | isLive.key(0) }

func (k key) isLive() bool { return k.shape()&isLive == isLive }

func heldKey(topic string) key { return isHeld.key(crc32.ChecksumIEEE(record.UnsafeBytes(topic))) }

// keyOf returns the key of the only filter of this shape that matches a topic. ok is false if there is none.
func (s shape) keyOf(topic string) (k key, ok bool) {
	if s == isHeld {
		return 0, false
	}
	var sum uint32
	hasMore := true
	for i := range s >> levelsShift & levelsMask {
		if !hasMore {
			return 0, false
		}
		var level string
		level, topic, hasMore = strings.Cut(topic, "/")
		if s&(1<<i) == 0 {
			sum = crc32.Update(sum, crc32.IEEETable, record.UnsafeBytes(level))
			sum = crc32.Update(sum, crc32.IEEETable, record.UnsafeBytes("/"))
		}
	}
	return s.key(sum), !hasMore || s&endsInHash != 0
}

// set is a multiset of keys. The zero value is empty.
type set struct {
	counts map[key]int
	shapes map[shape]int // number of distinct keys
}

// add adds k, and reports whether it is new.
func (s *set) add(k key) (isNew bool) {
	if s.counts == nil {
		s.counts = map[key]int{}
		s.shapes = map[shape]int{}
	}
	s.counts[k]++
	if s.counts[k] > 1 {
		return false
	}
	s.shapes[k.shape()]++
	return true
}

// remove undoes one add, and reports whether that was the last one for k.
func (s *set) remove(k key) (isGone bool) {
	if s.counts[k] > 1 {
		s.counts[k]--
		return false
	}
	if s.counts[k] == 0 {
		return false
	}
	delete(s.counts, k)
	s.shapes[k.shape()]--
	if s.shapes[k.shape()] == 0 {
		delete(s.shapes, k.shape())
	}
	return true
}

// matches reports whether any key may match a record. It takes one lookup per shape.
func (s *set) matches(topic string) bool {
	if len(s.shapes) > maxShapes {
		return true
	}
	for shape := range s.shapes {
		if k, ok := shape.keyOf(topic); ok && s.counts[k] > 0 {
			return true
		}
	}
	return false
}
