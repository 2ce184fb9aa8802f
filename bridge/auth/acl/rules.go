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

// access is a set of permissions for a topic. The empty set means deny.
type access byte

const (
	deny access = 0
	read access = 1 << (iota - 1)
	write
)

// accessKeywords maps the access keywords of an ACL file to their values.
var accessKeywords = map[string]access{"read": read, "write": write, "readwrite": read | write, "deny": deny}

type rule struct {
	access access
	filter string // may contain %c and %u in a pattern
}

// rules is the parsed contents of an ACL file. It is immutable.
type rules struct {
	users     map[string][]rule // the key "" is for clients without a user name
	patterns  []rule
	userLines map[string]int // the first line of each user's section
	// unrestricted is nil unless there is no file. Then it is shared by all clients whose user has no topics.
	unrestricted *clientRules
}

// noFile returns the rules of a gateway without an ACL file.
func noFile() *rules {
	r := new(rules)
	r.unrestricted = &clientRules{file: r, isUnrestricted: true}
	return r
}

// renewed returns the same rules at another address, which makes each client derive its own again.
func (r *rules) renewed() *rules {
	if r.unrestricted != nil {
		return noFile()
	}
	return new(*r)
}

// withDenies returns a copy of r with the deny rules of other added.
func (r *rules) withDenies(other *rules) *rules {
	denies := func(all []rule) []rule {
		return slices.DeleteFunc(slices.Clone(all), func(r rule) bool { return r.access != deny })
	}
	merged := &rules{users: maps.Clone(r.users), patterns: slices.Concat(r.patterns, denies(other.patterns))}
	for user, own := range other.users {
		merged.users[user] = slices.Concat(r.users[user], denies(own))
	}
	return merged
}

// whitespace are the characters that separate words. Other Unicode whitespace is a mistake: see findBadCharacter.
const whitespace = " \t\r\n\v\f"

// parser reads a file line by line.
type parser struct {
	rules
	line    int
	user    string
	skipped bool // an invalid line may have been meant as a user line, so the rules below it belong to no user
}

