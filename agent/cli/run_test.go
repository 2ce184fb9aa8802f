package cli

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
)

// If an address is in use, run and check name the process that listens there. In a check the
// addresses of the running gateway itself count as free.
func TestErrorNamesProcessWithAddress(t *testing.T) {
	s := newScript(t)
	s.unpack(fmt.Sprintf("-- a.toml --\n[gateway]\ndata = 'a'\n%[1]s-- b.toml --\n[gateway]\ndata = 'b'\n%[1]s",
		"[[mqtt.listener]]\naddress = '"+porttest.Reserve(t)+"'\n"))
	await.NoError(t, s.start([]string{"--config", "a.toml"}))
	if err := s.cistern(succeeds, []string{"check", "a.toml"}); err != nil || !strings.Contains(s.stdout, "The gateway is running.") {
		t.Errorf("check with the gateway's own address: got %v, want no error\n%s%s", err, s.stdout, s.stderr)
	}
	want := fmt.Sprintf("(process %d) listens there", s.agent.Process.Pid)
	for _, args := range [][]string{{"check", "b.toml"}, {"run", "--config", "b.toml"}} {
		if err := s.cistern(fails, args); err != nil || !strings.Contains(s.stderr, want) || !strings.Contains(s.stderr, "each needs addresses of its own") {
			t.Errorf("%s: %v, no %q in\n%s", args[0], err, want, s.stderr)
		}
	}
}

// cross/e2e/container has the same with a real container and another host name.
func TestContainerKeepsNameAndWarnsOfLoopback(t *testing.T) {
	s := newScript(t)
	s.env = []string{"CISTERN_CONTAINER=1"}
	listener := "[[mqtt.listener]]\naddress = '" + porttest.Reserve(t) + "'\n"
	s.run("container", `
start --config named.toml
stop
start --config unnamed.toml
cistern status --config unnamed.toml --json
stdout '"name": "first"'
stop
-- named.toml --
gateway.name = 'first'
`+listener+`-- unnamed.toml --
`+listener)
	if want := "a published port does not reach a loopback address"; !strings.Contains(s.log.String(), want) {
		t.Errorf("want %q in the log", want)
	}
}

// With its data directory in memory, the service refuses to start, and a gateway that is started by hand warns.
func TestDataDirInMemory(t *testing.T) {
	data, err := os.MkdirTemp("/dev/shm", "c")
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { os.RemoveAll(data) })
	s := newScript(t)
	s.env = []string{checkMemory + "=1", "INVOCATION_ID=1", "NOTIFY_SOCKET=n"}
	s.run("service", `
! cistern run --config c.toml
stderr 'is in memory, on tmpfs: a power cut would delete acknowledged records'
stderr 'hint: A power cut erases its records'
cistern check c.toml
stdout 'Warning: .* is in memory, on tmpfs'
-- c.toml --
gateway.data = '`+data+`'
[[mqtt.listener]]
address = '`+porttest.Reserve(t)+`'
`)
	s.env = s.env[:1]
	s.run("by hand", `
start --config c.toml
cistern status --config c.toml
stdout '^The data directory is in memory. Messages may be lost'
stdout DATA_IN_MEMORY
stop
`)
}

// gatewayLog is the log of a gateway process.
type gatewayLog struct {
	*testing.T
	lines chan string
}

// find returns the next line that contains text.
func (l *gatewayLog) find(text string) string {
	l.Helper()
	ctx := await.Context(l)
	var seen strings.Builder
	for {
		select {
		case line, more := <-l.lines:
			if strings.Contains(line, text) {
				return line
			}
			if seen.WriteString(line + "\n"); !more {
				l.Fatalf("the log ended without %q:\n%s", text, seen.String())
			}
		case <-ctx.Done():
			l.Fatalf("no line with %q:\n%s", text, seen.String())
		}
	}
}

// SIGHUP reloads the config, here while the gateway still waits for its site. It never ends
// the gateway, even if the log can't be written any more.
func TestHangupReloads(t *testing.T) {
	s := newScript(t)
	const text = `
[gateway]
data = "d"
[site]
key_file = "site.key"
gossip = "127.0.0.1:0"
listen = "127.0.0.1:0"
[mqtt]
listener = []
`
	s.write("c.toml", text)
	cistern := func(args ...string) *exec.Cmd {
		c := exec.CommandContext(await.Context(t), os.Args[0], args...)
		c.Dir, c.Env = s.dir, environment()
		return c
	}
	if out, err := cistern("site", "init", "--key-file", "site.key").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	gateway := cistern("run", "--config", "c.toml")
	stderr, err := gateway.StderrPipe()
	await.NoError(t, err)
	await.NoError(t, gateway.Start())
	log := &gatewayLog{t, make(chan string)}
	go log.read(stderr)
	hangup := func() {
		await.NoError(t, gateway.Process.Signal(syscall.SIGHUP))
	}

	log.find("cistern starts")
	hangup()
	if line := log.find("SIGHUP"); !strings.Contains(line, "were read again") {
		t.Errorf("after a SIGHUP without changes: got %s, want %q", line, "were read again")
	}
	s.write("c.toml", text+"[log]\nlevel = 'debug'\n[storage]\nmax_bytes = '1GiB'\n")
	hangup()
	if line := log.find("need a restart"); !strings.HasSuffix(line, "keys=storage.max_bytes") {
		t.Errorf("got %s, want keys=storage.max_bytes", line)
	}
	s.write("c.toml", "[log]\nlevel = 'loud'\n[gatewy]\n")
	hangup()
	log.find("gatewy")
	log.find("log.level")

	await.NoError(t, stderr.Close())
	hangup()
	await.NoError(t, gateway.Process.Signal(syscall.SIGTERM))
	if err := gateway.Wait(); err != nil {
		t.Errorf("end of the gateway: got %v, want exit code 0", err)
	}
}

func (l *gatewayLog) read(r io.Reader) {
	defer close(l.lines)
	for lines := bufio.NewScanner(r); lines.Scan(); {
		select {
		case l.lines <- lines.Text():
		case <-l.Context().Done():
			return
		}
	}
}
