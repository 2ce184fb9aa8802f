package api

import (
	"slices"
	"strings"
	"testing"
)

func TestWarningsAreComplete(t *testing.T) {
	seen := map[Code]bool{}
	worst := map[Severity]int{Failing: 0, Warn: 1, Info: 2}
	last := 0
	for _, w := range Definitions {
		rank, known := worst[w.Severity]
		switch {
		case seen[w.Code]:
			t.Errorf("%s is defined twice", w.Code)
		case !known || rank < last:
			t.Errorf("%s: severity %q is unknown or out of order", w.Code, w.Severity)
		case w.Title == "" || w.Area == "" || strings.HasSuffix(w.Hint, ":") != (w.Command != ""):
			t.Errorf("%s needs a title, an area, and a hint that introduces its command", w.Code)
		case len(w.Hint) > 200:
			t.Errorf("%s: the hint is longer than 200 characters; put variable parts into the detail", w.Code)
		case slices.ContainsFunc(w.Causes, func(c Code) bool { return c.Definition().Causes != nil }):
			t.Errorf("%s has a cause that has causes itself", w.Code)
		case w.Code != Code(strings.ToUpper(string(w.Code))):
			t.Errorf("%s is not in upper case", w.Code)
		}
		seen[w.Code], last = true, rank
	}
}
