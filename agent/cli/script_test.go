package cli

import (
	"flag"
	"fmt"
	"os"
	"strconv"
	"testing"

	"github.com/rogpeppe/go-internal/testscript"

	"cistern/segstore"
)

// TestScripts runs the scripts in testdata/script, none of which starts a real gateway. To run one of them:
//
//	go test ./agent/cli -run TestScripts/usage
//
// `go doc github.com/rogpeppe/go-internal/testscript` describes the language. The methods of [script] add these
// commands:
//
//	[!] cistern ARGS       run the command, and check that its stdout fits the screen
//	exit CODE              expect that the last cistern command had this exit code
//	unwrap                 join the wrapped lines in stdout and stderr, for patterns that may span a line break
//	fake [FLAGS] FILE      start a fake gateway that returns the status in FILE
//	[!] requests REGEXP    expect a match in the admin requests to the fake gateway, one per line
//	fixture NAME           prepare what commands can't: see fixtures
//	mode FILE MODE         expect these permissions
//	flip FILE OFFSET       flip one bit
func TestScripts(t *testing.T) {
	testscript.Run(t, scriptParams("testdata/script"))
}

func scriptParams(dir string) testscript.Params {
	return testscript.Params{
		Dir:                dir,
		RequireUniqueNames: true,
		Setup: func(env *testscript.Env) error {
			env.Vars = append(env.Vars, commandEnv...)
			env.Values[scriptKey{}] = &script{t: env.T().(testing.TB)}
			return nil
		},
		Cmds: map[string]func(*testscript.TestScript, bool, []string){
			"cistern":  negatable((*script).cistern),
			"exit":     plain((*script).exit),
			"unwrap":   plain((*script).unwrap),
			"fake":     plain((*script).fake),
			"requests": negatable((*script).requests),
			"fixture":  plain((*script).fixture),
			"mode":     plain((*script).mode),
			"flip":     plain((*script).flip),
		},
	}
}

// script is a running script, with the state that its commands share.
type script struct {
	*testscript.TestScript
	t           testing.TB
	exitCode    int             // of the last cistern command
	fakeGateway *fakeGateway    // see fake
	store       *segstore.Store // see fixtures
}

type scriptKey struct{}

func scriptOf(ts *testscript.TestScript) *script {
	s := ts.Value(scriptKey{}).(*script)
	s.TestScript = ts
	return s
}

// negatable makes a method of script a command that may follow a "!".
func negatable(command func(s *script, neg bool, args []string)) func(*testscript.TestScript, bool, []string) {
	return func(ts *testscript.TestScript, neg bool, args []string) { command(scriptOf(ts), neg, args) }
}

// plain makes a method of script a command that may not.
func plain(command func(s *script, args []string)) func(*testscript.TestScript, bool, []string) {
	return negatable(func(s *script, neg bool, args []string) {
		if neg {
			s.Fatalf("this command does not support !")
		}
		command(s, args)
	})
}

// require fails the script unless a command is used correctly.
func (s *script) require(isCorrect bool, usage string) {
	if !isCorrect {
		s.Fatalf("usage: %s", usage)
	}
}

func (s *script) number(text string) int64 {
	n, err := strconv.ParseInt(text, 10, 64)
	s.Check(err)
	return n
}

func (s *script) cistern(neg bool, args []string) {
	var err error
	s.exitCode, err = exitCode(s.Exec(testBinary(s.t), args...))
	s.Check(err)
	if failed := s.exitCode != exitOK; failed != neg {
		s.Fatalf("unexpected exit code %d", s.exitCode)
	}
	if hasBoundedOutput(args) {
		s.Check(checkWidth(s.ReadFile("stdout")))
	}
}

func (s *script) exit(args []string) {
	s.require(len(args) == 1, "exit CODE")
	if int64(s.exitCode) != s.number(args[0]) {
		s.Fatalf("the exit code was %d", s.exitCode)
	}
}

func (s *script) unwrap(args []string) {
	s.require(len(args) == 0, "unwrap")
	fmt.Fprint(s.Stdout(), joinWrapped(s.ReadFile("stdout")))
	fmt.Fprint(s.Stderr(), joinWrapped(s.ReadFile("stderr")))
}

func (s *script) fake(args []string) {
	flags := flag.NewFlagSet("fake", flag.ContinueOnError)
	keyFile := flags.String("key-file", "", "open a site port with the key in this `FILE`, and set $GATEWAY to its address")
	s.Check(flags.Parse(args))
	s.require(flags.NArg() == 1, "fake [-key-file FILE] FILE")
	s.fakeGateway = newFakeGateway(s.t, s.ReadFile(flags.Arg(0)))
	server := s.fakeGateway.server(s.t, s.MkAbs("cistern-data"))
	if *keyFile != "" {
		s.Setenv("GATEWAY", openSitePort(s.t, server, s.MkAbs(*keyFile)))
	}
	serve(s.t, server)
}

func (s *script) requests(neg bool, args []string) {
	s.require(len(args) == 1 && s.fakeGateway != nil, "requests REGEXP, after fake")
	if all := s.fakeGateway.allRequests(); matches(args[0], all) == neg {
		s.Fatalf("the requests are:\n%s", all)
	}
}

func (s *script) fixture(args []string) {
	s.require(len(args) == 1 && fixtures[args[0]] != nil, "fixture NAME, with a name in fixture_test.go")
	fixtures[args[0]](s)
}

func (s *script) mode(args []string) {
	s.require(len(args) == 2, "mode FILE MODE")
	info, err := os.Stat(s.MkAbs(args[0]))
	s.Check(err)
	if got := fmt.Sprintf("%04o", info.Mode().Perm()); got != args[1] {
		s.Fatalf("the mode is %s", got)
	}
}

func (s *script) flip(args []string) {
	s.require(len(args) == 2, "flip FILE OFFSET")
	content := []byte(s.ReadFile(args[0]))
	content[s.number(args[1])] ^= 1
	s.Check(os.WriteFile(s.MkAbs(args[0]), content, 0o600))
}
