package acl

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"

	"cistern/bridge/mqtt/packet"
)

const maxFileBytes = 4 << 20

// access is a set of permissions for a topic. The empty set is deny.
type access byte

const (
	deny access = 0
	read access = 1 << (iota - 1)
	write
)

// words are the kinds of access in a file.
var words = map[string]access{"read": read, "write": write, "readwrite": read | write, "deny": deny}

type rule struct {
	access access
	filter string // in patterns with %c and %u
}

// rules are the content of a file. They never change.
type rules struct {
	users    map[string][]rule // "": clients without a user name
	patterns []rule
}

// withDenies returns r with the deny rules of other added.
func (r *rules) withDenies(other *rules) *rules {
	denies := func(all []rule) []rule {
		return slices.DeleteFunc(slices.Clone(all), func(r rule) bool { return r.access != deny })
	}
	sum := &rules{users: maps.Clone(r.users), patterns: slices.Concat(r.patterns, denies(other.patterns))}
	for user, own := range other.users {
		sum.users[user] = slices.Concat(r.users[user], denies(own))
	}
	return sum
}

// blanks separate words. Other white space of Unicode is part of a name or a topic, as in Mosquitto.
const blanks = " \t\r\n\v\f"

// parser reads a file line by line.
type parser struct {
	rules
	user    string
	skipped bool // a line that may be a user line is invalid, so the rules below it belong to no user
}

// parse returns the rules of a file. The error names the first invalid line; then only the deny rules may be used.
func parse(path string, text []byte) (*rules, error) {
	p := parser{rules: rules{users: map[string][]rule{}}}
	var first error
	n, invalid := 0, 0
	for line := range strings.Lines(string(text)) {
		n++
		line = strings.Trim(line, blanks)
		if line == "" || line[0] == '#' {
			continue
		}
		if err := p.add(line); err != nil {
			first = cmp.Or(first, fmt.Errorf("%s:%d: %w", path, n, err))
			invalid++
		}
	}
	if invalid > 1 {
		first = fmt.Errorf("%w; %d lines are invalid", first, invalid)
	}
	return &p.rules, first
}

func (p *parser) add(line string) error {
	word, rest := cutWord(line)
	switch word {
	case "user":
		p.user, p.skipped = rest, rest == ""
		if p.skipped {
			return errors.New("the user name is missing")
		}
		return nil
	case "topic", "pattern":
		r, err := parseRule(rest)
		switch {
		case r.filter == "":
		case word == "pattern":
			p.patterns = append(p.patterns, r)
		case !p.skipped:
			p.users[p.user] = append(p.users[p.user], r)
		}
		return err
	}
	p.skipped = true
	return fmt.Errorf("%.40q: a line begins with user, topic or pattern, in lower case", word)
}

// parseRule reads a line without its first word, topic or pattern. An invalid line gives an error
// and no rule, unless it is a deny with an invalid topic. Then the rule denies more topics than the
// line, since without a rule the client would have access that the operator wanted to refuse.
func parseRule(text string) (r rule, err error) {
	word, filter := cutWord(text)
	switch a, known := words[word]; {
	case word == "":
		return r, errors.New("the topic is missing")
	case filter == "": // the kind of access may be left out
		r = rule{read | write, word}
	case known:
		r = rule{a, filter}
	default:
		return r, fmt.Errorf("%.40q: allowed are read, write, readwrite and deny; a topic with spaces needs one of them", word)
	}
	if packet.ValidFilter(r.filter) {
		return r, nil
	}
	err = fmt.Errorf("%.100q is no topic filter: + stands for one level, # for all the rest, each alone between slashes; a comment needs a line of its own", r.filter)
	if r.access != deny {
		return rule{}, err
	}
	r.filter = validPart(r.filter)
	return r, err
}

// validPart returns a filter for all topics that begin with the valid levels of an invalid one.
func validPart(filter string) string {
	levels := strings.Split(filter, "/")
	for i, level := range levels {
		if strings.ContainsAny(level, "#\x00") || len(level) > 1 && strings.Contains(level, "+") {
			levels[i] = "#"
			return strings.Join(levels[:i+1], "/")
		}
	}
	return "#"
}

// cutWord returns the first word of a line, and the rest.
func cutWord(line string) (word, rest string) {
	i := strings.IndexAny(line, " \t")
	if i < 0 {
		return line, ""
	}
	return line[:i], strings.Trim(line[i:], blanks)
}

// forClient returns the rules that apply to a client.
func (r *rules) forClient(user, client string) *clientRules {
	c := &clientRules{file: r, own: r.users[user]}
	if len(r.patterns) > 0 && !strings.ContainsAny(user+client, "+#") { // such names would match topics of other clients
		names := strings.NewReplacer("%c", client, "%u", user)
		for _, p := range r.patterns {
			byClient, byUser := strings.Contains(p.filter, "%c"), strings.Contains(p.filter, "%u")
			// Clients choose their ids. With the id "a/b", a client would get access to topics
			// below those of the client "a". Kafka clients have no id.
			if byUser && user == "" || byClient && p.access != deny && (client == "" || strings.Contains(client, "/")) {
				continue
			}
			c.patterns = append(c.patterns, rule{p.access, names.Replace(p.filter)})
		}
	}
	if len(c.own)+len(c.patterns) >= cacheFrom {
		c.cache = make([]atomic.Pointer[decision], cacheSlots)
	}
	return c
}

// overlaps reports whether some topic matches both filters. A wildcard at the start matches no
// topic that starts with $.
func overlaps(a, b string) bool {
	return (a[0] == '$') == (b[0] == '$') && packet.Overlap(a, b)
}

// covers reports whether wide matches all topics that narrow matches.
func covers(wide, narrow string) bool {
	if (wide[0] == '$') != (narrow[0] == '$') {
		return false
	}
	if wide == "+/#" { // the same as #
		return true
	}
	for {
		w, restWide, moreWide := strings.Cut(wide, "/")
		n, restNarrow, moreNarrow := strings.Cut(narrow, "/")
		switch {
		case w == "#":
			return true
		case n == "#", w != "+" && w != n:
			return false
		case !moreNarrow:
			return !moreWide || restWide == "#"
		case !moreWide:
			return false
		}
		wide, narrow = restWide, restNarrow
	}
}
