package record

import (
	"encoding/json"
	"slices"
	"unicode/utf8"
)

// IsPlainText reports whether a payload is UTF-8 without control characters, except tabs and line ends. A text column of a
// database takes such a payload.
func IsPlainText(payload []byte) bool {
	return utf8.Valid(payload) && !slices.ContainsFunc(payload, func(b byte) bool { return b < ' ' && b != '\t' && b != '\n' && b != '\r' })
}

// IsJSON reports whether a payload is one JSON value in UTF-8. A number alone is one.
func IsJSON(payload []byte) bool { return utf8.Valid(payload) && json.Valid(payload) }
