package overlay

import (
	"context"
	"net"
	"net/netip"
	"time"
)

// Dir is the working directory, by a name that is the same in each run. A [Process] sees no files outside it.
const Dir = "/proc/self/cwd"

// Epoch is the time at which a run starts. The year 2000 of an ordinary bubble would look like a clock that was never set.
var Epoch = time.Now()

// Process is a group of goroutines that stands for a process on another host. The goroutines and timer functions that
// they start belong to it too.
type Process interface {
	// Go starts a goroutine in the process.
	Go(func())
	// Stop is SIGSTOP. It takes effect when virtual time next advances, so that no goroutine is caught in a short critical
	// section that other processes share.
	Stop()
	// Continue is SIGCONT.
	Continue()
}

// Host is what a [Process] runs on. Its methods are called by the process's goroutines.
type Host interface {
	// ClockError returns how far the wall clock is ahead. The monotonic clock is always right.
	ClockError() time.Duration
	// Flush replaces fsync and fdatasync.
	Flush()
	// Listen and Dial replace the kernel's sockets.
	Listen(net.Addr) (Socket, error)
	Dial(context.Context, net.Addr) (Socket, error)
	// Tap receives the values of an edit made by [Tap].
	Tap(values ...any)
}

// Socket is underneath a connection or a listener of package net. It has no descriptor and no options. Only IPv4 is supported.
type Socket interface {
	net.Conn
	CloseWrite() error
	Accept() (net.Conn, error) // returns a Socket
	ReadFrom(b []byte) (int, netip.AddrPort, error)
	WriteTo(b []byte, to netip.AddrPort) (int, error)
}

// These are nil except in a binary from [Build].
var (
	// NewProcess returns a process without goroutines.
	NewProcess func(Host) Process
	// CurrentHost returns the host of the calling goroutine, which must belong to a process.
	CurrentHost func() Host
)
