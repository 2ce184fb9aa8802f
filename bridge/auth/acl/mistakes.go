package acl

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"unicode"
	"unicode/utf8"
)

// The format has no quotes, no escapes and no comments behind a rule. Mosquitto takes all of them for a part of the name or
// topic, so the rule matches nothing, and a deny silently has no effect. This file finds such lines.

// mistake is a part of a name or topic that can't mean what it seems to.
type mistake struct {
	at    int // its offset in bytes
	cause string
}

// mistakePattern describes a mistake. Its first group, or else the whole match, is where that begins.
type mistakePattern struct {
	pattern *regexp.Regexp
	cause   string
}

const (
	doubleQuotes = `"“”„‟«»`
	quotes       = doubleQuotes + "'‘’‚‹›`´"
)

// Mistakes in both names and topics. Single spaces, hyphens and parentheses are common in real ones.
var commonMistakes = []mistakePattern{
	{regexp.MustCompile(`[ \t]+(?:#|//|/\*|;|--|<!--)|#[ \t]`), "has a comment behind it: put the comment on its own line, starting with #"},
	{regexp.MustCompile(`\t|  `), "has a tab or several spaces in it: write one rule on each line, and put a comment on its own line"},
	{regexp.MustCompile(`^[` + doubleQuotes + `]|^[` + quotes + `].*[` + quotes + `]$|/([` + quotes + `][^/]*[` + quotes + `])(?:/|$)`),
		"has quotes, which would be a part of it: remove them, even if it has spaces"},
	{regexp.MustCompile(`^[=:] `), "begins with a separator: remove that"},
	{regexp.MustCompile(`[,;]$`), "ends with a separator: remove that"},
}

var userMistakes = []mistakePattern{
	{regexp.MustCompile(` (?:topic|pattern) `), "has a rule behind it: put the rule on its own line"},
	{regexp.MustCompile(`^(?:[*+#]|%u)$`), "is not a wildcard: for all users, write the rules with pattern in place of topic"},
}

var filterMistakes = []mistakePattern{
	{regexp.MustCompile(`^(?i:read|write|readwrite|deny)(?:[ :=,]|$)`),
		"is not a topic: write one of read, write, readwrite or deny, in lowercase, then a space and the topic"},
	{regexp.MustCompile(`(?:^|/)(\*+)(?:/|$)`), "has *, which is not a wildcard: use + for one level, or # for all remaining levels"},
	{regexp.MustCompile(`[＃＋]`), "has a full-width character, which is not a wildcard: type # or + in its place"},
	{regexp.MustCompile(`%[UC](?:[^0-9A-F]|$)|\$\{(?:username|clientid)\}`), "has an unknown placeholder: use %u or %c, in a line that starts with pattern"},
}

// In a topic line. With a hex digit behind it, %c is a part of a URL-encoded byte.
var topicMistakes = []mistakePattern{
	{regexp.MustCompile(`%u|%c(?:[^0-9a-f]|$)`), "has %u or %c, which only a pattern replaces: start the line with pattern, which applies to all users, or write the name"},
}

// findMistake returns the first mistake in a name or topic, or nil.
func findMistake(text string, specific ...[]mistakePattern) *mistake {
	if m := findBadCharacter(text); m != nil {
		return m
	}
	for _, p := range slices.Concat(commonMistakes, slices.Concat(specific...)) {
		if match := p.pattern.FindStringSubmatchIndex(text); match != nil {
			if len(match) > 2 && match[2] >= 0 {
				return &mistake{match[2], p.cause}
			}
			return &mistake{match[0], p.cause}
		}
	}
	return nil
}

// findBadCharacter finds a byte that is not UTF-8, or a character that an editor does not show.
func findBadCharacter(text string) *mistake {
	for i, r := range text {
		switch {
		case r == utf8.RuneError && !strings.HasPrefix(text[i:], string(utf8.RuneError)):
			return &mistake{i, fmt.Sprintf("is not UTF-8 (byte %#x), and may be Windows-1252: save the file as UTF-8", text[i])}
		case r == utf8.RuneError:
			return &mistake{i, "has a character that was lost when the file was converted (U+FFFD): type it again, and save the file as UTF-8"}
		case r == '\r':
			return &mistake{i, crCause}
		case isInvisible(r) && !isSpelling(text, i, r):
			return &mistake{i, fmt.Sprintf("has %s (%U): delete it, or type a plain space in its place", cmp.Or(invisibleNames[r], "an invisible character"), r)}
		}
	}
	return nil
}

const crCause = "has a carriage return without a line feed: save the file with Unix or Windows line endings"

var invisibleNames = map[rune]string{'\u00a0': "a no-break space", '\u202f': "a narrow no-break space", '\u200b': "a zero-width space", '\ufeff': "a byte order mark"}

func isInvisible(r rune) bool {
	return r != '\t' && !unicode.IsPrint(r) && unicode.In(r, unicode.Z, unicode.Cc, unicode.Cf)
}

// isSpelling reports whether the invisible character r at text[i] belongs to the text around it. Persian and emoji need joiners,
// and Chinese and Japanese have their own space.
func isSpelling(text string, i int, r rune) bool {
	before, _ := utf8.DecodeLastRuneInString(text[:i])
	after, _ := utf8.DecodeRuneInString(text[i+utf8.RuneLen(r):])
	isForeign := func(r rune) bool { return r > unicode.MaxLatin1 && r != utf8.RuneError }
	return strings.ContainsRune("\u200c\u200d\u3000", r) && isForeign(before) && isForeign(after)
}

// errorIn returns the error for a mistake in text, which is a "user name" or a "topic".
func (m *mistake) errorIn(kind, text string) error {
	return fmt.Errorf("the %s %.100q %s", kind, text, m.cause)
}

// unwrap removes the quotes, separators and invisible characters around a name or topic.
func unwrap(text string) string {
	return strings.TrimFunc(text, func(r rune) bool { return isInvisible(r) || strings.ContainsRune(quotes+whitespace+"=:,;", r) })
}

// intendedUser guesses the name that a user line with a mistake was meant to have.
func intendedUser(name string) string {
	name = unwrap(name)
	if m := findMistake(name, userMistakes); m != nil {
		return unwrap(name[:m.at])
	}
	return name
}

// intendedDeny returns a valid filter that covers what a deny rule with a mistake was probably meant to deny.
func intendedDeny(filter string, specific ...[]mistakePattern) string {
	if m := findMistake(filter, specific...); m != nil && m.at == 0 {
		filter = unwrap(filter)
	}
	if m := findMistake(filter, specific...); m != nil {
		filter = filter[:m.at] + "#"
	}
	return validPrefix(filter)
}
