// Package invariant defines the assertions at component boundaries: rules that one part of the core relies on
// and another part must uphold.
//
// The component that relies on a rule checks it against its own data and calls [Rule.Violated] if it does not
// hold. In a test, that panics. In production the gateway keeps running, and its status counts the violation
// and shows a warning that asks for a support bundle.
package invariant

import (
	"fmt"
	"os"
	"strings"
	"sync"
	"sync/atomic"
)

// Rule names an assertion. It is used as a metric label, so it must never change.
type Rule string

// The rules.
const (
	Replicated  Rule = "replicated"   // no acknowledgment before min_insync replicas report the record synced
	Freed       Rule = "freed"        // no record above the offset that the upstream has acknowledged is freed as drained
	OneProducer Rule = "one_producer" // no record is sent upstream under two producer IDs, unless a takeover is in doubt
	Cursor      Rule = "cursor"       // no cursor is invalid, or behind one that was verified against the upstream
)

// Rules lists all rules.
var Rules = []Rule{Replicated, Freed, OneProducer, Cursor}

// FatalEnv is the environment variable that makes violations panic in a process started by a test.
const FatalEnv = "CISTERN_ASSERTIONS_FATAL"

// PanicPrefix is the prefix of the panic message for a violation.
const PanicPrefix = "assertion failed: "

// isFatal is true in tests. The agent must not link package testing, so this goes by the name of the binary.
var isFatal = strings.HasSuffix(os.Args[0], ".test") || os.Getenv(FatalEnv) != ""

// Violations counts the violations of one rule since the process started.
type Violations struct {
	Rule  Rule   `json:"rule"`
	Count int64  `json:"count"`
	First string `json:"first"` // description of the first violation; later ones are often its consequences
}

var (
	mu      sync.Mutex
	counts  = map[Rule]Violations{}
	catcher atomic.Pointer[func(Rule, string)]
)

// Violated reports that the rule does not hold. The description should name the partition and the offsets.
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

// Catch redirects all violations in the process to catch until restore is called. It is for tests that break
// a rule on purpose, which must not run in parallel with other tests.
func Catch(catch func(r Rule, description string)) (restore func()) {
	before := catcher.Swap(&catch)
	return func() { catcher.Store(before) }
}
