package fanout

import (
	"fmt"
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
	filters map[string]int // by shape
	levels  int            // of all shapes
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

func (s *shapes) hasRoom(filter string) bool {
	shape := shapeOf(filter)
	return shape == "" || s.filters[shape] > 0 || s.levels+len(shape) <= shapeLevelsMax
}

// add adds a filter with n = 1, and removes it with n = -1.
func (s *shapes) add(filter string, n int) {
	shape := shapeOf(filter)
	if shape == "" {
		return
	}
	if s.filters == nil {
		s.filters = map[string]int{}
	}
	if s.filters[shape] == 0 {
		s.levels += len(shape)
	}
	s.filters[shape] += n
	if s.filters[shape] == 0 {
		s.levels -= len(shape)
		delete(s.filters, shape)
	}
}
