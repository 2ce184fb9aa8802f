package api

import (
	"strings"
	"testing"
)

func TestWarningsAreComplete(t *testing.T) {
	seen := map[Code]bool{}
	worst := map[Severity]int{Failing: 0, Warn: 1, Info: 2}
	last := 0
	for _, w := range Warnings {
		rank, known := worst[w.Severity]
		switch {
		case seen[w.Code]:
			t.Errorf("%s is defined twice", w.Code)
		case !known || rank < last:
			t.Errorf("%s: severity %q is unknown or out of order", w.Code, w.Severity)
		case w.Title == "" || !strings.HasSuffix(w.Hint, "."):
			t.Errorf("%s needs a title and a hint in whole sentences", w.Code)
		case len(w.Hint) > 200 || strings.Count(w.Hint, ". ") > 1:
			t.Errorf("%s: the hint is longer than 200 characters or two sentences; put variable parts into the detail", w.Code)
		case w.Code != Code(strings.ToUpper(string(w.Code))):
			t.Errorf("%s is not in upper case", w.Code)
		}
		seen[w.Code], last = true, rank
	}
}
