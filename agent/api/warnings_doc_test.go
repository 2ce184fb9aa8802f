package api

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"cistern/gossip/base/docgen"
)

// TestWarningsDoc compares docs/reference/warnings.md with the definitions in warnings.go.
func TestWarningsDoc(t *testing.T) {
	effects := []struct {
		codes []Code
		text  string
	}{
		{LossCodes, "Acknowledged messages were lost."},
		{RiskCodes, "Acknowledged messages may be lost."},
		{RejectionCodes, "The gateway does not acknowledge messages."},
		{UnavailableCodes, "Acknowledged messages may exist only on gateways that are offline."},
		{IntakeCodes, "Some devices can't publish or receive messages."},
		{UplinkCodes, "Records are delayed on their way upstream."},
	}
	var index, entries strings.Builder
	index.WriteString("\n## All codes\n\n" + docgen.Header("code", "severity", "meaning"))
	for _, group := range []struct {
		severity Severity
		heading  string
	}{{Failing, "Errors"}, {Warn, "Warnings"}, {Info, "Notes"}} {
		fmt.Fprintf(&entries, "\n## %s\n", group.heading)
		for _, w := range Warnings {
			if w.Severity != group.severity {
				continue
			}
			code, title := string(w.Code), docgen.Prose(w.Title)
			index.WriteString(docgen.Row(docgen.Link("`"+code+"`", code), string(w.Severity), title))
			fmt.Fprintf(&entries, "\n### %s\n\n- **Meaning:** %s.\n", code, title)
			for _, effect := range effects {
				if slices.Contains(effect.codes, w.Code) {
					fmt.Fprintf(&entries, "- **Effect:** %s\n", effect.text)
				}
			}
			fmt.Fprintf(&entries, "- **What to do:** %s\n", docgen.Prose(w.Hint))
		}
	}
	docgen.Compare(t, "../../docs/reference/warnings.md", docgen.Marker, index.String()+entries.String())
}
