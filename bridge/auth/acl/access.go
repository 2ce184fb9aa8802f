// Package acl decides which topics each client may use. The rules are read from a [File] in the format of
// Mosquitto's acl_file:
//
//	# Clients without a user name.
//	topic read $SYS/#
//
//	user press-7
//	topic readwrite press/7/#
//	topic deny press/7/lock
//
//	# All clients; %c is the client ID, %u the user name.
//	pattern write status/%c
//
// Precedence is the same as in Mosquitto. A deny rule for the client's user always blocks the topic, whereas
// a deny pattern only overrides other patterns. A topic that no rule allows is denied.
//
// The topics that are stored with a user count like rules in its section; see [Users]. Without a file, such a user
// may use only those, and all other clients are unrestricted.
//
// The file is reloaded when it changes, and the new rules apply to all connections immediately.
//
// Unlike in Mosquitto, a line is also invalid if it can't mean what it seems to, such as one with a comment behind it.
// A file with an invalid line grants nothing, because one such line can change the meaning of all the others.
// After a misspelled "User admin", for example, the admin's rules would be assigned to the previous user.
// Instead, the last valid rules stay in effect, further restricted by the deny rules of the invalid file, and
// [File.Problem] reports the line.
package acl

import (
	"fmt"
	"hash/maphash"
	"slices"
	"sync"
	"sync/atomic"
	"weak"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/textfile"
)

// File implements [auth.Access] with an ACL file.
type File struct {
	rules    atomic.Pointer[rules]
	accounts *accounts // nil if the topics of users don't apply

	mu      sync.Mutex
	path    string // "" for no file
	watch   *textfile.Watch
	loads   uint64 // number of times that the rules were replaced
	valid   *rules // the last valid rules, or nil
	readErr error  // nil if the file could be read and is valid
}

var _ auth.Access = (*File)(nil)

// Open reads an ACL file. All topics are denied until the file is readable and valid. If path is "", all are allowed.
func Open(path string) *File {
	f := new(File)
	f.SetPath(path)
	return f
}

// SetPath reads the rules from a file now, and follows that file from then on. All permissions reflect that. If the file can't be
// used, the last valid rules stay in effect, or all topics are denied if there were none. If path is "", all are allowed.
func (f *File) SetPath(path string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.path = path
	f.watch = textfile.NewWatch(path)
	f.readErr = nil
	f.loads++
	if path == "" {
		f.valid = nil
		f.rules.Store(noFile())
		return
	}
	if err := f.refreshLocked(); err != nil && f.valid == nil {
		f.rules.Store(&rules{})
	}
}

// OpenWithUsers is like [Open], and adds the topics of users. Existing permissions follow a change of those with the next call
// of [File.Revision].
func OpenWithUsers(path string, users Users) *File {
	f := Open(path)
	f.accounts = &accounts{users: users, onChange: f.renew, byName: map[string]weak.Pointer[account]{}}
	return f
}

// renew makes all permissions read their user's topics again.
func (f *File) renew() {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rules.Store(f.rules.Load().renewed())
	f.loads++
}

// Path returns the path of the file, or "" if there is none.
func (f *File) Path() string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.path
}

// Check validates the text of an ACL file. The error identifies the first invalid line.
func Check(path string, text []byte) error {
	_, err := parse(path, text)
	return err
}

// refresh reloads the file if it has changed.
func (f *File) refresh() error {
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.refreshLocked()
}

func (f *File) refreshLocked() error {
	if f.path == "" {
		return nil
	}
	changed, err := f.watch.Changed()
	if changed {
		var text []byte
		if text, err = textfile.Read(f.path, maxFileBytes); err == nil {
			f.readErr = f.load(text)
		}
	}
	if err != nil {
		f.readErr = fmt.Errorf("acl_file: %w; until it can be read again, the previous rules stay in effect", err)
	}
	return f.readErr
}

