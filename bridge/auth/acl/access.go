// Package acl decides which topics each client may use. The rules are in a [File] in the format
// of Mosquitto's acl_file:
//
//	topic read $SYS/#          # clients without a user name
//
//	user press-7
//	topic readwrite press/7/#
//	topic deny press/7/lock
//
//	pattern write status/%c    # all clients; %c is the client id, %u the user name
//
// The order of precedence is Mosquitto's. A deny among the rules of the client's user refuses the
// topic. A deny among the patterns only overrides the other patterns. A topic that no rule allows
// is refused.
//
// The file is read again when it has changed, and the new rules apply at once to all connections.
//
// A file with an invalid line grants nothing, since one such line can change the meaning of all others: below a misspelled
// "User admin", the admin's rules would go to the user above. The last valid rules stay in effect, further restricted by the deny
// rules of the invalid file, and Problem reports the line.
package acl

import (
	"fmt"
	"hash/maphash"
	"slices"
	"sync"
	"sync/atomic"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/textfile"
)

// File implements auth.Access with a file of rules.
type File struct {
	path  string
	rules atomic.Pointer[rules]

	mu      sync.Mutex
	watch   *textfile.Watch
	loads   uint64 // successful readings of the file
	valid   *rules // the last content without errors, or nil
	readErr error  // nil if the file could be read and is valid
}

var _ auth.Access = (*File)(nil)

// Open reads a file of rules. Until it can be read and is valid, clients may use no topic.
func Open(path string) *File {
	f := &File{path: path, watch: textfile.NewWatch(path)}
	f.rules.Store(&rules{})
	f.refresh()
	return f
}

// Check returns an error that names the first invalid line in the text of a file, or nil.
func Check(path string, text []byte) error {
	_, err := parse(path, text)
	return err
}

// refresh reads the file again if it has changed.
func (f *File) refresh() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	changed, err := f.watch.Changed()
	if changed {
		var text []byte
		if text, err = textfile.Read(f.path, maxFileBytes); err == nil {
			f.readErr = f.load(text)
		}
	}
	if err != nil {
		f.readErr = fmt.Errorf("acl_file: %w; until it can be read again, its last rules apply", err)
	}
	return f.readErr
}

// load puts the content of the file into effect, as far as it is valid. mu is held.
func (f *File) load(text []byte) error {
	r, err := parse(f.path, text)
	switch {
	case err == nil:
		f.valid = r
	case f.valid == nil:
		return fmt.Errorf("acl_file: %w", err)
	default:
		r = f.valid.withDenies(r)
		err = fmt.Errorf("acl_file: %w; until the file is corrected, its last valid rules apply, and the gateway can't be restarted", err)
	}
	f.rules.Store(r)
	f.loads++
	return err
}

// Problem implements auth.Access.
func (f *File) Problem() error { return f.refresh() }

// Revision returns a number that increases when the rules may have changed.
func (f *File) Revision() uint64 {
	_ = f.refresh() // Problem reports the error
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.loads
}

// Permissions implements auth.Access.
func (f *File) Permissions(user, client string) auth.Permissions {
	_ = f.refresh() // Problem reports the error
	return &permissions{file: f, user: user, client: client}
}

// RulesOf returns the rules and patterns that apply to a user, as lines such as "write status/%c". %c is the client id. It
// returns none if they allow no topic. hasOwn reports whether a rule below the user's name allows one.
func (f *File) RulesOf(user string) (lines []string, hasOwn bool) {
	c := f.rules.Load().forClient(user, "%c")
	hasOwn = grantsSome(c.own, c.own)
	if !hasOwn && !grantsSome(c.patterns, c.own, c.patterns) {
		return nil, false
	}
	for _, r := range slices.Concat(c.own, c.patterns) {
		for word, a := range words {
			if a == r.access {
				lines = append(lines, word+" "+r.filter)
			}
		}
	}
	return lines, hasOwn
}

// permissions has the rights of one client. It implements auth.Permissions.
type permissions struct {
	file         *File
	user, client string
	rules        atomic.Pointer[clientRules]
}

// current returns the rules that apply to the client now.
func (r *permissions) current() *clientRules {
	rules := r.file.rules.Load()
	c := r.rules.Load()
	if c == nil || c.file != rules {
		c = rules.forClient(r.user, r.client)
		r.rules.Store(c)
	}
	return c
}

func (r *permissions) MayPublish(topic string) bool { return r.current().find(topic)&write != 0 }

