package acl

import (
	"maps"
	"runtime"
	"slices"
	"sync"
	"sync/atomic"
	"weak"
)

// Users is the source of the topics that are stored with users. They count like rules in the user's section of the file.
type Users interface {
	// Topics returns a user's topics, each as for [CheckTopic]. exists is false if the user is unknown or removed. It may block.
	Topics(name string) (topics []string, exists bool)
	// Revision returns a number that increases whenever the result of Topics may have changed.
	Revision() uint64
}

// CheckTopic returns an error unless text is a valid rule without the word "topic", such as "plant/#" or "read weather/#".
func CheckTopic(text string) error {
	_, err := parseTopic(text)
	return err
}

// ownTopics are the parsed topics of a user. They are immutable.
type ownTopics struct {
	text  []string
	rules []rule // empty if all of them are invalid, which still restricts the user
}

// parseTopics returns nil for a user without topics.
func parseTopics(text []string) *ownTopics {
	if len(text) == 0 {
		return nil
	}
	t := &ownTopics{text: text}
	for _, topic := range text {
		if r, _ := parseTopic(topic); r.filter != "" { // of an invalid rule, at most a deny remains
			t.rules = append(t.rules, r)
		}
	}
	return t
}

// account is a copy of a user's topics, which the permissions of its clients can read without blocking.
type account struct {
	topics atomic.Pointer[ownTopics]
}

// accounts keeps an account up to date for as long as any permissions refer to it.
type accounts struct {
	users    Users
	onChange func()
	revision atomic.Uint64 // of users, at the last refresh

	mu     sync.Mutex
	byName map[string]weak.Pointer[account]
}

// get returns the up-to-date account of a user.
func (s *accounts) get(name string) *account {
	s.mu.Lock()
	defer s.mu.Unlock()
	topics, exists := s.users.Topics(name)
	a := s.byName[name].Value()
	if a == nil {
		a = new(account)
		a.topics.Store(parseTopics(topics))
		s.byName[name] = weak.Make(a)
		runtime.AddCleanup(a, s.forget, name)
		return a
	}
	var old []string
	if t := a.topics.Load(); t != nil {
		old = t.text
	}
	// The clients of a removed user stay connected for a moment, in which they must not lose their limits.
	if exists && !slices.Equal(old, topics) {
		a.topics.Store(parseTopics(topics))
		s.onChange()
	}
	return a
}

// forget drops a name unless it has a new account.
func (s *accounts) forget(name string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.byName[name].Value() == nil {
		delete(s.byName, name)
	}
}

// refresh updates all accounts if the users may have changed.
func (s *accounts) refresh() {
	if revision := s.users.Revision(); s.revision.Swap(revision) == revision {
		return
	}
	s.mu.Lock()
	names := slices.Collect(maps.Keys(s.byName))
	s.mu.Unlock()
	for _, name := range names {
		s.get(name)
	}
}
