package guarantees

import (
	"os"
	"regexp"
	"slices"
	"testing"
)

func TestExceptionsMatchDocs(t *testing.T) {
	doc, err := os.ReadFile("../../../docs/guarantees.md")
	if err != nil {
		t.Fatal(err)
	}
	var rows []Exception
	for _, match := range regexp.MustCompile("(?m)^\\| `([a-z0-9-]+)` \\|").FindAllSubmatch(doc, -1) {
		row := Exception(match[1])
		rows = append(rows, row)
		if !slices.Contains(All, row) {
			t.Errorf("docs/guarantees.md has the row %s, which this package does not define", row)
		}
	}
	for _, e := range All {
		if !slices.Contains(rows, e) {
			t.Errorf("docs/guarantees.md has no row for the exception %s", e)
		}
	}
}
