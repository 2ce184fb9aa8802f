package config

import (
	"fmt"
	"strings"
	"unicode/utf8"

	"cistern/agent/config/configdata"
)

// typographicQuotes lists the quotes that word processors, chat apps and web pages substitute for plain ones.
const typographicQuotes = "“”„‟«»‘’‚‛′″"

// explainCharacter rewrites a syntax error if its line contains a typographic quote, a no-break space, a zero
// byte or invalid UTF-8.
func explainCharacter(e *configdata.Error, line string) {
	for i, r := range line {
		_, size := utf8.DecodeRuneInString(line[i:])
		hint := "use a plain text editor, not a word processor"
		switch {
		case r == utf8.RuneError && size == 1 && line[i] >= 0xa0:
			e.Problem = fmt.Sprintf("the letter %q is not in UTF-8, but in another encoding such as Latin-1 or Windows-1252", rune(line[i]))
			hint = "save the file as UTF-8"
		case r == utf8.RuneError && size == 1:
			e.Problem = fmt.Sprintf("the byte 0x%02X is not UTF-8", line[i])
			hint = "save the file as UTF-8"
		case r == 0:
			e.Problem = "this is a zero byte, as in UTF-16 without a byte order mark"
			hint = "save the file as UTF-8"
		case r == '\u00a0':
			e.Problem = "this is a no-break space; only plain spaces are allowed"
		case strings.ContainsRune(typographicQuotes, r):
			e.Problem = fmt.Sprintf("the curly quote %c is not allowed here; use straight quotes: \"", r)
		default:
			continue
		}
		e.Column = utf8.RuneCountInString(line[:i]) + 1
		e.Hint = hint
		return
	}
}
