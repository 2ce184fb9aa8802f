// Package invariant has the assertions at the seams: rules that one part of the core relies on, and another one keeps.
//
// The part that relies on a rule checks it with data of its own, and calls [Rule.Violated]. In a test that is a panic. In
// production the gateway goes on: its status counts the violation, and has a warning that asks for a support bundle.
package invariant

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
)

// Rule names an assertion. It is the label of a metric, so it never changes.
type Rule string

// The rules.
const (
	Replicated  Rule = "replicated"   // no confirmation before min_insync replicas report the record synced
	Freed       Rule = "freed"        // no record is freed as drained above the offset that the centre has confirmed
	OneProducer Rule = "one_producer" // no record goes to the centre under two producer ids, unless a takeover is in doubt
	Cursor      Rule = "cursor"       // no cursor is invalid, or behind one that the centre has proven
)

// Rules has all rules.
var Rules = []Rule{Replicated, Freed, OneProducer, Cursor}

// FatalEnv is the environment variable that makes violations panic in a program that a test has started.
const FatalEnv = "CISTERN_ASSERTIONS_FATAL"

// PanicPrefix begins the text of such a panic.
const PanicPrefix = "assertion failed: "

// isFatal is set in tests. The agent must not link package testing, so the program's name has to do.
var isFatal = strings.HasSuffix(os.Args[0], ".test") || os.Getenv(FatalEnv) != ""

// Violations counts the violations of one rule since the process began.
type Violations struct {
	Rule  Rule   `json:"rule"`
	Count int64  `json:"count"`
	First string `json:"first"` // the description of the first one; later ones are often its consequences
}

var (
	mu      sync.Mutex
	counts  = map[Rule]Violations{}
	catcher atomic.Pointer[func(Rule, string)]
)

// Violated reports that the rule does not hold. The description names the partition and the offsets.
func (r Rule) Violated(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	if catch := catcher.Load(); catch != nil {
		(*catch)(r, text)
		return
	}
	if isFatal {
		panic(PanicPrefix + string(r) + ": " + text)
	}
	mu.Lock()
	defer mu.Unlock()
	v, ok := counts[r]
	if !ok {
		v = Violations{Rule: r, First: text}
	}
	v.Count++
	counts[r] = v
}

// All returns the rules that were violated, in the order of Rules.
func All() (all []Violations) {
	mu.Lock()
	defer mu.Unlock()
	for _, r := range Rules {
		if v, ok := counts[r]; ok {
			all = append(all, v)
		}
	}
	return all
}

// Catch passes the violations of the whole process to catch, until restore is called. It is for tests that break a rule
// on purpose, and do not run in parallel with others.
func Catch(catch func(r Rule, description string)) (restore func()) {
	before := catcher.Swap(&catch)
	return func() { catcher.Store(before) }
}
