package lint

import (
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// allowedMatches lists, by file, what may be searched for in the text of an error.
var allowedMatches = map[string][]string{
	// These libraries export nothing else to test.
	"agent/api/client.go":                   {`"http: server closed idle connection"`},
	"agent/cli/root.go":                     {`"unknown flag: "`},
	"agent/config/read.go":                  {`"already"`},
	"bridge/auth/tls.go":                    {`"bad record MAC"`, `"unsupported versions"`, `"no cipher suite"`, `"didn't provide a certificate"`},
	"bridge/drain/preflight/certificate.go": {`"remote error: tls: "`},
	"gossip/join.go":                        {`"could decrypt"`, `"EOF"`, `"connection reset by peer"`},
	"gossip/transport/dial.go":              {`"no application protocol"`},
	"gossip/transport/sitekey/tls.go":       {`"bad certificate"`, `"unknown certificate authority"`},
	// This only avoids printing a text twice, whatever it says.
	"agent/cli/output_partitions.go": {"p.Reason"},
}

// Rewording a message must never change what the code does.
func TestAgentDoesNotMatchErrorText(t *testing.T) {
	for _, p := range agentPackages(t) {
		if layer(p.ImportPath) == "" {
			continue
		}
		for _, name := range p.GoFiles {
			path := strings.TrimPrefix(p.ImportPath, module+"/") + "/" + name
			for _, match := range textMatches(t, filepath.Join("../..", path), nil) {
				if !slices.Contains(allowedMatches[path], match) {
					t.Errorf("%s matches a message against %s; use errors.Is or a typed field", path, match)
				}
			}
		}
	}
}

func TestTextMatches(t *testing.T) {
	for code, want := range map[string]int{
		`strings.Contains(err.Error(), "may still")`:        1,
		`strings.HasPrefix(p.Reason, ACLReason)`:            1,
		`text := err.Error(); strings.HasSuffix(text, "x")`: 1,
		`_ = d.Error != api.ErrNoUplink.Error()`:            1,
		`_ = "it is full" == w.Detail`:                      1,
		`switch err.Error() { case "a", "b": }`:             2,
		`_ = d.Error != "" && err.Error() != lastError`:     0,
		`_ = p.Reason == packet.Success`:                    0,
		`strings.Cut(p.Reason, ":")`:                        0,
	} {
		if got := textMatches(t, "", "package p; func f() {"+code+"}"); len(got) != want {
			t.Errorf("%s: got %q, want %d matches", code, got, want)
		}
	}
}

var (
	messageExpr = regexp.MustCompile(`\.(Error\(\)|\w*Error|\w*Reason|Detail|Problem|Cause|Failure|Awaits|Hint|Missing)$`)
	searchFunc  = regexp.MustCompile(`^strings\.(Contains|HasPrefix|HasSuffix|Cut|CutPrefix|CutSuffix|Index|EqualFold)$`)
	fixedText   = regexp.MustCompile(`^"|\b(Err|err)[A-Z]\w*\.Error\(\)$`) // a literal, or the text of a sentinel
	noWords     = regexp.MustCompile(`^"(\W|\\n)*"$`)
)

// textMatches returns the expressions with which a file searches or compares messages. It recognizes a message by
// the name of its method or field, also after an assignment to a variable. source is as for parser.ParseFile.
func textMatches(t *testing.T, path string, source any) (matches []string) {
	file, err := parser.ParseFile(token.NewFileSet(), path, source, parser.SkipObjectResolution)
	if err != nil {
		t.Fatal(err)
	}
	holdsMessage := map[string]bool{}
	isMessage := func(e ast.Expr) bool {
		return messageExpr.MatchString(types.ExprString(e)) || holdsMessage[types.ExprString(e)]
	}
	search := func(text, wanted ast.Expr) {
		if isMessage(text) && !noWords.MatchString(types.ExprString(wanted)) {
			matches = append(matches, types.ExprString(wanted))
		}
	}
	compare := func(text, wanted ast.Expr) {
		if fixedText.MatchString(types.ExprString(wanted)) {
			search(text, wanted)
		}
	}
	for node := range ast.Preorder(file) {
		switch n := node.(type) {
		case *ast.FuncDecl:
			clear(holdsMessage)
		case *ast.AssignStmt:
			for i, value := range n.Rhs {
				holdsMessage[types.ExprString(n.Lhs[i])] = isMessage(value)
			}
		case *ast.CallExpr:
			if searchFunc.MatchString(types.ExprString(n.Fun)) {
				search(n.Args[0], n.Args[1])
			}
		case *ast.BinaryExpr:
			if n.Op == token.EQL || n.Op == token.NEQ {
				compare(n.X, n.Y)
				compare(n.Y, n.X)
			}
		case *ast.SwitchStmt:
			for _, clause := range n.Body.List {
				for _, value := range clause.(*ast.CaseClause).List {
					compare(n.Tag, value)
				}
			}
		}
	}
	return matches
}
