package mqtt

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"
)

// STANDARD.md maps the normative statements of the MQTT specification to tests. Every test that it names must
// exist, and each statement must have exactly one row.
func TestStatementsHaveTests(t *testing.T) {
	tests := map[string]bool{}
	err := fs.WalkDir(os.DirFS("."), ".", func(path string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		text, err := os.ReadFile(path)
		for _, m := range regexp.MustCompile(`(?m)^func (Test\w+)\(`).FindAllSubmatch(text, -1) {
			tests[string(m[1])] = true
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	page, err := os.ReadFile("STANDARD.md")
	if err != nil {
		t.Fatal(err)
	}
	seen := map[string]bool{}
	for _, row := range regexp.MustCompile(`(?m)^\| (\d[^|]*) \|[^|]*\| ([^|]*) \|$`).FindAllStringSubmatch(string(page), -1) {
		for statement := range strings.SplitSeq(row[1], ", ") {
			if seen[statement] {
				t.Errorf("%s has two rows", statement)
			}
			seen[statement] = true
		}
		for name := range strings.SplitSeq(row[2], ", ") {
			if !tests[strings.Trim(name, "`")] {
				t.Errorf("%s: there is no test %s", row[1], name)
			}
		}
	}
	if len(seen) < 150 {
		t.Errorf("only %d statements were found", len(seen))
	}
}
