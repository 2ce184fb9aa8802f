// Package porttest reserves ports for tests. Begin with Reserve.
//
// A test could listen on port 0, close the listener, and use the port later. But meanwhile the kernel may give
// the port to another listener or connection. Ports of this package are below the kernel's range, and no other
// test on the machine gets them until the test ends.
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

// The ports of this package are lowest to highest-1. If the kernel's range begins below highest, they end there,
// unless fewer than countMin would be left.
const (
	lowest   = 12000
	highest  = 30000
	countMin = 1000
)

// Reserve returns a loopback address whose port is reserved until the test ends. The port is free for TCP and UDP, on
// all addresses of the machine.
func Reserve(t testing.TB) string {
	t.Helper()
	return net.JoinHostPort("127.0.0.1", strconv.Itoa(Number(t)))
}

// Number is Reserve, but returns only the port.
func Number(t testing.TB) int {
	t.Helper()
	port, release, err := Claim()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(release)
	return port
}

// Claim is Number for callers without a *testing.T. The port is reserved until they call release.
func Claim() (port int, release func(), err error) {
	if runtime.GOOS != "linux" { // no abstract Unix sockets: see claim
		return free(0)
	}
	below := kernelsFirst()
	if below < lowest+countMin {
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

// claim reserves a port among the users of this package. It listens on an abstract Unix socket, which the kernel
// closes when the process ends.
func claim(port int) (int, func(), error) {
	name, err := net.Listen("unix", fmt.Sprintf("@cistern-port-%d", port))
	if err != nil {
		return 0, nil, err
	}
	// A child process that is forked at this moment would inherit the port until it calls exec.
	syscall.ForkLock.RLock()
	_, _, err = free(port)
	syscall.ForkLock.RUnlock()
	if err != nil {
		name.Close()
		return 0, nil, err
	}
	return port, func() { name.Close() }, nil
}

// free binds a port and closes it again. For port 0, the kernel chooses one.
func free(port int) (int, func(), error) {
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

// kernelsFirst returns the first port of the kernel's range for port 0.
func kernelsFirst() (first int) {
	b, err := os.ReadFile("/proc/sys/net/ipv4/ip_local_port_range")
	if err == nil {
		_, err = fmt.Sscan(string(b), &first)
	}
	if err != nil {
		return highest
	}
	return first
}
