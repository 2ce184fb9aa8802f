package cli

import (
	"bytes"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"cistern/agent"
	"cistern/agent/rollout/upgrade"
	"cistern/gossip/base/await"
	"cistern/gossip/transport"
)

// The scripts in testdata test the binary itself. Each runs in a directory of its own, with the files
// from the end of the script. A line is a command:
//
//	cistern ARGS       run the binary, and expect exit code 0; "! cistern" expects another one
//	exit N             expect that the last exit code was N
//	stdout REGEXP      expect that its stdout matches, with "!" that it does not; stderr likewise
//	stdin FILE         the stdin of the next cistern command
//	start ARGS         run a gateway (cistern run ARGS), and wait until it is ready
//	stop | kill        end the gateway with SIGTERM and exit code 0, or with SIGKILL
//	fake FILE          start a fake gateway that only returns the status in FILE
//	requests REGEXP    expect that the admin requests to the fake gateway match, one per line
//	port KEY           the next fake gateway has a site port with this key, at $GATEWAY
//	installed VERSION  the next fake gateway runs from a package; versions with "broken" are rolled back
//	deb FILE VERSION ARCH [BYTES]  write a package, truncated to BYTES
//	publish TOPIC TEXT publish a message with QoS 1, and wait for the PUBACK
//	mode FILE MODE     expect these permissions
//	chmod FILE MODE    set these permissions
//	flip FILE OFFSET   flip one bit
//
// Words are separated by spaces, and may be quoted with '. Lines with # are comments.

// runMainEnv is an environment variable. If it is set, the test binary runs the CLI instead of the
// tests.
const runMainEnv = "CISTERN_TEST_MAIN"

// checkMemory is an environment variable. Without it, no directory counts as being in memory: /tmp may be a tmpfs.
const checkMemory = "CISTERN_TEST_MEMORY"

func TestMain(m *testing.M) {
	if os.Getenv(checkMemory) == "" {
		agent.InMemory = func(string) string { return "" }
	}
	if os.Getenv(runMainEnv) != "" {
		// A gateway recognizes another one by its process name. Only Linux has this file.
		_ = os.WriteFile("/proc/self/comm", []byte("cistern"), 0)
		os.Exit(Main())
	}
	os.Exit(m.Run())
}

func TestScripts(t *testing.T) {
	files, err := filepath.Glob("testdata/*.txt")
	if err != nil || len(files) == 0 {
		t.Fatal("no scripts", err)
	}
	for _, file := range files {
		t.Run(strings.TrimSuffix(filepath.Base(file), ".txt"), func(t *testing.T) {
			t.Parallel()
			text, err := os.ReadFile(file)
			await.NoError(t, err)
			newScript(t).run(file, string(text))
		})
	}
}

// script is a running script.
type script struct {
	*testing.T
	dir            string   // short, since the path of a unix socket has a limit
	env            []string // for all commands
	stdin          string   // of the next command
	stdout, stderr string   // of the last command
	exit           int      // code of the last command
	agent          *exec.Cmd
	log            bytes.Buffer // of the agent
	fake           *fakeAgent
	port           *transport.Port // of the fake agent
	system         upgrade.System  // of the fake agent
}

func newScript(t *testing.T) *script {
	dir, err := os.MkdirTemp("", "c")
	await.NoError(t, err)
	s := &script{T: t, dir: dir}
	t.Cleanup(func() {
		s.end(os.Kill)
		if t.Failed() && s.log.Len() > 0 {
			t.Logf("the gateway's log:\n%s", s.log.String())
		}
		os.RemoveAll(dir)
	})
	return s
}

func (s *script) run(file, text string) {
	lines := s.unpack(text)
	for n, line := range lines {
		words := split(line)
		if len(words) == 0 {
			continue
		}
		not := words[0] == "!"
		if not {
			words = words[1:]
		}
		if err := s.command(not, words[0], words[1:]); err != nil {
			s.Fatalf("%s:%d: %s\n%v\nstdout:\n%s\nstderr:\n%s", file, n+1, line, err, s.stdout, s.stderr)
		}
	}
}

// unpack writes the files that follow "-- name --" lines, and returns the lines above them.
func (s *script) unpack(text string) []string {
	parts := regexp.MustCompile(`(?m)^-- (\S+) --\n`).Split(text, -1)
	names := regexp.MustCompile(`(?m)^-- (\S+) --\n`).FindAllStringSubmatch(text, -1)
	for i, name := range names {
		path := filepath.Join(s.dir, name[1])
		await.NoError(s, os.MkdirAll(filepath.Dir(path), 0o755))
		await.NoError(s, os.WriteFile(path, []byte(parts[i+1]), 0o644))
	}
	return strings.Split(parts[0], "\n")
}

var word = regexp.MustCompile(`'([^']*)'|[^\s']+`)

func split(line string) (words []string) {
	if strings.HasPrefix(strings.TrimSpace(line), "#") {
		return nil
	}
	for _, m := range word.FindAllStringSubmatch(line, -1) {
		w := m[0]
		if w[0] == '\'' {
			w = m[1]
		}
		words = append(words, w)
	}
	return words
}

