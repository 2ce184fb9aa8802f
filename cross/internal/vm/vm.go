// Package vm runs emulated machines (qemu-system-aarch64) with the Raspberry Pi's kernel.
//
// A machine is a child process. Tests can wait for lines on its serial console and find out why it stopped. A
// reset also stops the machine.
package vm

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"sync"

	"cistern/cross/internal/rig"
)

// emulator is the name of the QEMU binary, which is in the Debian package qemu-system-arm.
const emulator = "qemu-system-aarch64"

// KernelDir returns the directory that holds vmlinuz and the device trees. The go command downloads it if
// necessary.
func KernelDir(ctx context.Context) (string, error) {
	download := `cd "$(go list -f {{.Dir}} cistern/cross/internal/vm)/kernel" && GOWORK=off go mod download -json github.com/gokrazy/kernel.rpi`
	out, err := exec.CommandContext(ctx, "sh", "-c", download).Output()
	if err != nil {
		return "", fmt.Errorf("%s: %w\n%s", download, err, out)
	}
	var module struct{ Dir string }
	err = json.Unmarshal(out, &module)
	return module.Dir, err
}

// VM is a single machine, from power-on until it stops.
type VM struct {
	cmd     *exec.Cmd
	monitor io.WriteCloser // the emulator's stdin, for QMP commands
	console *console       // the machine's serial console
	stderr  *console       // the emulator's stderr
	forward map[int]string

	mu         sync.Mutex
	stopReason StopReason
	stopped    chan struct{}
}

// StopReason is the reason that a machine stopped.
type StopReason string

// Reasons for a machine to stop. Killed is also used if the emulator did not report a reason.
const (
	Killed    StopReason = "killed"
	Reset     StopReason = "reset by the guest"
	PoweredOn StopReason = "still on"
	PowerOff  StopReason = "switched off by the guest"
	Panicked  StopReason = "panicked"
)

// Start starts a machine. It runs until ctx is canceled, Kill is called, or the guest resets or powers off.
func Start(ctx context.Context, c Config) (*VM, error) {
	if err := c.complete(); err != nil {
		return nil, err
	}
	v := &VM{
		console:    newConsole(),
		stderr:     newConsole(),
		forward:    c.Forward,
		stopReason: PoweredOn,
		stopped:    make(chan struct{}),
	}
	v.cmd = exec.CommandContext(ctx, emulator, c.arguments()...)
	v.cmd.Stderr = v.stderr
	v.cmd.SysProcAttr = rig.ChildAttributes()
	if err := v.run(); err != nil {
		return nil, err
	}
	return v, nil
}

// run starts the emulator. The serial console is file descriptor 3. QMP, the monitor protocol, uses stdin and
// stdout.
func (v *VM) run() error {
	commands, err := v.cmd.StdinPipe()
	if err != nil {
		return err
	}
	events, err := v.cmd.StdoutPipe()
	if err != nil {
		return err
	}
	serial, other, err := os.Pipe()
	if err != nil {
		return err
	}
	v.monitor = commands
	v.cmd.ExtraFiles = []*os.File{other}
	err = v.cmd.Start()
	other.Close()
	if err != nil {
		serial.Close()
		if errors.Is(err, exec.ErrNotFound) {
			return fmt.Errorf("vm: %s is not installed; on Debian: apt-get install qemu-system-arm", emulator)
		}
		return fmt.Errorf("vm: starting %s: %w", emulator, err)
	}
	if _, err := io.WriteString(commands, greeting); err != nil {
		v.stderr.addLine("vm: cannot send commands to the emulator: " + err.Error())
	}
	go v.wait(events, serial)
	return nil
}

// wait reads the emulator's output until the process exits, and then marks the machine as stopped.
func (v *VM) wait(events, serial io.ReadCloser) {
	var reading sync.WaitGroup
	reading.Go(func() { _, _ = io.Copy(v.console, serial) })
	reading.Go(func() { readEvents(events, v.setStopReason) })
	reading.Wait() // both pipes close when the process exits
	serial.Close()
	err := v.cmd.Wait()
	v.mu.Lock()
	if v.stopReason == PoweredOn {
		v.stopReason = Killed
		v.stderr.addLine(fmt.Sprint("vm: the emulator exited: ", err))
	}
	v.mu.Unlock()
	v.console.close()
	close(v.stopped)
}

// setStopReason records why the machine stopped. Only the first reason is kept.
func (v *VM) setStopReason(e StopReason) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.stopReason == PoweredOn {
		v.stopReason = e
	}
}

// Kill terminates the emulator and waits for it to exit. This does not simulate a power cut, because writes
// that the guest has not flushed are still in the host's cache. For a power cut, call nbd.Card.PowerCut
// first.
func (v *VM) Kill() {
	_ = v.cmd.Process.Kill() // an error means that the process has already exited
	<-v.stopped
}

// Stopped returns a channel that is closed when the machine stops.
func (v *VM) Stopped() <-chan struct{} { return v.stopped }

// Reason returns the reason the machine stopped, or PoweredOn while it is running.
func (v *VM) Reason() StopReason {
	v.mu.Lock()
	defer v.mu.Unlock()
	return v.stopReason
}

// AwaitStop waits for the machine to stop and returns the reason. If ctx is done first, the error includes the
// machine's most recent output.
func (v *VM) AwaitStop(ctx context.Context) (StopReason, error) {
	select {
	case <-v.stopped:
		return v.Reason(), nil
	case <-ctx.Done():
		return PoweredOn, fmt.Errorf("vm: the machine is still on: %w\n%s", context.Cause(ctx), v.Tail())
	}
}

// Await waits for a console line that contains text, and returns the first such line. An error includes the
// machine's most recent output.
func (v *VM) Await(ctx context.Context, text string) (string, error) {
	line, err := v.console.await(ctx, text)
	if err != nil {
		return "", fmt.Errorf("vm: no line with %q on the console: %w\n%s", text, err, v.Tail())
	}
	return line, nil
}

// Tail returns the most recent output of the machine and the emulator, for use in test failures.
func (v *VM) Tail() string {
	return fmt.Sprintf("--- last output of the machine (pid %d, %s):\n%s\n--- last output of the emulator:\n%s",
		v.PID(), v.Reason(), v.console.tail(tailBytes), v.stderr.tail(tailBytes))
}

// Address returns the host address that is forwarded to the given guest port.
func (v *VM) Address(port int) string { return v.forward[port] }

// PID returns the emulator's process ID.
func (v *VM) PID() int { return v.cmd.Process.Pid }

// PressPowerButton presses the machine's power button. The guest decides how to react.
func (v *VM) PressPowerButton() error { return v.command("system_powerdown") }

func (v *VM) command(name string) error {
	if _, err := fmt.Fprintf(v.monitor, "{\"execute\":%q}\n", name); err != nil {
		return fmt.Errorf("vm: %s: %w", name, err)
	}
	return nil
}
