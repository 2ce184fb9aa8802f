package rig

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"

	"cistern/gossip/base/invariant"
)

// maxOutputBytes is how much of a process's most recent output is retained.
const maxOutputBytes = 64 << 10

// Process is a child process. On Linux the kernel kills it if this process dies first.
type Process struct {
	cmd    *exec.Cmd
	output *tail
	exited chan struct{}
	err    error // the result of Wait; set before exited is closed
}

// Start starts a process. If first is not nil, it receives the first line of the process's stdout and is then
// closed.
func Start(first chan<- string, name string, args ...string) (*Process, error) {
	p := &Process{
		cmd:    exec.Command(name, args...),
		output: &tail{max: maxOutputBytes},
		exited: make(chan struct{}),
	}
	p.cmd.Env = append(os.Environ(), invariant.FatalEnv+"=1")
	p.cmd.Stderr = p.output
	p.cmd.SysProcAttr = ChildAttributes()
	stdout, err := p.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := p.cmd.Start(); err != nil {
		return nil, fmt.Errorf("starting %s: %w", name, err)
	}
	go p.wait(stdout, first)
	return p, nil
}

func (p *Process) wait(stdout io.Reader, first chan<- string) {
	lines := bufio.NewReader(stdout)
	if first != nil {
		if line, err := lines.ReadString('\n'); err == nil {
			first <- line[:len(line)-1]
		}
		close(first)
	}
	_, _ = io.Copy(p.output, lines) // returns when the process exits
	p.err = p.cmd.Wait()
	if _, rest, ok := strings.Cut(p.Output(), invariant.PanicPrefix); ok {
		panic(p.cmd.String() + ": " + invariant.PanicPrefix + rest) // otherwise a test that restarts its gateways would miss it
	}
	close(p.exited)
}

// Kill terminates the process with SIGKILL and waits for it to exit.
func (p *Process) Kill() { p.signalAndWait(syscall.SIGKILL) }

// Interrupt stops the process with SIGINT, as Ctrl-C does, and waits for it to exit.
func (p *Process) Interrupt() error { return p.Stop(os.Interrupt) }

// Stop sends a signal and waits for the process to exit. If the exit status is not 0, it returns an error
// that includes the tail of the output.
func (p *Process) Stop(sig os.Signal) error {
	p.signalAndWait(sig)
	if p.err != nil {
		return fmt.Errorf("%s after %v: %w\n%s", p.cmd.Path, sig, p.err, p.Output())
	}
	return nil
}

func (p *Process) signalAndWait(sig os.Signal) {
	if err := p.cmd.Process.Signal(sig); err != nil && !errors.Is(err, os.ErrProcessDone) {
		_ = p.cmd.Process.Kill()
	}
	<-p.exited
}

// Exited returns a channel that is closed when the process has exited.
func (p *Process) Exited() <-chan struct{} { return p.exited }

// PID returns the process ID.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Output returns the last 64 KiB of the process's output.
func (p *Process) Output() string { return p.output.String() }

// command runs a command to completion and returns its output.
func command(name string, args ...string) (string, error) {
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return string(out), nil
}

// tail is a writer that keeps the last max bytes.
type tail struct {
	mu  sync.Mutex
	max int
	buf []byte
}

func (t *tail) Write(b []byte) (int, error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.buf = append(t.buf, b...)
	if over := len(t.buf) - t.max; over > 0 {
		t.buf = t.buf[:copy(t.buf, t.buf[over:])]
	}
	return len(b), nil
}

func (t *tail) String() string {
	t.mu.Lock()
	defer t.mu.Unlock()
	return string(t.buf)
}
