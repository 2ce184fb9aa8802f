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

// Broker is a Mosquitto process listening on its own loopback port.
type Broker struct {
	Address string // host:port

	t       testing.TB
	command []string
	process *exec.Cmd
}

// Start runs a broker until the test ends, or skips the test if Mosquitto is not installed. config holds
// additional lines for mosquitto.conf. Anonymous clients are allowed unless it sets password_file.
func Start(t testing.TB, config string) *Broker {
	t.Helper()
	b := configure(t, config)
	b.Restart()
	t.Cleanup(func() { b.Stop(syscall.SIGKILL) })
	return b
}

// Try checks that the broker starts with config, as passed to Start. If it does not, the error contains the
// broker's log.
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
		config += "user root\n" // otherwise it cannot read the test's directory
	}
	file := filepath.Join(t.TempDir(), "mosquitto.conf")
	if err := os.WriteFile(file, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	return &Broker{Address: fmt.Sprintf("127.0.0.1:%d", port), t: t, command: []string{path, "-c", file}}
}

// Restart starts the broker again after Stop. It returns once the broker accepts connections.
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
	started := make(chan string, 1) // receives "" on startup, or the log if the broker exits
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
	if log := await.Value(b.t, started, "mosquitto to start"); log != "" {
		return fmt.Errorf("mosquitto did not start:\n%s", log)
	}
	return nil
}

// Stop sends a signal to the broker and waits for it to exit.
func (b *Broker) Stop(s syscall.Signal) {
	_ = b.process.Process.Signal(s)
	_ = b.process.Wait()
}
