package fanout

import (
	"fmt"
	"slices"
	"strings"
)

// shapeLevelsMax limits the levels of all shapes of a client. It is enough for 128 shapes of 8 levels.
const shapeLevelsMax = 1024

// ErrShapes is the error of Subscribe for a client with too many shapes of filters.
var ErrShapes = fmt.Errorf("its filters have wildcards in too many different places: such filters may have %d levels together", shapeLevelsMax)

// shapes counts a client's filters by the places of their wildcards: a/+/c and b/+/d have one shape. A topic matches at
// most one filter of each shape. So the shapes bound the time that a client's filters take for each record, during which
// the subscribers of the partition wait.
type shapes struct {
	counts []shapeCount // a map would take ten times the memory for the usual single shape
	levels int          // of all shapes
}

type shapeCount struct {
	shape   string
	filters int
}

func hasWildcard(filter string) bool { return strings.ContainsAny(filter, "+#") }

// shapeOf returns a byte for each level, or "" for a filter without wildcards.
func shapeOf(filter string) string {
	if !hasWildcard(filter) {
		return ""
	}
	var shape []byte
	for level := range strings.SplitSeq(filter, "/") {
		if level != "+" && level != "#" {
			level = "x"
		}
		shape = append(shape, level[0])
	}
	return string(shape)
}

func (s *shapes) index(shape string) int {
	return slices.IndexFunc(s.counts, func(c shapeCount) bool { return c.shape == shape })
}

func (s *shapes) hasRoom(filter string) bool {
	shape := shapeOf(filter)
	return shape == "" || s.levels+len(shape) <= shapeLevelsMax || s.index(shape) >= 0
}

// add adds a filter with n = 1, and removes it with n = -1.
func (s *shapes) add(filter string, n int) {
	shape := shapeOf(filter)
	if shape == "" {
		return
	}
	i := s.index(shape)
	if i < 0 {
		i = len(s.counts)
		s.counts = append(s.counts, shapeCount{shape: shape})
		s.levels += len(shape)
	}
	s.counts[i].filters += n
	if s.counts[i].filters == 0 {
		s.counts = slices.Delete(s.counts, i, i+1)
		s.levels -= len(shape)
	}
}
