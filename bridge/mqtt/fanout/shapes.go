package fanout

import (
	"fmt"
	"slices"
	"strings"
)

// maxShapeLevels limits the total number of levels in a client's shapes. It allows 128 shapes of 8 levels
// each.
const maxShapeLevels = 1024

// ErrShapes is returned by Subscribe when a client's filters have too many different shapes.
var ErrShapes = fmt.Errorf("its filters have wildcards in too many different places: such filters may have at most %d levels in total", maxShapeLevels)

// shapes counts a client's filters by shape, that is, by the positions of their wildcards: a/+/c and b/+/d
// have the same shape. A topic matches at most one filter of each shape, so limiting the shapes bounds the
// time spent matching each record against a client's filters, during which the partition's other subscribers
// have to wait.
type shapes struct {
	counts []shapeCount // a map would use ten times the memory in the common case of a single shape
	levels int          // total over all shapes
}

type shapeCount struct {
	shape   string
	filters int
}

func hasWildcard(filter string) bool { return strings.ContainsAny(filter, "+#") }

// shapeOf returns a string with one byte per level of filter, or "" if filter has no wildcards.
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

func (s *shapes) allows(filter string) bool {
	shape := shapeOf(filter)
	return shape == "" || s.levels+len(shape) <= maxShapeLevels || s.index(shape) >= 0
}

// add counts a filter in if n is 1, or out if n is -1.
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
