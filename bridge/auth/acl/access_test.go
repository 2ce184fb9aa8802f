package acl

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"cistern/gossip/base/textfile"
)

func open(t testing.TB, text string) *File {
	t.Helper()
	path := filepath.Join(t.TempDir(), "acl")
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	return Open(path)
}

// The cases with variants, and the order of precedence, match Mosquitto 2.0.11.
func TestPermissions(t *testing.T) {
	const file = `topic readwrite global/#
topic deny      global/except
topic read $SYS/#

user adam
topic readwrite own/#
topic write only/write
topic read only/read
topic readwrite with spaces/yes
topic deny own/except
topic two/patterns
topic read #

user eve
topic deny #

user adam
topic added/later

pattern readwrite by/%u/#
pattern deny by/%u/except
pattern readwrite client/%c/#
pattern deny client/%c/except
pattern deny two/patterns
pattern write for/all
`
	f := open(t, file)
	if err := f.Problem(); err != nil {
		t.Errorf("problem: %v", err)
	}
	for _, tc := range []struct{ user, client, topic, want string }{
		{"", "c", "global", "rw"},
		{"", "c", "global/a", "rw"},
		{"", "c", "global/except", ""},
		{"", "c", "other", ""},
		{"", "c", "$SYS/broker/uptime", "r"},
		{"adam", "c", "global", "r"},
		{"adam", "c", "own/a", "rw"},
		{"adam", "c", "own/except", ""},
		{"adam", "c", "only/write", "rw"},
		{"adam", "c", "only/read", "r"},
		{"adam", "c", "with spaces/yes", "rw"},
		{"adam", "c", "with spaces/no", "r"},
		{"adam", "c", "added/later", "rw"},
		{"adam", "c", "$SYS/broker/uptime", ""},
		{"adam", "c", "two/patterns", "rw"},
		{"eve", "c", "by/eve/a", ""},
		{"zoe", "c", "by/zoe/a", "rw"},
		{"zoe", "c", "by/adam/a", ""},
		{"zoe", "c", "by/zoe/except", ""},
		{"zoe", "c", "for/all", "w"},
		{"", "c", "for/all", "w"},
		{"", "c", "by//a", ""},
		{"", "c", "client/c/a", "rw"},
		{"", "c", "client/c/except", ""},
		{"zoe", "d", "client/c/a", ""},
		{"zoe", "+", "client/c/a", ""},
		{"zoe", "#", "client/#", ""},
		{"z+", "c", "for/all", ""},
		{"zoe", "c/secret", "client/c/secret/a", ""},
		{"zoe", "c/secret", "by/zoe/a", "rw"},
	} {
		r, got := f.Permissions(tc.user, tc.client), ""
		if r.MayReceive(tc.topic) {
			got += "r"
		}
		if r.MayPublish(tc.topic) {
			got += "w"
		}
		if got != tc.want {
			t.Errorf("%+v: got %q, want %q", tc, got, tc.want)
		}
	}
}

func TestMaySubscribe(t *testing.T) {
	f := open(t, `user adam
topic read a/b/#
topic write w
topic read x/+/z
topic read d/#
topic deny d/#
topic read e/#
topic deny e/f/#
topic read $SYS/#
pattern read p/%u/#
`)
	for filter, want := range map[string]bool{
		"#": true, "a/#": true, "a/b": true, "a/+": true, "a/b/c/d": true, "a/c": false, "+/b": true, "+": true, "+/c": true, "w/+": false,
		"w": false, "x/y/z": true, "x/#": true, "x/y": false, "d/#": false, "d/a": false, "e/#": true, "e/f/g": false, "e/g": true, "e/+/g": true,
		"$SYS/#": true, "$SYS/a": true, "p/adam/x": true, "p/eve/x": false, "p/+/x": true,
	} {
		if got := f.Permissions("adam", "c").MaySubscribe(filter); got != want {
			t.Errorf("%s: got %v, want %v", filter, got, want)
		}
	}
	if f := open(t, "topic read a/#"); f.Permissions("", "c").MaySubscribe("$SYS/#") || f.Permissions("eve", "c").MaySubscribe("#") {
		t.Error("a filter that matches no allowed topic is accepted")
	}
}

