// Package mutanttest disables safety rules of the replication protocol, so that tests can show that each rule is
// necessary and that they would notice its absence.
//
// The protocol's source has no switches. [Command] adds those of edits.go to a copy of protocol.go, and passes it to
// go test -overlay, so one build serves all mutants. TestMutants in cross/sim runs it.
package mutanttest

import (
	"encoding/json"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"cistern/gossip/base/await"
)

const activeVariable = "CISTERN_MUTANTS"

// IsActive reports whether this process was started by [Command], and can therefore disable rules.
func IsActive() bool { return os.Getenv(activeVariable) != "" }

// Disable disables rules in a *replica.Options. If there are any, it panics unless [IsActive] is true.
func Disable(options any, rules Rules) {
	if rules != 0 {
		options.(interface{ DisableRules(uint32) }).DisableRules(uint32(rules))
	}
}

// Command returns a go test command with the given arguments, in which the protocol has switches. dir is the
// directory of package replica. The test fails if an edit no longer fits the protocol.
func Command(t *testing.T, dir string, args ...string) *exec.Cmd {
	t.Helper()
	original, err := filepath.Abs(filepath.Join(dir, "protocol.go"))
	await.NoError(t, err)
	source, err := os.ReadFile(original)
	await.NoError(t, err)
	edited, err := addSwitches(string(source))
	await.NoError(t, err)

	editedFile := filepath.Join(t.TempDir(), "protocol.go")
	await.NoError(t, os.WriteFile(editedFile, []byte(edited), 0o600))
	overlay, err := json.Marshal(map[string]map[string]string{"Replace": {original: editedFile}})
	await.NoError(t, err)
	overlayFile := filepath.Join(t.TempDir(), "overlay.json")
	await.NoError(t, os.WriteFile(overlayFile, overlay, 0o600))

	cmd := exec.CommandContext(t.Context(), "go", append([]string{"test", "-count=1", "-vet=off", "-overlay", overlayFile}, args...)...)
	cmd.Env = append(os.Environ(), activeVariable+"=1")
	return cmd
}

// addSwitches applies all edits to the text of protocol.go. Line numbers stay the same.
func addSwitches(source string) (string, error) {
	for _, e := range edits {
		at, err := e.find(source)
		if err != nil {
			return "", fmt.Errorf("protocol.go: %w; update segstore/replica/mutanttest/edits.go", err)
		}
		off := fmt.Sprintf("(p.opt.disabled&%d != 0)", e.rules)
		code := strings.NewReplacer("$old", source[at.start:at.end], "$off", off).Replace(e.replacement)
		source = source[:at.start] + code + source[at.end:]
	}
	source = strings.Replace(source, "type Options struct {", "type Options struct { disabled uint32", 1)
	source = strings.Replace(source, "type followerState struct {", "type followerState struct { truncations int", 1)
	return source + "func (o *Options) DisableRules(rules uint32) { o.disabled = rules }\n", nil
}

// span is a range of bytes in the source.
type span struct{ start, end int }

var stripLayout = strings.NewReplacer("(", "", ")", "", " ", "", "\t", "", "\n", "")

// find returns the location of the edit's target.
func (e edit) find(source string) (span, error) {
	file, err := parser.ParseFile(token.NewFileSet(), "", source, parser.SkipObjectResolution)
	if err != nil {
		return span{}, err
	}
	offset := func(pos token.Pos) int { return int(pos - file.FileStart) }
	var found []span
	ast.Inspect(file, func(node ast.Node) bool {
		if node == nil {
			return false
		}
		at := span{offset(node.Pos()), offset(node.End())}
		switch node := node.(type) {
		case *ast.File:
			return true
		case *ast.GenDecl:
			return false
		case *ast.FuncDecl:
			if node.Name.Name == e.method && e.target == atStart {
				start := offset(node.Body.Lbrace) + 1
				found = append(found, span{start, start})
				return false
			}
			return node.Name.Name == e.method
		case *ast.CaseClause:
			at.end = offset(node.Colon) + 1
		}
		matches := stripLayout.Replace(source[at.start:at.end]) == stripLayout.Replace(e.target)
		if matches {
			found = append(found, at)
		}
		return !matches
	})
	if len(found) != 1 {
		return span{}, fmt.Errorf("found %q %d times in the method %s, want once", e.target, len(found), e.method)
	}
	return found[0], nil
}
