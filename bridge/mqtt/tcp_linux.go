package mqtt

import (
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"cistern/bridge/netutil/progress"
)

// tcpConn is a TCP connection that is just a file descriptor until a Read or Write has to block. It then
// registers the descriptor with the Go runtime's poller, until detach is called. A net.TCPConn, by contrast,
// is always registered, which costs 800 bytes.
type tcpConn struct {
	remote netip.AddrPort
	writes atomic.Int32 // number of Write calls using file

	mu                          sync.RWMutex // read-locked while fd is in use
	fd                          int          // -1 after Close
	file                        *os.File     // owns fd; nil while fd is not registered with the poller
	readDeadline, writeDeadline time.Time    // zero for no deadline
}

// newTCPConn converts nc to a tcpConn and closes nc. If that fails, for example because no descriptor is
// free, it returns nc.
func newTCPConn(nc net.Conn) net.Conn {
	tcp, ok := nc.(*net.TCPConn)
	if !ok {
		return nc
	}
	raw, err := tcp.SyscallConn()
	if err != nil {
		return nc
	}
	fd := -1
	_ = raw.Control(func(old uintptr) { fd, err = unix.FcntlInt(old, unix.F_DUPFD_CLOEXEC, 0) })
	if fd < 0 || err != nil {
		return nc
	}
	remote, _ := tcp.RemoteAddr().(*net.TCPAddr)
	tcp.Close()
	return &tcpConn{remote: remote.AddrPort(), fd: fd}
}

// tcpOf returns the tcpConn underneath any TLS and WebSocket layers, or nil.
func tcpOf(nc net.Conn) *tcpConn {
	if upper, ok := nc.(interface{ NetConn() net.Conn }); ok {
		return tcpOf(upper.NetConn())
	}
	t, _ := nc.(*tcpConn)
	return t
}

// attach returns a file on which calls can block. After Close it returns a nil file, whose methods fail.
func (t *tcpConn) attach() *os.File {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.file == nil && t.fd >= 0 {
		t.file = os.NewFile(uintptr(t.fd), "tcp")
		t.file.SetReadDeadline(t.readDeadline)
		t.file.SetWriteDeadline(t.writeDeadline)
	}
	return t.file
}

// detach unregisters the connection from the poller, unless a Write is blocked. No Read may be in progress.
// An os.File cannot give up its descriptor, so the connection gets a duplicate, and the old descriptor is
// removed from the epoll instance.
func (t *tcpConn) detach(epoll int) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.file == nil || t.writes.Load() > 0 {
		return
	}
	fd, err := unix.FcntlInt(uintptr(t.fd), unix.F_DUPFD_CLOEXEC, 0)
	if err != nil {
		return
	}
	_ = unix.EpollCtl(epoll, unix.EPOLL_CTL_DEL, t.fd, nil) // fails if the connection has never been idle
	t.file.Close()
	t.fd = fd
	t.file = nil
}

// try makes a nonblocking system call, unless the connection is registered with the poller. It returns EAGAIN
// if the caller must continue with the file.
func (t *tcpConn) try(call func(int, []byte) (int, error), b []byte, deadline *time.Time) (n int, file *os.File, err error) {
	t.mu.RLock()
	defer t.mu.RUnlock()
	switch {
	case t.fd < 0:
		return 0, nil, net.ErrClosed
	case t.file != nil:
		return 0, t.file, unix.EAGAIN
	case !deadline.IsZero() && time.Until(*deadline) <= 0:
		return 0, nil, os.ErrDeadlineExceeded
	}
	n, err = call(t.fd, b)
	return max(n, 0), nil, err
}

func (t *tcpConn) Read(b []byte) (int, error) {
	n, file, err := t.try(syscall.Read, b, &t.readDeadline)
	if err == unix.EAGAIN {
		if file == nil {
			file = t.attach()
		}
		n, err = file.Read(b)
	}
	readNothing := n == 0 && len(b) > 0
	if readNothing && (err == nil || err == io.EOF) {
		return 0, io.EOF
	}
	return n, netError("read", err)
}

func (t *tcpConn) Write(b []byte) (int, error) {
	t.writes.Add(1)
	defer t.writes.Add(-1)
	n, file, err := t.try(syscall.Write, b, &t.writeDeadline)
	if err == unix.EAGAIN || (err == nil && n < len(b)) {
		if file == nil {
			file = t.attach()
		}
		sent := n
		n, err = file.Write(b[sent:])
		n += sent
	}
	return n, netError("write", err)
}

