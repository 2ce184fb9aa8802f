package mqttsource

import (
	"fmt"
	"strings"
	"testing"
	"unicode"
)

// TestHistory: a word is a message: its content, its packet id, and "d" for DUP. A capital letter has a cistern.receipt. "|" is a new
// connection, and "||" a new session. The result has + for a new order, = for a repeat, and ? for a refusal.
func TestHistory(t *testing.T) {
	for name, c := range map[string]struct{ messages, want string }{
		"equal orders":                {"a1 a2 a0 a0 | a3", "+++++"},
		"lost acknowledgements":       {"a1 a2 | a1d a2d a3d a4", "++==++"},
		"repeat on one connection":    {"a1 a1d", "+="},
		"id 1 for each order":         {"a1 a1 | a1 a2 | a1 a2", "++++++"},
		"id used for another order":   {"a1 b1 | a1d", "+++"},
		"new session":                 {"a1 a2 || a1d | a2", "++++"},
		"backup":                      {"a1 b2 b3 c4 | b2 b3 d4", "++++??+"},
		"new order ends the backup":   {"a1 a2 a3 | b2 a3", "+++++"},
		"backup with names":           {"A1 B2 C3 | B2 C3 D4", "+++==+"},
		"backup with other ids":       {"A1 B2 | B1 C2", "++?+"},
		"name used again":             {"A1 A2 A0 || A1", "+???"},
		"refusal is stored once":      {"A1 A2 | A2d", "+?="},
		"name used again with the id": {"A1 A1", "+?"},
	} {
		var h history
		var got string
		later := map[uint64]int64{}
		store := func(sum uint64) {
			for s := range later {
				later[s]++
			}
			later[sum] = 0
		}
		for word := range strings.FieldsSeq("| " + c.messages) {
			if word == "||" {
				store(sumOfStart)
			}
			if word[0] == '|' {
				h = history{}
				h.set(later)
				continue
			}
			id := newIdentity(uint64(word[0]), unicode.IsUpper(rune(word[0])), uint16(word[1]-'0'))
			isRepeat, doubt := h.check(id, len(word) > 2)
			got += map[string]string{"true false": "=", "false true": "?", "false false": "+"}[fmt.Sprint(isRepeat, doubt != nil)]
			if !isRepeat {
				h.add(id)
				store(uint64(id))
			}
		}
		if got != c.want {
			t.Errorf("%s: %s gives %s, want %s", name, c.messages, got, c.want)
		}
	}
}
