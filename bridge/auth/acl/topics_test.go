package acl

import (
	"os"
	"path/filepath"
	"slices"
	"testing"

	"cistern/bridge/auth"
)

// fakeUsers implements Users.
type fakeUsers struct {
	topics   map[string][]string
	revision uint64
}

func (u *fakeUsers) Topics(name string) ([]string, bool) {
	topics, exists := u.topics[name]
	return topics, exists
}

func (u *fakeUsers) Revision() uint64 { return u.revision }

func (u *fakeUsers) set(name string, topics ...string) {
	u.topics[name] = topics
	u.revision++
}

func writeACL(t *testing.T, text string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "acl")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return path
}

func wantWritable(t *testing.T, p auth.Permissions, want ...string) {
	t.Helper()
	got := slices.DeleteFunc([]string{"$SYS/x", "a/1", "a/lock", "b/1", "plug/1"}, func(topic string) bool { return !p.MayPublish(topic) })
	if !slices.Equal(got, want) {
		t.Errorf("may publish to %q, want %q", got, want)
	}
}

func TestTopicsCountAsOwnRules(t *testing.T) {
	path := writeACL(t, "pattern write %u/#\npattern deny b/#\nuser plug\ntopic deny a/lock\n")
	users := &fakeUsers{topics: map[string][]string{"plug": {"a/#", "write b/#"}, "app": {"#"}, "": {"#"}}}
	f := OpenWithUsers(path, users)
	wantWritable(t, f.Permissions("plug", "c"), "a/1", "b/1", "plug/1")
	wantWritable(t, f.Permissions("", "c"))
	wantWritable(t, Open(path).Permissions("plug", "c"), "plug/1")
	if f.GrantsAll("app") || !f.Permissions("app", "").MayReceiveAll("#") {
		t.Error("a user with the topic # must read all topics, without being granted all")
	}
}

func TestTopicsWithoutFile(t *testing.T) {
	all := []string{"$SYS/x", "a/1", "a/lock", "b/1", "plug/1"}
	users := &fakeUsers{topics: map[string][]string{"plug": nil, "broken": {"a/#/1"}}}
	f := OpenWithUsers("", users)
	plug, other := f.Permissions("plug", "c"), f.Permissions("other", "c")
	wantWritable(t, plug, all...)
	wantWritable(t, f.Permissions("broken", "c"))
	if auth.MayMirror(plug) || f.GrantsAll("plug") {
		t.Error("without a file, a client has what must be granted explicitly")
	}

	before := f.Revision()
	users.set("plug", "a/#")
	if f.Revision() == before {
		t.Error("the revision has not changed with the topics")
	}
	wantWritable(t, plug, "a/1", "a/lock")
	wantWritable(t, other, all...)

	delete(users.topics, "plug")
	users.revision++
	f.Revision()
	wantWritable(t, plug, "a/1", "a/lock")

	users.set("plug")
	f.Revision()
	wantWritable(t, plug, all...)

	users.topics["new"] = []string{"b/#"} // the revision follows a moment later
	wantWritable(t, f.Permissions("new", "c"), "b/1")
}

func TestRulesForTopics(t *testing.T) {
	topics := []string{"a/#", "read b/#"}
	for path, want := range map[string][]string{
		"":                                   {"readwrite a/#", "read b/#"},
		writeACL(t, "pattern write %u/%c\n"): {"readwrite a/#", "read b/#", "write plug/%c"},
	} {
		live, _ := OpenWithUsers(path, &fakeUsers{topics: map[string][]string{"plug": topics}}).RulesFor("plug")
		offline, hasOwn := Open(path).RulesWith("plug", topics)
		if !slices.Equal(live, want) || !slices.Equal(offline, want) || !hasOwn {
			t.Errorf("file %q: got %q, and offline %q, %v; want %q", path, live, offline, hasOwn, want)
		}
	}
}
