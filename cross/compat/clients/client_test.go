//go:build verify

package clients

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"

	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
)

// client is a running test program for one library.
type client struct {
	name  string // with the MQTT version
	topic string
	input io.Writer
	sent  []string // readings sent since the last check

	ackedBefore []string // the subset of sent that was acknowledged before the fault

	mu     sync.Mutex
	output map[string]map[string]int // line counts, by first word and reading
	reason string                    // why the most recently rejected reading failed
}

// startClient starts a library's test program with the given MQTT version.
func startClient(t *testing.T, l library, version string, publishAt, subscribeAt *rig.Uplink) *client {
	t.Helper()
	name := l.name + " " + map[string]string{"4": "3.1.1", "5": "5"}[version]
	c := &client{name: name, topic: "clients/" + strings.ReplaceAll(name, " ", "-"), output: map[string]map[string]int{}}
	line := append(l.command, port(publishAt), port(subscribeAt), version, c.topic)
	cmd := exec.Command(line[0], line[1:]...)
	cmd.Dir = "programs"
	cmd.Env = append(os.Environ(), "NODE_PATH="+libraries+"/node_modules", "PYTHONPATH="+libraries+"/python", "PYTHONDONTWRITEBYTECODE=1", "TMPDIR="+t.TempDir())
	cmd.SysProcAttr = rig.ChildAttributes()
	cmd.Stderr = &logWriter{t, name}
	output, err := cmd.StdoutPipe()
	rigtest.Must(t, err)
	c.input, err = cmd.StdinPipe()
	rigtest.Must(t, err)
	rigtest.Must(t, cmd.Start())
	read := make(chan struct{})
	go func() {
		defer close(read)
		for lines := bufio.NewScanner(output); lines.Scan(); {
			c.addLine(lines.Text())
		}
	}()
	t.Cleanup(func() {
		_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // the whole process group
		<-read
		_ = cmd.Wait()
	})
	return c
}

func port(u *rig.Uplink) string { return u.Address()[strings.LastIndex(u.Address(), ":")+1:] }

func (c *client) addLine(line string) {
	word, rest, _ := strings.Cut(line, " ")
	reading, reason, _ := strings.Cut(rest, " ")
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.output[word] == nil {
		c.output[word] = map[string]int{}
	}
	c.output[word][reading]++
	if word == "rejected" {
		c.reason = reason
	}
}

// count returns how many times the program has printed the given word for the given reading.
func (c *client) count(word, reading string) int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.output[word][reading]
}

// publish sends a reading to the program.
func (c *client) publish(qos int, reading string) {
	c.sent = append(c.sent, reading)
	fmt.Fprintln(c.input, qos, reading) // if this fails, the reading shows up as not accepted
}

// hasReadingInTransit reports whether any reading has been neither rejected nor received by the subscriber.
func (c *client) hasReadingInTransit() bool {
	return slices.ContainsFunc(c.sent, func(r string) bool {
		return c.count("rejected", r) == 0 && (c.count("accepted", r) == 0 || c.count("got", r) == 0)
	})
}

// logWriter writes a program's stderr to the test log, prefixed with the program's name.
type logWriter struct {
	t    *testing.T
	name string
}

func (w *logWriter) Write(b []byte) (int, error) {
	w.t.Logf("%s: %s", w.name, b)
	return len(b), nil
}