// parse parses an ACL file. The error identifies the first invalid line. If there is an error, only the deny
// rules of the result may be used.
func parse(path string, text []byte) (*rules, error) {
	p := parser{rules: rules{users: map[string][]rule{}, userLines: map[string]int{}}}
	var first error
	invalid := 0
	for line := range strings.Lines(string(text)) {
		p.line++
		if err := p.add(strings.Trim(line, whitespace)); err != nil {
			first = cmp.Or(first, fmt.Errorf("%s:%d: %w", path, p.line, err))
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
	switch {
	case strings.Contains(line, "\r"): // a comment would hide the lines behind it
		p.skipped = true
		return errors.New("the line " + crCause)
	case line == "" || line[0] == '#':
		return nil
	case word == "user":
		return p.beginSection(rest)
	case word == "pattern":
		r, err := parseRule(rest, filterMistakes)
		if r.filter != "" {
			p.patterns = append(p.patterns, r)
		}
		return err
	case word == "topic":
		r, err := parseTopic(rest)
		if r.filter != "" && !p.skipped {
			p.users[p.user] = append(p.users[p.user], r)
		}
		return err
	}
	p.skipped = true
	if m := findBadCharacter(word); m != nil {
		return m.errorIn("line", line)
	}
	return fmt.Errorf("%.40q: a line must start with user, topic or pattern, in lowercase", word)
}

// beginSection handles a user line. After a mistake in the name, the deny rules below it go to the user that was probably meant.
func (p *parser) beginSection(name string) (err error) {
	if name == "" {
		err = errors.New("the user name is missing")
	} else if m := findMistake(name, userMistakes); m != nil {
		err = m.errorIn("user name", name)
		name = intendedUser(name)
	}
	p.user = name
	p.skipped = name == ""
	p.userLines[name] = cmp.Or(p.userLines[name], p.line)
	return err
}

// parseTopic is parseRule for the rest of a line after "topic".
func parseTopic(text string) (rule, error) { return parseRule(text, filterMistakes, topicMistakes) }

// parseRule parses the rest of a line after "topic" or "pattern". For an invalid line it returns an error and
// no rule. The exception is a deny rule with an invalid topic, for which it returns a broader deny rule along
// with the error. Dropping that rule would give the client access that the operator meant to deny.
func parseRule(text string, mistakes ...[]mistakePattern) (r rule, err error) {
	word, filter := cutWord(text)
	switch a, known := accessKeywords[word]; {
	case word == "":
		return r, errors.New("the topic is missing")
	case known && filter == "":
		return r, fmt.Errorf("the topic is missing after %s: for all topics, write %[1]s #", word)
	case known:
		r = rule{a, filter}
	case filter == "" || findMistake(text, mistakes...) != nil: // the access keyword is optional
		r = rule{read | write, text}
	default:
		return r, fmt.Errorf("%.40q: expected read, write, readwrite or deny; a topic with spaces must be preceded by one of them", word)
	}
	if m := findMistake(r.filter, mistakes...); m != nil {
		err = m.errorIn("topic", r.filter)
	} else if !packet.ValidFilter(r.filter) {
		err = fmt.Errorf("%.100q is not a valid topic filter: + matches one level and # all remaining levels, and each must be a whole level; a comment must be on its own line", r.filter)
	}
	switch {
	case err == nil:
		return r, nil
	case r.access != deny:
		return rule{}, err
	}
	return rule{deny, intendedDeny(r.filter, mistakes...)}, err
}

// validPrefix returns a filter that matches every topic starting with the valid leading levels of a
// filter.
func validPrefix(filter string) string {
	levels := strings.Split(filter, "/")
	for i, level := range levels {
		if strings.ContainsAny(level, "#\x00") || (len(level) > 1 && strings.Contains(level, "+")) {
			levels[i] = "#"
			return strings.Join(levels[:i+1], "/")
		}
	}
	if packet.ValidFilter(filter) {
		return filter
	}
	return "#"
}

// cutWord returns the first word of a line, and the rest.
func cutWord(line string) (word, rest string) {
	i := strings.IndexAny(line, " \t")
	if i < 0 {
		return line, ""
	}
	return line[:i], strings.Trim(line[i:], whitespace)
}

// forClient returns the rules that apply to a client. topics is nil if its user has none.
func (r *rules) forClient(user, client string, topics *ownTopics) *clientRules {
	if topics == nil && r.unrestricted != nil {
		return r.unrestricted
	}
	c := &clientRules{file: r, userRules: r.users[user]}
	if topics != nil {
		c.userRules = slices.Concat(c.userRules, topics.rules)
	}
	if len(r.patterns) > 0 && !strings.ContainsAny(user+client, "+#") { // names with wildcards would match other clients' topics
		names := strings.NewReplacer("%c", client, "%u", user)
		for _, p := range r.patterns {
			byClient := strings.Contains(p.filter, "%c")
			byUser := strings.Contains(p.filter, "%u")
			// Clients choose their own IDs. With the ID "a/b", a client would gain access to topics that
			// belong to the client "a". Kafka clients have no ID.
			unusableID := client == "" || strings.Contains(client, "/")
			grantsByClient := byClient && p.access != deny
			missingUser := byUser && user == ""
			if missingUser || (grantsByClient && unusableID) {
				continue
			}
			c.patterns = append(c.patterns, rule{p.access, names.Replace(p.filter)})
		}
	}
	if len(c.userRules)+len(c.patterns) >= minRulesToCache {
		c.cache = make([]atomic.Pointer[decision], cacheSlots)
	}
	return c
}

// overlaps reports whether some topic matches both filters. A leading wildcard does not match topics that
// start with $.
func overlaps(a, b string) bool {
	return (a[0] == '$') == (b[0] == '$') && packet.Overlap(a, b)
}

// covers reports whether wide matches all topics that narrow matches.
func covers(wide, narrow string) bool {
	if (wide[0] == '$') != (narrow[0] == '$') {
		return false
	}
	if wide == "+/#" { // equivalent to #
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
		wide = restWide
		narrow = restNarrow
	}
}