// invalidLines maps text that is appended to a valid section for the user adam to the expected error.
var invalidLines = map[string]string{
	"topic":                          "acl:3: the topic is missing",
	"pattern":                        "acl:3: the topic is missing",
	"topic raed b":                   `acl:3: "raed": expected read, write, readwrite or deny`,
	"topic with spaces":              `acl:3: "with": expected read`,
	"topic Deny a/no":                `acl:3: the topic "Deny a/no" is not a topic`,
	"pattern rw b":                   `acl:3: "rw": expected read`,
	"topic read b/#/c":               `acl:3: "b/#/c" is not a valid topic filter`,
	"topic read b # comment":         `acl:3: the topic "b # comment" has a comment`,
	"pattern read b+":                `acl:3: "b+" is not a valid topic filter`,
	"tpic read b":                    `acl:3: "tpic": a line must start with`,
	"Topic deny a/no":                `acl:3: "Topic": a line must start with`,
	"user\ntopic #":                  "acl:3: the user name is missing",
	"User admin\ntopic #":            `acl:3: "User": a line must start with`,
	"usr admin\ntopic deny a/#":      `acl:3: "usr": a line must start with`,
	"user:admin\ntopic #":            `acl:3: "user:admin": a line must start with`,
	"user\u00a0admin\ntopic #":       "acl:3: ",
	"\ufeffuser admin\ntopic #":      "acl:3: ",
	"topic b\npattern #\nx\ny\nuser": "acl:5: \"x\": a line must start with user, topic or pattern, in lowercase; 3 lines are invalid",
}

const adamSection = "user adam\ntopic readwrite a/#\n"

func TestValidSpellings(t *testing.T) {
	for _, text := range []string{"\ufeff" + strings.ReplaceAll(adamSection, "\n", " \r\n\r\n"), "user\tadam\ntopic \t readwrite\ta/# \n# note\n  # note\n"} {
		f := open(t, text)
		if err := f.Problem(); err != nil || !f.Permissions("adam", "c").MayPublish("a/b") {
			t.Errorf("%q: got the problem %v, or no access to a/b", text, err)
		}
	}
}

func TestInvalidFileGrantsNothing(t *testing.T) {
	for lines, want := range invalidLines {
		f := open(t, adamSection+lines)
		if err := f.Problem(); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %s", lines, err, want)
		}
		if !f.Permissions("adam", "c").IsEmpty() {
			t.Errorf("%q: adam has permissions", lines)
		}
	}
}

// replace overwrites the ACL file with text and returns the resulting problem, if any.
func replace(t *testing.T, f *File, text string) error {
	t.Helper()
	if err := os.WriteFile(f.path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	f.watch = textfile.NewWatch(f.path)
	return f.Problem()
}

func TestInvalidChangeKeepsLastValidRules(t *testing.T) {
	for lines, want := range invalidLines {
		f := open(t, adamSection)
		r := f.Permissions("adam", "c")
		if err := replace(t, f, adamSection+lines); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %s", lines, err, want)
		}
		if !r.MayPublish("a/b") {
			t.Errorf("%q: adam lost access to a/b", lines)
		}
		if r.MayPublish("b") || r.MayReceive("b") {
			t.Errorf("%q: adam gained access to b", lines)
		}
		if err := replace(t, f, adamSection+"topic b"); err != nil || !r.MayPublish("b") {
			t.Errorf("%q: after the correction: got the problem %v, or no access to b", lines, err)
		}
	}
}

// A new deny rule must take effect immediately, even if it or another line contains a mistake.
func TestDenyRulesOfAnInvalidChangeApply(t *testing.T) {
	for _, lines := range []string{"topic deny a/no # secret", "topic deny a/no#", "topic deny a/no\nUser admin\ntopic #"} {
		f := open(t, adamSection)
		r := f.Permissions("adam", "c")
		if err := replace(t, f, adamSection+lines); err == nil || r.MayPublish("a/no") {
			t.Errorf("%q: got no problem (%v), or access to a/no", lines, err)
		}
		if err := replace(t, f, adamSection+"x"); err == nil || !r.MayPublish("a/no") {
			t.Errorf("%q: after its removal: got no problem (%v), or no access to a/no", lines, err)
		}
	}
}

