package configdata

import (
	"fmt"
	"strings"
)

// Error is one error in a configuration.
type Error struct {
	File         string
	Line, Column int    // from 1; 0 if the error is about the whole file
	Key          string // a path such as stream[1].commit_window; may be empty
	Problem      string // with the allowed values
	Hint         string // a way to correct it; may be empty
}

// Error returns one line with the place, the problem and the hint.
func (e *Error) Error() string {
	place, hint := e.File+": ", ""
	if e.Line > 0 {
		place = fmt.Sprintf("%s:%d:%d: ", e.File, e.Line, e.Column)
	}
	if e.Key != "" {
		place += e.Key + ": "
	}
	if e.Hint != "" {
		hint = " (" + e.Hint + ")"
	}
	return place + e.Problem + hint
}

// Errors has all errors of a configuration: unknown keys first, the others in the order of the files.
type Errors []*Error

// Error returns one line for each error.
func (e Errors) Error() string {
	lines := make([]string, len(e))
	for i, err := range e {
		lines[i] = err.Error()
	}
	return strings.Join(lines, "\n")
}

// Text is a file of a local config.
type Text struct {
	Name string `json:"name"`
	Text string `json:"text"`
}
