package mosquitto

import (
	"fmt"
	"path/filepath"
	"strings"

	"cistern/gossip/base/human"
)

// Kind is the class of a directive that was not converted with the same meaning.
type Kind int

// The kinds of notes, the most severe first.
const (
	Invalid    Kind = iota // Mosquitto would not start with it, so there is nothing to convert; cannot be accepted
	Difference             // the gateway behaves differently
	Accepted               // a Difference listed in Options.Accept
	Irrelevant             // the gateway does not need it
)

// Note describes a line of a mosquitto.conf that was not converted with the same meaning.
type Note struct {
	Kind      Kind
	File      string
	Line      int
	Directive string // name and value, with passwords omitted
	Reason    string // includes what the user can do
}

// ID returns the name by which the user accepts a difference, such as "mosquitto.conf:12".
func (n Note) ID() string { return fmt.Sprintf("%s:%d", filepath.Base(n.File), n.Line) }

// Position returns the file and the line, such as "/etc/mosquitto/mosquitto.conf:12".
func (n Note) Position() string { return fmt.Sprintf("%s:%d", printable(n.File), n.Line) }

// Explanation returns the reason, with a prefix if the line is invalid.
func (n Note) Explanation() string {
	if n.Kind == Invalid {
		return "Mosquitto does not start with this line: " + n.Reason
	}
	return n.Reason
}

// String returns the note as one line.
func (n Note) String() string { return n.Position() + ": " + n.Directive + ": " + n.Explanation() }

// accept marks the differences listed in ids as accepted. Each entry is a Note.ID or a Note.Position.
func accept(notes []Note, ids []string) error {
	for _, id := range ids {
		var position string
		for i, n := range notes {
			named := id == n.ID() || id == n.Position()
			if !named || n.Kind == Irrelevant {
				continue
			}
			if n.Kind == Invalid {
				return fmt.Errorf("%s has to be corrected, and can't be accepted: %s", id, n)
			}
			if position != "" && position != n.Position() {
				return fmt.Errorf("%s is ambiguous: accept %s or %s", id, position, n.Position())
			}
			notes[i].Kind = Accepted
			position = n.Position()
		}
		if position == "" {
			return fmt.Errorf("there is no difference to accept at %q; name one as FILE:LINE", id)
		}
	}
	return nil
}

// DifferencesError reports a configuration with invalid lines or unaccepted differences.
type DifferencesError struct {
	Notes []Note // of the kinds Invalid and Difference
}

// Summary returns the first line of Error.
func (e *DifferencesError) Summary() string {
	return fmt.Sprintf("the gateway would not behave like this Mosquitto (%s)", human.Plural(len(e.Notes), "difference"))
}

// Error returns a summary, and then one line for each note.
func (e *DifferencesError) Error() string {
	text := e.Summary()
	for _, n := range e.Notes {
		text += "\n" + n.String()
	}
	return text
}

// Err returns a [*DifferencesError] if the user still has to fix or accept something, and nil otherwise.
func (r *Result) Err() error {
	var open []Note
	for _, n := range r.Notes {
		if n.Kind == Invalid || n.Kind == Difference {
			open = append(open, n)
		}
	}
	if len(open) == 0 {
		return nil
	}
	return &DifferencesError{open}
}

var headings = map[Kind]string{
	Invalid:    "ERROR: Mosquitto rejects these lines, so all listeners are closed:",
	Difference: "ERROR: The gateway differs here. Fix each line, or add --accept FILE:LINE:",
	Accepted:   "Differences that were accepted:",
	Irrelevant: "Lines that are not needed:",
}

// notesAsComments returns sorted notes as TOML comments, with a heading for each kind.
func notesAsComments(notes []Note) string {
	var b strings.Builder
	for i, n := range notes {
		if i == 0 || n.Kind != notes[i-1].Kind {
			b.WriteString("##\n## " + headings[n.Kind] + "\n")
		}
		fmt.Fprintf(&b, "##   %s: %s\n%s", n.Position(), n.Directive, comment("##      ", n.Reason))
	}
	return b.String()
}

// comment wraps text into lines of at most 80 characters that start with prefix.
func comment(prefix, text string) string {
	var lines string
	line := prefix
	for word := range strings.FieldsSeq(printable(text)) {
		if line != prefix && len(line)+1+len(word) > 80 {
			lines = lines + line + "\n"
			line = prefix
		}
		line += " " + word
	}
	return lines + line + "\n"
}
