// Package porttest reserves ports for tests. Start with [Reserve].
//
// A test could listen on port 0, close the listener and use the port later, but in the meantime the kernel
// may give that port to another listener or connection. This package hands out ports below the kernel's
// ephemeral range, and no other test on the host gets the same port until the test ends.
package porttest

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"os"
	"runtime"
	"strconv"
	"syscall"
	"testing"
)

// Ports are taken from lowest to highest-1. If the kernel's ephemeral range starts below highest, they stop
// there instead, unless that would leave fewer than minCount.
const (
	lowest   = 12000
	highest  = 30000
	minCount = 1000
)

// Reserve returns a loopback address whose port is reserved until the test ends. The port is free for both
// TCP and UDP, on all of the host's addresses.
func Reserve(t testing.TB) string {
	t.Helper()
	return net.JoinHostPort("127.0.0.1", strconv.Itoa(Number(t)))
}

// Number is like Reserve but returns only the port.
func Number(t testing.TB) int {
	t.Helper()
	port, release, err := Claim()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(release)
	return port
}

// Claim is like Number for callers without a *testing.T. The port is reserved until release is called. It
// returns an error if no port is free.
func Claim() (port int, release func(), err error) {
	if runtime.GOOS != "linux" { // no abstract Unix sockets; see claim
		return checkFree(0)
	}
	below := firstEphemeralPort()
	if below < lowest+minCount {
		below = highest
	}
	n := min(highest, below) - lowest
	first := rand.IntN(n)
	for i := range n {
		if port, release, err = claim(lowest + (first+i)%n); err == nil {
			return port, release, nil
		}
	}
	return 0, nil, fmt.Errorf("none of the ports %d to %d is free: %w", lowest, lowest+n-1, err)
}

// claim reserves a port among all users of this package. It does so by listening on an abstract Unix socket,
// which the kernel closes when the process exits.
func claim(port int) (int, func(), error) {
	name, err := net.Listen("unix", fmt.Sprintf("@cistern-port-%d", port))
	if err != nil {
		return 0, nil, err
	}
	// A child process forked at this moment would inherit the port until it calls exec.
	syscall.ForkLock.RLock()
	_, _, err = checkFree(port)
	syscall.ForkLock.RUnlock()
	if err != nil {
		name.Close()
		return 0, nil, err
	}
	return port, func() { name.Close() }, nil
}

// checkFree checks that a port is free by binding and closing it. For port 0, the kernel chooses one.
func checkFree(port int) (int, func(), error) {
	tcp, err := net.Listen("tcp", fmt.Sprint(":", port))
	if err != nil {
		return 0, nil, err
	}
	port = tcp.Addr().(*net.TCPAddr).Port
	udp, err := net.ListenPacket("udp", fmt.Sprint(":", port))
	if err == nil {
		err = udp.Close()
	}
	return port, func() {}, errors.Join(err, tcp.Close())
}

// firstEphemeralPort returns the first port of the kernel's ephemeral range.
func firstEphemeralPort() (first int) {
	b, err := os.ReadFile("/proc/sys/net/ipv4/ip_local_port_range")
	if err == nil {
		_, err = fmt.Sscan(string(b), &first)
	}
	if err != nil {
		return highest
	}
	return first
}