func (r *permissions) MayReceive(topic string) bool { return r.current().find(topic)&read != 0 }

func (r *permissions) MaySubscribe(filter string) bool { return r.current().maySubscribe(filter) }

func (r *permissions) MayReceiveAll(filter string, except ...string) bool {
	return r.current().mayUseAll(read, filter, except)
}

func (r *permissions) MayPublishAll(filter string) bool {
	return r.current().mayUseAll(write, filter, nil)
}

func (r *permissions) IsEmpty() bool {
	c := r.current()
	return !grantsSome(c.own, c.own) && !grantsSome(c.patterns, c.own, c.patterns)
}

// grantsSome reports whether one of rules allows topics that no deny covers.
func grantsSome(rules []rule, denies ...[]rule) bool {
	return slices.ContainsFunc(rules, func(r rule) bool { return r.access != deny && !isDenied(r.filter, denies) })
}

// clientRules are the rules that apply to one client.
type clientRules struct {
	file     *rules // from which they were taken
	own      []rule // of the client's user; shared with other clients
	patterns []rule // with the client's id and user in place of %c and %u
	cache    []atomic.Pointer[decision]
}

// decision is the access that a client has to one topic.
type decision struct {
	topic  string
	access access
}

const (
	// cacheFrom is the number of rules from which decisions are cached. Fewer rules are faster to
	// check again.
	cacheFrom  = 4
	cacheSlots = 32 // cached topics of each client
	// maxCacheTopic is the largest length of a cached topic, in bytes. Clients choose their topics,
	// which may have 64 KiB each.
	maxCacheTopic = 512
)

var topicSeed = maphash.MakeSeed()

// find returns the client's access to a topic.
func (c *clientRules) find(topic string) access {
	if c.cache == nil || len(topic) > maxCacheTopic {
		return c.decide(topic)
	}
	slot := &c.cache[maphash.String(topicSeed, topic)%cacheSlots]
	if d := slot.Load(); d != nil && d.topic == topic {
		return d.access
	}
	a := c.decide(topic)
	slot.Store(&decision{topic, a})
	return a
}

func (c *clientRules) decide(topic string) access {
	own, denied := match(c.own, topic)
	if denied {
		return 0
	}
	more, denied := match(c.patterns, topic)
	if denied {
		return own
	}
	return own | more
}

// match returns the access that rules grant to a topic. denied is true if one of them denies it.
func match(rules []rule, topic string) (granted access, denied bool) {
	for _, r := range rules {
		if !packet.Match(r.filter, topic) {
			continue
		}
		if r.access == deny {
			return 0, true
		}
		granted |= r.access
	}
	return granted, false
}

// maySubscribe reports whether the client may receive some topic that matches a filter.
func (c *clientRules) maySubscribe(filter string) bool {
	return mayRead(c.own, filter, c.own) || mayRead(c.patterns, filter, c.own, c.patterns)
}

// mayUseAll reports whether one rule allows access a to all topics that match filter, and no deny refuses some of them.
// Topics that match a filter in except don't count. Several rules that allow all topics only together are not enough.
func (c *clientRules) mayUseAll(a access, filter string, except []string) bool {
	if deniesSome(c.own, filter, except) {
		return false
	}
	return allowsAll(c.own, a, filter) || allowsAll(c.patterns, a, filter) && !deniesSome(c.patterns, filter, except)
}

func allowsAll(rules []rule, a access, filter string) bool {
	return slices.ContainsFunc(rules, func(r rule) bool { return r.access&a != 0 && covers(r.filter, filter) })
}

func deniesSome(rules []rule, filter string, except []string) bool {
	return slices.ContainsFunc(rules, func(r rule) bool {
		isExcept := slices.ContainsFunc(except, func(e string) bool { return covers(e, r.filter) })
		return r.access == deny && !isExcept && overlaps(r.filter, filter)
	})
}

// mayRead reports whether a rule allows to read topics that match filter, and no deny covers the
// rule or the filter.
func mayRead(rules []rule, filter string, denies ...[]rule) bool {
	for _, r := range rules {
		if r.access&read != 0 && overlaps(r.filter, filter) && !isDenied(r.filter, denies) && !isDenied(filter, denies) {
			return true
		}
	}
	return false
}

// isDenied reports whether a deny covers all topics that match filter.
func isDenied(filter string, denies [][]rule) bool {
	for _, rules := range denies {
		for _, r := range rules {
			if r.access == deny && covers(r.filter, filter) {
				return true
			}
		}
	}
	return false
}
