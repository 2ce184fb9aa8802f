package cli

import (
	"fmt"
	"strings"
	"testing"

	"cistern/agent/verify"
)

func TestForgedSitesDoNotBuryRealOnes(t *testing.T) {
	const hostile = "\x1b[2J\u009b\n"
	var r verify.Result
	for i := range 5000 {
		r.Sites = append(r.Sites, &verify.Site{Name: fmt.Sprint(hostile, i, strings.Repeat("x", 200)), Outcome: verify.Faulty,
			Findings: []verify.Finding{{Kind: verify.Unknown, Reason: hostile}}})
	}
	r.Sites = append(r.Sites, &verify.Site{Name: "plant", Outcome: verify.Complete, IsReported: true},
		&verify.Site{Name: "ship", Outcome: verify.Faulty, IsReported: true})
	var b strings.Builder
	showVerified(&b, colors{}, &r)
	text := b.String()
	lines := strings.Split(text, "\n")
	if !strings.HasPrefix(lines[1], "ship ") || !strings.HasPrefix(lines[2], "plant ") {
		t.Errorf("the table starts with %q, want ship and plant", lines[1:3])
	}
	if want := "and 4,972 more sites (4,972 faulty, 0 unknown)"; !strings.Contains(text, want) {
		t.Errorf("the output lacks %q", want)
	}
	if len(text) > 10_000 {
		t.Errorf("the output has %d bytes, want at most 10,000", len(text))
	}
	if strings.ContainsAny(text, "\x1b\u009b") {
		t.Error("the output has control characters")
	}
}
