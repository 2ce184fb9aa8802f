package cli

import (
	"bytes"
	"strings"
	"testing"

	"cistern/gossip/base/human"
)

func TestRowsShareANote(t *testing.T) {
	var n human.Groups
	n.Add("mqtt/0", "a")
	n.Add("mqtt/1", "b")
	n.Add("mqtt/2", "a")
	n.Add("mqtt/3", "")
	var b strings.Builder
	writeNotes(&b, &n)
	if want := "\nmqtt/0, mqtt/2: a\nmqtt/1: b\n"; b.String() != want {
		t.Errorf("got %q, want %q", b.String(), want)
	}
}

func TestTableAlignsColumns(t *testing.T) {
	var tab table
	tab.row("NAME", "N")
	tab.row("grün", "10")
	tab.row("x", "1,000")
	var b bytes.Buffer
	tab.write(&b)
	if want := "NAME      N\ngrün     10\nx     1,000\n"; b.String() != want {
		t.Errorf("got\n%swant\n%s", b.String(), want)
	}
}
