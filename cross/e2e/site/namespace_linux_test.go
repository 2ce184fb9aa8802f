package site

import (
	"context"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strings"

	"golang.org/x/sys/unix"
)

// namespaces is the directory of named network namespaces.
const namespaces = "/run/netns"

// namespace is a named network namespace.
type namespace struct{ name string }

func newNamespace(name string) (*namespace, error) {
	if err := run("", "ip", "netns", "add", name); err != nil {
		return nil, err
	}
	n := &namespace{name}
	// IPv6 sends unsolicited packets, which would disturb the measurement of an idle site.
	err := run("", "ip", "netns", "exec", name, "sh", "-c", "echo 1 >/proc/sys/net/ipv6/conf/all/disable_ipv6; echo 1 >/proc/sys/net/ipv6/conf/default/disable_ipv6")
	if err == nil {
		err = run("", "ip", "-n", name, "link", "set", "lo", "up")
	}
	if err != nil {
		n.remove()
		return nil, err
	}
	return n, nil
}

// commandPrefix returns the beginning of a command line that runs in the namespace.
func (n *namespace) commandPrefix() []string { return []string{"ip", "netns", "exec", n.name} }

// remove deletes the name. The kernel removes the namespace once its last process has exited.
func (n *namespace) remove() { _ = run("", "ip", "netns", "del", n.name) }

// do calls f on a thread that is in the namespace. A socket that f opens stays in the
// namespace.
func (n *namespace) do(f func() error) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	old, err := os.Open(fmt.Sprintf("/proc/self/task/%d/ns/net", unix.Gettid()))
	if err != nil {
		return err
	}
	defer old.Close()
	target, err := os.Open(filepath.Join(namespaces, n.name))
	if err != nil {
		return err
	}
	defer target.Close()
	if err := unix.Setns(int(target.Fd()), unix.CLONE_NEWNET); err != nil {
		return os.NewSyscallError("setns", err)
	}
	defer func() {
		if err := unix.Setns(int(old.Fd()), unix.CLONE_NEWNET); err != nil {
			panic(err) // other goroutines would run on this thread, in the wrong namespace
		}
	}()
	return f()
}

// dial connects from the namespace to an IP address and port.
func (n *namespace) dial(ctx context.Context, address string) (c net.Conn, err error) {
	err = n.do(func() error {
		c, err = new(net.Dialer).DialContext(ctx, "tcp", address)
		return err
	})
	return c, err
}

func (n *namespace) listen(address string) (l net.Listener, err error) {
	err = n.do(func() error {
		l, err = net.Listen("tcp4", address)
		return err
	})
	return l, err
}

// run runs a program with this standard input.
func run(input, name string, args ...string) error {
	_, err := output(input, name, args...)
	return err
}

func output(input, name string, args ...string) (string, error) {
	c := exec.Command(name, args...)
	c.Stdin = strings.NewReader(input)
	out, err := c.CombinedOutput()
	if err != nil {
		return "", fmt.Errorf("%s %s: %w: %s", name, strings.Join(args, " "), err, strings.TrimSpace(string(out)))
	}
	return string(out), nil
}
