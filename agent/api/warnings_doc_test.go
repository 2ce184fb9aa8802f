package api

import (
	"fmt"
	"strings"
	"testing"

	"cistern/gossip/base/docgen"
	"cistern/gossip/base/human"
)

// TestWarningsDoc compares docs/reference/warnings.md with the definitions in warnings.go.
func TestWarningsDoc(t *testing.T) {
	var index, entries strings.Builder
	index.WriteString("\n## All codes\n\n" + docgen.Header("code", "severity", "area", "meaning"))
	headings := map[Severity]string{Failing: "Errors", Warn: "Warnings", Info: "Notes"}
	for i, w := range Definitions {
		if i == 0 || w.Severity != Definitions[i-1].Severity {
			fmt.Fprintf(&entries, "\n## %s\n", headings[w.Severity])
		}
		code := string(w.Code)
		index.WriteString(docgen.Row(docgen.Link("`"+code+"`", code), string(w.Severity), string(w.Area), docgen.Prose(w.Title)))
		if w.Command != "" {
			w.Hint += " `" + w.Command + "`."
		}
		fmt.Fprintf(&entries, "\n### %s\n\n%s. %s\n", code, docgen.Prose(human.Capitalize(w.Title)), docgen.Prose(w.Hint))
	}
	docgen.Compare(t, "../../docs/reference/warnings.md", docgen.Marker, index.String()+entries.String())
}
