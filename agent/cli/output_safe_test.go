package cli

import (
	"strings"
	"testing"
)

func TestSafeWriter(t *testing.T) {
	const drawn = "\x1b[H\x1b[31mä\x1b[0m\t€\r\x1b[K\n"
	for _, test := range []struct {
		isTerminal bool
		text, want string
	}{
		{true, drawn, drawn},
		{true, "\x1b]52;c;aWQK\a \x1b[6n \x1bP$q \u009b2J \x9b", `\u001b]52;c;aWQK\u0007 \u001b[6n \u001bP$q \u009b2J ` + "\ufffd"},
		{false, "\x1b[31mä\r\n", `\u001b[31mä\u000d` + "\n"},
		{true, "cut \x1b[", "cut \ufffd"},
	} {
		for _, size := range []int{1, len(test.text)} {
			var got strings.Builder
			w := &safeWriter{to: &got, isTerminal: test.isTerminal}
			for at := 0; at < len(test.text); at += size {
				_, _ = w.Write([]byte(test.text[at : at+size]))
			}
			if w.flush(); got.String() != test.want {
				t.Errorf("%q in writes of %d bytes: got %q, want %q", test.text, size, &got, test.want)
			}
		}
	}
}
