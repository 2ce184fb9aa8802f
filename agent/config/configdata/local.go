package configdata

import (
	"fmt"
	"strings"

	"cistern/gossip/base/fault"
)

// Error is one error in a configuration.
type Error struct {
	File    string `json:"file"`
	Line    int    `json:"line"`    // 1-based; 0 if the error applies to the whole file
	Column  int    `json:"column"`  // 1-based; 0 without a line
	Key     string `json:"key"`     // an option path such as stream[1].commit_window; may be empty
	Problem string `json:"problem"` // includes the allowed values
	Hint    string `json:"hint"`    // how to fix it; may be empty
}

// Error returns the position, problem and hint on one line.
func (e *Error) Error() string {
	prefix := e.File + ": "
	hint := ""
	if e.Line > 0 {
		prefix = fmt.Sprintf("%s:%d:%d: ", e.File, e.Line, e.Column)
	}
	if e.Key != "" {
		prefix += e.Key + ": "
	}
	if e.Hint != "" {
		hint = " (" + e.Hint + ")"
	}
	return prefix + e.Problem + hint
}

// Errors lists all errors in a configuration: unknown options first, then the rest in file order.
type Errors []*Error

// Error returns one line for each error.
func (e Errors) Error() string {
	lines := make([]string, len(e))
	for i, err := range e {
		lines[i] = err.Error()
	}
	return strings.Join(lines, "\n")
}

// Unwrap returns the class of the errors.
func (Errors) Unwrap() error { return fault.Invalid }

// Text is one file of a local config.
type Text struct {
	Name string `json:"name"`
	Text string `json:"text"`
}

// Layers are the inputs from which a gateway computed its configuration. Convert them to config.Layers to
// repeat the computation.
type Layers struct {
	Local []Text            `json:"local"`          // the file, then the overlay
	Site  string            `json:"site"`           // the TOML text of the site config; "" for none
	Env   map[string]string `json:"env"`            // the environment variables that they use
	Data  string            `json:"data,omitempty"` // see config.Sources.Data

	// NeedsRestart lists the options that were edited in the local config, and only take effect with a restart.
	NeedsRestart []string `json:"needs_restart,omitempty"`
}