// netError wraps err the way package net would. It returns nil if err is nil.
func netError(op string, err error) error {
	if err == nil {
		return nil
	}
	if pathErr, ok := err.(*os.PathError); ok {
		err = pathErr.Err
	}
	if err == os.ErrClosed || err == os.ErrInvalid {
		err = net.ErrClosed
	}
	return &net.OpError{Op: op, Net: "tcp", Err: err}
}

func (t *tcpConn) Close() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	fd := t.fd
	file := t.file
	t.fd = -1
	t.file = nil
	switch {
	case fd < 0:
		return net.ErrClosed
	case file != nil:
		return file.Close()
	}
	return unix.Close(fd)
}

// CloseWrite shuts down the sending side of the connection.
func (t *tcpConn) CloseWrite() error {
	t.mu.RLock()
	defer t.mu.RUnlock()
	return unix.Shutdown(t.fd, unix.SHUT_WR)
}

func (t *tcpConn) SetDeadline(deadline time.Time) error {
	return errors.Join(t.SetReadDeadline(deadline), t.SetWriteDeadline(deadline))
}

func (t *tcpConn) SetReadDeadline(deadline time.Time) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.readDeadline = deadline
	if t.file == nil {
		return nil
	}
	return t.file.SetReadDeadline(deadline)
}

func (t *tcpConn) SetWriteDeadline(deadline time.Time) error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.writeDeadline = deadline
	if t.file == nil {
		return nil
	}
	return t.file.SetWriteDeadline(deadline)
}

func (t *tcpConn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(t.remote) }

// LocalAddr queries the kernel each time, because the address is rarely needed. After Close it returns an
// empty address.
func (t *tcpConn) LocalAddr() net.Addr {
	t.mu.RLock()
	defer t.mu.RUnlock()
	switch local, _ := unix.Getsockname(t.fd); a := local.(type) {
	case *unix.SockaddrInet4:
		return &net.TCPAddr{IP: a.Addr[:], Port: a.Port}
	case *unix.SockaddrInet6:
		return &net.TCPAddr{IP: a.Addr[:], Port: a.Port}
	}
	return &net.TCPAddr{}
}

// SyscallConn implements syscall.Conn. Only Control is supported.
func (t *tcpConn) SyscallConn() (syscall.RawConn, error) { return (*rawTCP)(t), nil }

type rawTCP tcpConn

func (t *rawTCP) Control(f func(fd uintptr)) error {
	t.mu.RLock()
	defer t.mu.RUnlock()
	if t.fd < 0 {
		return net.ErrClosed
	}
	f(uintptr(t.fd))
	return nil
}

func (*rawTCP) Read(func(uintptr) bool) error  { return errors.ErrUnsupported }
func (*rawTCP) Write(func(uintptr) bool) error { return errors.ErrUnsupported }

// maxUnsentBytes limits how much unsent data the kernel buffers for a slow client. The default is up to 4 MiB
// per client, which is not covered by any of the server's limits, and delays the client's acks. Bytes already
// in flight are not limited.
const maxUnsentBytes = 64 << 10

// limitUnsent applies maxUnsentBytes. Errors are ignored, since the connection also works without the limit.
func limitUnsent(nc net.Conn) {
	if socket, _ := progress.Socket(nc); socket != nil {
		_ = socket.Control(func(fd uintptr) {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsentBytes)
		})
	}
}

// discardOnClose sets whether closing the socket resets the connection and discards unsent bytes. This also
// applies if the process dies. Errors are ignored, since they mean that the socket is already closed.
func discardOnClose(nc net.Conn, discards bool) {
	var linger unix.Linger
	if discards {
		linger.Onoff = 1
	}
	if socket, _ := progress.Socket(nc); socket != nil {
		_ = socket.Control(func(fd uintptr) { _ = unix.SetsockoptLinger(int(fd), unix.SOL_SOCKET, unix.SO_LINGER, &linger) })
	}
}

// writeTo uses RawSyscall to hide the system call, which never blocks, from the Go scheduler. At thousands of
// calls per second, the scheduler would otherwise keep starting other threads.
func (s *socketWriter) writeTo(fd uintptr) {
	for {
		n, _, err := syscall.RawSyscall(syscall.SYS_WRITE, fd, uintptr(unsafe.Pointer(&s.b[0])), uintptr(len(s.b)))
		if errors.Is(err, syscall.EINTR) {
			continue
		}
		if err == 0 {
			s.n = int(n)
		}
		return
	}
}