// load applies the contents of the file, or only its deny rules if it is invalid. f.mu must be held.
func (f *File) load(text []byte) error {
	r, err := parse(f.path, text)
	switch {
	case err == nil:
		f.valid = r
	case f.valid == nil:
		return fmt.Errorf("acl_file: %w", err)
	default:
		r = f.valid.withDenies(r)
		err = fmt.Errorf("acl_file: %w; until the file is corrected, the last valid rules stay in effect, and the gateway can't be restarted", err)
	}
	f.rules.Store(r)
	f.loads++
	return err
}

// Problem implements [auth.Access]. It returns an error from the file system, or one that identifies an
// invalid line.
func (f *File) Problem() error { return f.refresh() }

// Revision returns a number that increases when the rules may have changed.
func (f *File) Revision() uint64 {
	_ = f.refresh() // Problem reports the error
	if f.accounts != nil {
		f.accounts.refresh()
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.loads
}

// Permissions implements [auth.Access].
func (f *File) Permissions(user, client string) auth.Permissions {
	_ = f.refresh() // Problem reports the error
	p := &permissions{file: f, user: user, client: client}
	if f.accounts != nil && user != "" {
		p.account = f.accounts.get(user)
	}
	return p
}

// topicsOf returns the topics of a user that apply, or nil.
func (f *File) topicsOf(user string) (topics []string) {
	if f.accounts != nil && user != "" {
		topics, _ = f.accounts.users.Topics(user)
	}
	return topics
}

// HasTopics reports whether topics that are stored with the user apply.
func (f *File) HasTopics(user string) bool { return len(f.topicsOf(user)) > 0 }

// RulesFor returns the rules, topics and patterns that apply to a user, as lines such as "write status/%c", where %c
// stands for the client ID. It returns no lines if they do not allow any topic, or if the user is unrestricted. The
// second result reports whether the user's own section or topics allow a topic.
func (f *File) RulesFor(user string) (lines []string, hasUserRules bool) {
	return f.RulesWith(user, f.topicsOf(user))
}

// RulesWith returns what [File.RulesFor] would if the user had these topics.
func (f *File) RulesWith(user string, topics []string) (lines []string, hasUserRules bool) {
	c := f.rules.Load().forClient(user, "%c", parseTopics(topics))
	hasUserRules = grantsAny(c.userRules, c.userRules)
	if !hasUserRules && !grantsAny(c.patterns, c.userRules, c.patterns) {
		return nil, false
	}
	for _, r := range slices.Concat(c.userRules, c.patterns) {
		for word, a := range accessKeywords {
			if a == r.access {
				lines = append(lines, word+" "+r.filter)
			}
		}
	}
	return lines, hasUserRules
}

// GrantsAll reports whether the rules in a user's own section allow it to read and write every topic. Patterns
// don't count, since they apply to all users, nor do the user's topics, since applications have those.
func (f *File) GrantsAll(user string) bool {
	own := clientRules{userRules: f.rules.Load().users[user]}
	return own.mayUseAll(read, "#", nil) && own.mayUseAll(write, "#", nil)
}

// permissions implements [auth.Permissions] for one client.
type permissions struct {
	file         *File
	user, client string
	account      *account // nil if no topics can apply
	rules        atomic.Pointer[clientRules]
}

// current returns the rules that currently apply to the client.
func (p *permissions) current() *clientRules {
	if c := p.rules.Load(); c != nil && c.file == p.file.rules.Load() {
		return c
	}
	return p.derive()
}

func (p *permissions) derive() *clientRules {
	rules := p.file.rules.Load() // before the topics, because a change of those renews the rules afterward
	var topics *ownTopics
	if p.account != nil {
		topics = p.account.topics.Load()
	}
	c := rules.forClient(p.user, p.client, topics)
	p.rules.Store(c)
	return c
}

func (p *permissions) IsUnrestricted() bool { return p.current().isUnrestricted }

func (p *permissions) MayPublish(topic string) bool {
	c := p.current()
	return c.isUnrestricted || c.find(topic)&write != 0
}

func (p *permissions) MayReceive(topic string) bool {
	c := p.current()
	return c.isUnrestricted || c.find(topic)&read != 0
}

func (p *permissions) MaySubscribe(filter string) bool {
	c := p.current()
	return c.isUnrestricted || c.maySubscribe(filter)
}

func (p *permissions) MayReceiveAll(filter string, except ...string) bool {
	c := p.current()
	return c.isUnrestricted || c.mayUseAll(read, filter, except)
}

func (p *permissions) MayPublishAll(filter string) bool {
	c := p.current()
	return c.isUnrestricted || c.mayUseAll(write, filter, nil)
}

func (p *permissions) IsEmpty() bool {
	c := p.current()
	return !c.isUnrestricted && !grantsAny(c.userRules, c.userRules) && !grantsAny(c.patterns, c.userRules, c.patterns)
}

// grantsAny reports whether any of the rules allows topics that are not covered by a deny rule.
func grantsAny(rules []rule, denies ...[]rule) bool {
	return slices.ContainsFunc(rules, func(r rule) bool { return r.access != deny && !isDenied(r.filter, denies) })
}

// clientRules are the rules that apply to one client.
type clientRules struct {
	file      *rules // the rule set that these were derived from
	userRules []rule // the rules of the client's user; shared with other clients
	patterns  []rule // with %c and %u replaced by the client ID and user name
	cache     []atomic.Pointer[decision]

	isUnrestricted bool // there is no file, and the user has no topics
}

// decision is the access that a client has to one topic.
type decision struct {
	topic  string
	access access
}

const (
	// minRulesToCache is the minimum number of rules for which decisions are cached. With fewer, it is faster to
	// evaluate them again.
	minRulesToCache = 4
	cacheSlots      = 32 // cached topics per client
	// maxCachedTopicBytes is the maximum length of a cached topic, in bytes. Topics are chosen by clients and can
	// be up to 64 KiB long.
	maxCachedTopicBytes = 512
)

var topicSeed = maphash.MakeSeed()

// find returns the client's access to a topic.
func (c *clientRules) find(topic string) access {
	if c.cache == nil || len(topic) > maxCachedTopicBytes {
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
	own, denied := match(c.userRules, topic)
	if denied {
		return 0
	}
	fromPatterns, denied := match(c.patterns, topic)
	if denied {
		return own
	}
	return own | fromPatterns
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

// maySubscribe reports whether the client may receive at least one topic that matches filter.
func (c *clientRules) maySubscribe(filter string) bool {
	return mayRead(c.userRules, filter, c.userRules) || mayRead(c.patterns, filter, c.userRules, c.patterns)
}

// mayUseAll reports whether a single rule grants access a to all topics that match filter, and none of those
// topics is denied. Topics that match a filter in except are ignored. Several rules that only cover the
// filter in combination are not sufficient.
func (c *clientRules) mayUseAll(a access, filter string, except []string) bool {
	if deniesAny(c.userRules, filter, except) {
		return false
	}
	return allowsAll(c.userRules, a, filter) || (allowsAll(c.patterns, a, filter) && !deniesAny(c.patterns, filter, except))
}

func allowsAll(rules []rule, a access, filter string) bool {
	return slices.ContainsFunc(rules, func(r rule) bool { return r.access&a != 0 && covers(r.filter, filter) })
}

func deniesAny(rules []rule, filter string, except []string) bool {
	return slices.ContainsFunc(rules, func(r rule) bool {
		excepted := slices.ContainsFunc(except, func(e string) bool { return covers(e, r.filter) })
		return r.access == deny && !excepted && overlaps(r.filter, filter)
	})
}

// mayRead reports whether some rule grants read access to topics that match filter, with neither the rule nor
// the filter covered by a deny rule.
func mayRead(rules []rule, filter string, denies ...[]rule) bool {
	for _, r := range rules {
		grantsRead := r.access&read != 0 && overlaps(r.filter, filter)
		if grantsRead && !isDenied(r.filter, denies) && !isDenied(filter, denies) {
			return true
		}
	}
	return false
}

// isDenied reports whether a deny rule covers all topics that match filter.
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
