package record

import (
	"encoding/json"
	"slices"
	"unicode/utf8"
)

// IsPlainText reports whether a payload is UTF-8 with no control characters other than tabs and line endings.
// Such a payload can be stored in a database's text column.
func IsPlainText(payload []byte) bool {
	return utf8.Valid(payload) && !slices.ContainsFunc(payload, func(b byte) bool { return b < ' ' && b != '\t' && b != '\n' && b != '\r' })
}

// IsJSON reports whether a payload is a single JSON value in UTF-8. A bare number qualifies.
func IsJSON(payload []byte) bool { return utf8.Valid(payload) && json.Valid(payload) }
