package human

import (
	"fmt"
	"strings"
)

// MaxNames is the number of names that Names shows.
const MaxNames = 5

// Names returns the first MaxNames names and the number of the others, or "none".
func Names(names []string) string {
	switch n := len(names); {
	case n == 0:
		return "none"
	case n > MaxNames:
		return fmt.Sprintf("%s and %d more", strings.Join(names[:MaxNames], ", "), n-MaxNames)
	}
	return strings.Join(names, ", ")
}

// Shorten returns at most maxBytes bytes of s, and an ellipsis if it was longer.
func Shorten(s string, maxBytes int) string {
	if len(s) <= maxBytes {
		return s
	}
	return strings.ToValidUTF8(s[:maxBytes], "") + "…"
}
