package acl

import (
	"strings"
	"testing"
)

// Each of these denies door/lock to press, as its author sees it. The error names the line and the cause, and while the file
// is invalid, the deny applies.
func TestMisleadingDeny(t *testing.T) {
	const valid = "pattern write #\n"
	for lines, cause := range map[string]string{
		"user press   # line 3\ntopic deny door/lock":       `:2: the user name "press   # line 3" has a comment`,
		"user press# line 3\ntopic deny door/lock":          "comment",
		"user press // line 3\ntopic deny door/lock":        "comment",
		"user press ; line 3\ntopic deny door/lock":         "comment",
		"user press\tline 3\ntopic deny door/lock":          "tab",
		"user \"press\"\ntopic deny door/lock":              "quotes",
		"user 'press'\ntopic deny door/lock":                "quotes",
		"user „press“\ntopic deny door/lock":                "quotes",
		"user = press\ntopic deny door/lock":                "separator",
		"user press;\ntopic deny door/lock":                 "separator",
		"user press\u00a0\ntopic deny door/lock":            "no-break space (U+00A0)",
		"user \u200bpress\ntopic deny door/lock":            "zero-width space",
		"user press\ntopic deny door/lock # line 3":         `:3: the topic "door/lock # line 3" has a comment`,
		"user press\ntopic deny door/lock -- line 3":        "comment",
		"user press\ntopic deny door/lock  line 3":          "several spaces",
		"user press\ntopic deny door/lock,":                 "separator",
		"user press\ntopic deny \"door/lock\"":              "quotes",
		"user press\ntopic deny “door/lock”":                "quotes",
		"user press\ntopic deny `door/lock`":                "quotes",
		"user press\ntopic deny door/'lock'":                "quotes",
		"user press\ntopic deny door/lock\u00a0":            "no-break space",
		"user press\ntopic deny door/lo\u00adck":            "U+00AD",
		"user press\ntopic deny door/lock\u200d":            "U+200D",
		"user press\ntopic deny door/lock\x1a":              "U+001A",
		"user press\ntopic deny door/l\xf6ck":               "Windows-1252",
		"user press\ntopic deny door/l\ufffdck":             "U+FFFD",
		"user press\ntopic deny door/*":                     "not a wildcard",
		"user press\ntopic deny door/＃":                     "full-width",
		"user press\ntopic deny door/%u":                    "pattern",
		"user press\ntopic deny door/%c":                    "pattern",
		"pattern deny door/%U":                              "placeholder",
		"pattern deny door/${clientid}":                     "placeholder",
		"pattern deny \"door/lock\"":                        "quotes",
		"user press\ntopic deny write door/lock":            "is not a topic",
		"user press\ntopic deny door/lock\ntopic readwrite": "the topic is missing after readwrite",
	} {
		f := open(t, valid)
		press := f.Permissions("press", "c")
		if err := replace(t, f, valid+lines); err == nil || !strings.Contains(err.Error(), cause) {
			t.Errorf("%q: got %v, want an error with %q", lines, err, cause)
		}
		if press.MayPublish("door/lock") {
			t.Errorf("%q: the topic is allowed", lines)
		}
	}
}

func TestMisleadingLines(t *testing.T) {
	for text, cause := range map[string]string{
		"topic deny":                       "the topic is missing after deny",
		"pattern read":                     "the topic is missing after read",
		"topic Deny":                       "lowercase",
		"topic deny:door":                  "is not a topic",
		"topic deny\u00a0door":             "no-break space",
		"topic\u00a0deny door":             "no-break space",
		"\u00a0# note":                     "no-break space",
		"topic door // note":               "comment",
		"topic \"front door\"":             "quotes",
		"user j\xfcrgen":                   "UTF-8",
		"user press topic deny door":       "its own line",
		"user *":                           "pattern",
		"# note\ruser press\rtopic deny a": "carriage return",
	} {
		if err := Check("acl", []byte(text)); err == nil || !strings.Contains(err.Error(), cause) {
			t.Errorf("%q: got %v, want an error with %q", text, err, cause)
		}
	}
	if CheckTopic("read") == nil || CheckTopic("plant/%u") == nil {
		t.Error("the topics of a user are not checked like those in a file")
	}
}

func TestUnusualNamesAreValid(t *testing.T) {
	for _, name := range []string{
		"zigbee2mqtt/Lamp (left) - hall, 2nd floor/set", "tür/süd", `pipe/2"`, "'s-Hertogenbosch/l'eau", "a//b", "reader/deny", "a*b", "t%c3%bcr/%C3%BC",
		"100%", "居間\u3000照明", "می\u200cرود", "CN=press 7,O=Plant\\, Inc.", "spiffe://plant/press-7", "anna@example.com",
	} {
		f := open(t, "# Windows-1252 in a comment: \xfc\nuser "+name+"\ntopic write "+name)
		if err := f.Problem(); err != nil || !f.Permissions(name, "c").MayPublish(name) {
			t.Errorf("%q: got the problem %v, or no access", name, err)
		}
	}
}

func TestSetPath(t *testing.T) {
	f := Open("")
	p := f.Permissions("", "c")
	f.SetPath(writeACL(t, "topic a/#"))
	wantWritable(t, p, "a/1", "a/lock")
	f.SetPath(writeACL(t, "topic b/#\ntopic deny a/lock\nx"))
	wantWritable(t, p, "a/1")
	f.SetPath("")
	wantWritable(t, p, "$SYS/x", "a/1", "a/lock", "b/1", "plug/1")
	f.SetPath(writeACL(t, "topic b/#\nx"))
	wantWritable(t, p)
}

func BenchmarkUnrestricted(b *testing.B) {
	p := OpenWithUsers("", &fakeUsers{}).Permissions("press", "c")
	for b.Loop() {
		p.MayPublish("plant/line3/press/temp")
	}
}
