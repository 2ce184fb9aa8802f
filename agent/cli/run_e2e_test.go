//go:build e2e

package cli

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"strings"
	"syscall"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
)

// If an address is in use, run and check name the process that listens there. In a check the
// addresses of the running gateway itself count as free.
func TestErrorNamesProcessWithAddress(t *testing.T) {
	t.Parallel()
	g := newGateway(t)
	sameAddress := "[[mqtt.listener]]\naddress = '" + porttest.Reserve(t) + "'\n"
	g.write("a.toml", "gateway.data = 'a'\n"+sameAddress)
	g.write("b.toml", "gateway.data = 'b'\n"+sameAddress)
	g.start("--config", "a.toml")
	g.run("check a.toml").wantStdout(`The gateway is running\.`)
	process := fmt.Sprintf(`\(process %d\) listens there`, g.process.Process.Pid)
	for _, line := range []string{"check b.toml", "run --config b.toml"} {
		g.try(line).wantExit(exitFailed).wantStderr(process).wantStderr("each needs addresses of its own")
	}
}

// With its data directory in memory, the service refuses to start, and a gateway that is started by hand warns.
func TestDataDirInMemory(t *testing.T) {
	t.Parallel()
	data, err := os.MkdirTemp("/dev/shm", "c")
	if err != nil {
		t.Skip(err)
	}
	t.Cleanup(func() { os.RemoveAll(data) })
	g := newGateway(t)
	g.write("cistern.toml", "gateway.data = '"+data+"'\n"+listener)
	g.env = []string{memoryEnv + "=1", "INVOCATION_ID=1", "NOTIFY_SOCKET=n"} // as under systemd
	g.try("run").wantExit(exitFailed).wantStderr("is in memory, on tmpfs: a power cut would delete acknowledged records").
		wantStderr("hint: Move it to a disk")
	g.run("check cistern.toml").wantStdout("Warning: .* is in memory, on tmpfs")

	g.env = []string{memoryEnv + "=1"}
	g.start()
	g.run("status").wantStdout("^The data directory is temporary. Messages may be lost").wantStdout("DATA_VOLATILE")
	g.stop()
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
			seen.WriteString(line + "\n")
			if !more {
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
	t.Parallel()
	g := newGateway(t)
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
	g.write("c.toml", text)
	g.run("site init --key-file site.key")
	gateway := g.command(await.Context(t), "run", "--config", "c.toml")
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
	if line := log.find("SIGHUP"); !strings.Contains(line, "are applied") {
		t.Errorf("after a SIGHUP without changes: got %s, want %q", line, "are applied")
	}
	g.write("c.toml", text+"[log]\nlevel = 'debug'\n[storage]\nmax_bytes = '1GiB'\n")
	hangup()
	if line := log.find("need a restart"); !strings.HasSuffix(line, "keys=storage.max_bytes") {
		t.Errorf("got %s, want keys=storage.max_bytes", line)
	}
	g.write("c.toml", "[log]\nlevel = 'loud'\n[gatewy]\n")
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
