package devicelist

import (
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"
)

func TestParse(t *testing.T) {
	names := &List{Devices: []Device{{Name: "a"}, {Name: "b"}}}
	withTopics := &List{HasTopics: true, Devices: []Device{{"a", []string{"x/#", "read y,z"}}, {Name: "b"}}}
	for text, want := range map[string]*List{
		"a\nb":                         names,
		"a \r\n\r\n# c\r\nb\u00a0\r\n": names,
		"Name\na\nb\n":                 names,
		"room,name\n1,a\n,\n2,b,,\n":   {Devices: names.Devices, Ignored: []string{"room"}},
		"Device name\na\nb\n":          names,

		"name,topic,topic\na,x/#,\"read y,z\"\nb\n":                withTopics,
		"name;MQTT topic;topic\na;x/#;read y,z\nb;;\n":             withTopics,
		"Topics, NAME, Topic 2\r\nx/#, a, \"read y,z\"\r\n,b,\r\n": withTopics,
	} {
		got, err := Parse("f", []byte(text))
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("%q: %v\n%s", text, err, diff)
		}
	}
}

func TestParseNamesTheCause(t *testing.T) {
	for text, want := range map[string]string{
		"":                      "f has no devices",
		"name\n":                "f has no devices",
		"name,device\na,b\n":    "f:1: both",
		"name\ttopic\na\tx/#\n": "f:1: the columns are separated by tabs",
		"a,x/#\n":               "f:1: a column has no title",
		"name\na,x/#\n":         "f:2: a column has no title",
		"a\nt\xfcr\n":           "f:2: this is not text in UTF-8",
		"a\x00\n\x00":           "f:1: this is not text in UTF-8",
		"a\n=1+1\n":             "f:2: a spreadsheet would take",
		"a\nb:c\n":              "f:2: the user name",
		"name,topic\n,x/#\n":    "f:2: a user name must be",
		"name,topic\na,x/#/y\n": "f:2: \"x/#/y\" is not a valid topic filter",
		"name,password\na,b\n":  "f:1: each new device gets a random password",
		"name\n\"a\n":           "line 2",
	} {
		if _, err := Parse("f", []byte(text)); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: got %v, want %q", text, err, want)
		}
	}
}
