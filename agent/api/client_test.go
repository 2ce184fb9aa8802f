package api

import (
	"encoding/json"
	"testing"

	"cistern/gossip/base/await"
)

func TestEscapeControls(t *testing.T) {
	for in, want := range map[string]string{
		"line\n\ttab é \\x1b \\u001b \"": "line\n\ttab é \\x1b \\u001b \"",
		"\x1b]0;title\x07":               `\x1b]0;title\x07`,
		"\\\x1b[2J":                      `\\x1b[2J`,
		"\u009b2J\x7f":                   `\x9b2J\x7f`,
	} {
		text, err := json.Marshal(in)
		await.NoError(t, err)
		got := ""
		if err := json.Unmarshal(escapeControls(text), &got); err != nil || got != want {
			t.Errorf("%q: got %q, %v, want %q", in, got, err, want)
		}
	}
	got := ""
	if err := json.Unmarshal(escapeControls([]byte(`"\u009B \u000a"`)), &got); err != nil || got != `\x9B \x0a` {
		t.Errorf("escaped: got %q, %v", got, err)
	}
}