// Changes apply to connected clients. If the file is removed, the previous rules stay in effect.
func TestFileChanges(t *testing.T) {
	f := open(t, "topic a")
	r := f.Permissions("", "c")
	check := func(event string, a, b bool) {
		t.Helper()
		if r.MayPublish("a") != a || r.MayPublish("b") != b {
			t.Errorf("%s: access to a: %v, want %v; to b: %v, want %v", event, r.MayPublish("a"), a, r.MayPublish("b"), b)
		}
	}
	reload := func() error {
		f.watch = textfile.NewWatch(f.path)
		return f.Problem()
	}
	check("initially", true, false)
	if err := os.WriteFile(f.path, []byte("topic b"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := reload(); err != nil {
		t.Error(err)
	}
	check("after a change", false, true)
	if err := os.Remove(f.path); err != nil {
		t.Fatal(err)
	}
	if err := reload(); !errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), "until it can be read again") {
		t.Errorf("after the removal: %v, want a problem", err)
	}
	check("after the removal", false, true)
}

// Decisions are cached when there are many rules. The cache must not change the results.
func TestCache(t *testing.T) {
	var text strings.Builder
	for i := range 500 {
		fmt.Fprintf(&text, "topic read a/%d/#\n", i)
	}
	r := open(t, text.String()).Permissions("", "c")
	for range 2 {
		for i := range 1000 {
			if topic := fmt.Sprintf("a/%d/b", i); r.MayReceive(topic) != (i < 500) || r.MayPublish(topic) {
				t.Fatalf("%s: may receive %v, want %v; may publish %v, want false", topic, r.MayReceive(topic), i < 500, r.MayPublish(topic))
			}
		}
	}
}

// Long topics are not cached, so that clients cannot exhaust memory.
func TestLongTopicsAreNotCached(t *testing.T) {
	r := open(t, "topic a/#\ntopic b\ntopic c\ntopic d").Permissions("", "c").(*permissions)
	for i := range 100 {
		for _, n := range []int{10, maxCachedTopicBytes, maxCachedTopicBytes + 1, 65_000} {
			if topic := fmt.Sprintf("a/%0*d", n-2, i); !r.MayPublish(topic) {
				t.Fatalf("%d bytes: denied", len(topic))
			}
		}
	}
	cached := 0
	for i := range r.current().cache {
		if d := r.current().cache[i].Load(); d != nil {
			cached++
			if len(d.topic) > maxCachedTopicBytes {
				t.Errorf("a topic of %d bytes is cached", len(d.topic))
			}
		}
	}
	if cached == 0 {
		t.Error("no topic is cached")
	}
}

func FuzzParse(f *testing.F) {
	f.Add("user a\ntopic read b/#\npattern deny %c/%u\n", "c/+")
	f.Fuzz(func(t *testing.T, text, name string) {
		if name == "" {
			t.Skip("not applicable: every client has an ID")
		}
		rules, _ := parse("f", []byte(text))
		c := rules.forClient(name, name, nil)
		c.find("a/b")
		c.maySubscribe("#")
		for _, r := range append(c.userRules, c.patterns...) {
			if !covers(r.filter, r.filter) || (!covers("#", r.filter) && r.filter[0] != '$') {
				t.Errorf("%q is not covered by itself and by #", r.filter)
			}
		}
	})
}

func BenchmarkMayReceive(b *testing.B) {
	for _, n := range []int{1, 15, 500} {
		b.Run(fmt.Sprint(n, " rules"), func(b *testing.B) {
			var text strings.Builder
			for i := range n {
				fmt.Fprintf(&text, "topic read plant/line%d/#\n", n-i-1)
			}
			r := open(b, text.String()).Permissions("", "c")
			b.ReportAllocs()
			for b.Loop() {
				r.MayReceive("plant/line0/press/7/temperature")
			}
		})
	}
}
