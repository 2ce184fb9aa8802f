// Package mosquittotest runs Mosquitto, a real MQTT broker, for tests.
package mosquittotest

import (
	"bufio"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/base/porttest"
)

// Broker is a broker on a loopback port of its own.
type Broker struct {
	Address string // host:port

	t       testing.TB
	command []string
	process *exec.Cmd
}

// Start runs a broker until the test ends. If Mosquitto is not installed, it skips the test. config has further lines for
// mosquitto.conf. Without password_file, clients need no user.
func Start(t testing.TB, config string) *Broker {
	t.Helper()
	b := configure(t, config)
	b.Restart()
	t.Cleanup(func() { b.Stop(syscall.SIGKILL) })
	return b
}

// Try returns an error with the broker's log if it does not start with config, which is as for Start.
func Try(t testing.TB, config string) error {
	t.Helper()
	b := configure(t, config)
	defer b.Stop(syscall.SIGKILL)
	return b.run()
}

func configure(t testing.TB, config string) *Broker {
	t.Helper()
	path, err := exec.LookPath("mosquitto")
	if err != nil {
		path = "/usr/sbin/mosquitto" // not in the PATH of ordinary users
		if _, err := os.Stat(path); err != nil {
			t.Skip("mosquitto is not installed (Debian package mosquitto)")
		}
	}
	port := porttest.Number(t)
	config = fmt.Sprintf("listener %d 127.0.0.1\nlog_dest stderr\n%s\n", port, config)
	if !strings.Contains(config, "password_file") {
		config += "allow_anonymous true\n"
	}
	if os.Getuid() == 0 {
		config += "user root\n" // else it can't read the test's directory
	}
	file := filepath.Join(t.TempDir(), "mosquitto.conf")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	return &Broker{Address: fmt.Sprintf("127.0.0.1:%d", port), t: t, command: []string{path, "-c", file}}
}

// Restart runs the broker again after Stop. It returns when the broker accepts connections.
func (b *Broker) Restart() {
	b.t.Helper()
	if err := b.run(); err != nil {
		b.t.Fatal(err)
	}
}

func (b *Broker) run() error {
	b.t.Helper()
	b.process = exec.Command(b.command[0], b.command[1:]...)
	stderr, err := b.process.StderrPipe()
	if err == nil {
		err = b.process.Start()
	}
	if err != nil {
		b.t.Fatal(err)
	}
	started := make(chan string, 1) // "", or the log if the broker has ended
	go func() {
		var log strings.Builder
		for lines := bufio.NewScanner(stderr); lines.Scan(); {
			fmt.Fprintln(&log, lines.Text())
			if strings.HasSuffix(lines.Text(), " running") {
				started <- ""
			}
		}
		started <- log.String()
	}()
	if log := await.Value(b.t, started, "the start of mosquitto"); log != "" {
		return fmt.Errorf("mosquitto did not start:\n%s", log)
	}
	return nil
}

// Stop sends a signal and returns when the broker has ended.
func (b *Broker) Stop(s syscall.Signal) {
	b.process.Process.Signal(s)
	b.process.Wait()
}