func (s *script) command(not bool, name string, args []string) error {
	switch name {
	case "cistern":
		return s.cistern(not, args)
	case "exit":
		if fmt.Sprint(s.exit) != args[0] {
			return fmt.Errorf("the exit code was %d", s.exit)
		}
		return nil
	case "stdout":
		return matches(s.stdout, args[0], not)
	case "stderr":
		return matches(s.stderr, args[0], not)
	case "stdin":
		b, err := os.ReadFile(filepath.Join(s.dir, args[0]))
		s.stdin = string(b)
		return err
	case "start":
		return s.start(args)
	case "stop":
		return s.end(os.Interrupt)
	case "kill":
		return s.end(os.Kill)
	case "fake":
		return s.startFake(args[0])
	case "port":
		return s.openPort(args[0])
	case "installed":
		return s.installed(args[0])
	case "deb":
		return s.deb(args)
	case "requests":
		return matches(s.fake.allRequests(), args[0], not)
	case "publish":
		if err := s.publish(args[0], args[1]); (err != nil) != not {
			return fmt.Errorf("publish: %v", err)
		}
		return nil
	}
	return s.file(name, filepath.Join(s.dir, args[0]), args[1])
}

// wrappedLine matches the places at which writeLine, table and pairs have wrapped a line.
var wrappedLine = regexp.MustCompile(`\n {4,}`)

// matches returns an error unless the pattern matches text, or with not if it does. The text is
// matched both as it is and with its wrapped lines joined.
func matches(text, pattern string, not bool) error {
	text += "\n" + wrappedLine.ReplaceAllString(text, " ")
	re, err := regexp.Compile("(?m)" + pattern)
	if err != nil {
		return err
	}
	if re.MatchString(text) == not {
		return fmt.Errorf("matched: got %v, want %v", not, !not)
	}
	return nil
}

// unbounded lists the commands and flags whose output may be wider than 80 columns.
var unbounded = []string{"--json", "--wide", "--records", "tail", "audit", "config", "init", "operator"}

// Values of wantFailure.
const succeeds, fails = false, true

// cistern runs one command, and waits for its end. It returns an error unless the command succeeds, or with
// wantFailure fails.
func (s *script) cistern(wantFailure bool, args []string) error {
	if s.port != nil {
		for i := range args {
			args[i] = strings.ReplaceAll(args[i], "$GATEWAY", s.port.Addr().String())
		}
	}
	var out, err bytes.Buffer
	c := exec.CommandContext(await.Context(s), os.Args[0], args...)
	c.Dir, c.Stdin, c.Stdout, c.Stderr = s.dir, strings.NewReader(s.stdin), &out, &err
	c.Env = environment(s.env...)
	failure := c.Run()
	s.stdin, s.stdout, s.stderr, s.exit = "", out.String(), err.String(), c.ProcessState.ExitCode()
	if (failure != nil) != wantFailure {
		return fmt.Errorf("exit code %d (%v)", s.exit, failure)
	}
	if !slices.ContainsFunc(args, func(a string) bool { return slices.Contains(unbounded, a) }) {
		checkWidth(s.T, s.stdout)
	}
	return nil
}

func environment(more ...string) []string {
	return append([]string{runMainEnv + "=1", "PATH=" + os.Getenv("PATH"), "HOME=/nonexistent", operatorKeyEnv + "=operator.key", "TERM=xterm"}, more...)
}

// start starts a gateway, and waits until it reports that it is ready, as systemd does.
func (s *script) start(args []string) error {
	notify, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: filepath.Join(s.dir, "n"), Net: "unixgram"})
	if err != nil {
		return err
	}
	defer os.Remove(filepath.Join(s.dir, "n"))
	defer notify.Close()
	s.agent = exec.Command(os.Args[0], append([]string{"run"}, args...)...)
	s.agent.Dir, s.agent.Stderr = s.dir, &s.log
	s.agent.Env = append(environment(s.env...), "NOTIFY_SOCKET="+filepath.Join(s.dir, "n"))
	if err := s.agent.Start(); err != nil {
		return err
	}
	message := make([]byte, 64)
	if err := notify.SetReadDeadline(time.Now().Add(await.Limit)); err != nil {
		return err
	}
	n, err := notify.Read(message)
	if err != nil || string(message[:n]) != "READY=1" {
		return fmt.Errorf("notification of the gateway: got %q, %v; want READY=1", message[:n], err)
	}
	return nil
}

// end sends a signal to the gateway and waits for its end. The exit code has to be 0, except after a
// kill.
func (s *script) end(signal os.Signal) error {
	if s.agent == nil {
		return nil
	}
	a := s.agent
	s.agent = nil
	if err := a.Process.Signal(signal); err != nil {
		return err
	}
	if err := a.Wait(); err != nil && signal != os.Kill {
		return fmt.Errorf("the gateway ended with %w", err)
	}
	return nil
}
