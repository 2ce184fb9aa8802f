package topics

import (
	"unicode/utf8"

	"cistern/agent/api"
)

// newPayload returns the Payload for the first bytes of a payload of the given size.
func newPayload(start string, size int) api.Payload {
	p := api.Payload{Size: size, Truncated: len(start) < size}
	text := start
	if p.Truncated {
		text = trimPartialRune(start)
	}
	if utf8.ValidString(text) {
		p.Text = text
	} else {
		p.Binary = []byte(start)
	}
	return p
}

// trimPartialRune removes an incomplete UTF-8 sequence from the end of s.
func trimPartialRune(s string) string {
	for i := len(s) - 1; i >= max(0, len(s)-utf8.UTFMax); i-- {
		if !utf8.RuneStart(s[i]) {
			continue
		}
		if !utf8.FullRuneInString(s[i:]) {
			return s[:i]
		}
		break
	}
	return s
}
