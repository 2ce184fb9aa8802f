package record

import (
	"encoding/json"
	"slices"
	"unicode/utf8"

	"cistern/gossip/base/human"
)

// IsPlainText reports whether a payload is UTF-8 with no control characters other than tabs and line endings.
// Such a payload can be stored in a database's text column.
func IsPlainText(payload []byte) bool {
	return utf8.Valid(payload) && !slices.ContainsFunc(payload, isControl)
}

// isControl reports whether b is a control character other than a tab or a line ending.
func isControl(b byte) bool {
	switch b {
	case '\t', '\n', '\r':
		return false
	}
	return b < ' '
}

// IsJSON reports whether a payload is a single JSON value in UTF-8. A bare number qualifies.
func IsJSON(payload []byte) bool { return utf8.Valid(payload) && json.Valid(payload) }

// Excerpt returns the first maxBytes of a payload or a topic for an operator to read, or its size if it is not plain text.
func Excerpt(b []byte, maxBytes int) string {
	if !IsPlainText(b) {
		return "(" + human.Bytes(int64(len(b))) + ", binary)"
	}
	return human.Shorten(string(b[:min(len(b), maxBytes+1)]), maxBytes)
}
