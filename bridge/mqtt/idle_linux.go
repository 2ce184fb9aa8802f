package mqtt

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"

	"cistern/bridge/mqtt/packet"
)

// This file is the server's own poller. Go's poller can only wake a goroutine that is blocked in a Read, so each quiet
// client would need a goroutine and its stack, and most of a gateway's clients are quiet most of the time. Two
// simpler designs were built and measured:
//
//	                                             RSS with 10,000 idle clients
//	this poller                                   55 MiB
//	Go's poller in its place                      92 MiB
//	a plain reading goroutine per connection     155 MiB
//
// Go's poller saved 536 lines, but one client that waits for each ack took 40 % more CPU time, and a ping three times
// as much. With plain readers, a rush of backlogs also left messages unacknowledged.
//
// The full-stack simulator has no epoll, and neither have the tests on a net.Pipe, so their connections never go idle.
// After a change here or in tcp_linux.go, rely on these tests, which use real sockets:
//
//   - TestIdleConnections and TestSimultaneousSends: going idle, pings, and resuming
//   - TestIdleConnectionsExpire: the deadlines of idle connections
//   - TestBytesReadLate and TestLateHandshake: input that is read after its deadline
//   - TestRushIsThrottled and TestStalledClientsGiveUpTurns: going idle at the end of a turn, or in mid-packet
//   - TestWebSocketPausesWhileIdle: going idle in the middle of a WebSocket frame or a TLS record
//   - TestTCPConn: moving a socket into and out of Go's poller

// idle holds the connections of clients that are not sending anything. They have no goroutine, and a buffer
// only for an incomplete packet. A single goroutine waits for all of them with epoll. A connection gets a
// goroutine again when bytes arrive, its deadline passes, or it has to be closed.
type idle struct {
	startTime time.Time
	epoll     *os.File      // nil if there are no listeners, in which case connections never go idle
	fd        int           // epoll's descriptor
	done      chan struct{} // closed when run returns

	mu    sync.Mutex
	conns []idleConn    // by descriptor
	next  time.Duration // when expire runs next, since startTime; 0 if it is not scheduled
	timer *time.Timer   // calls expire; nil until the first deadline
}

type idleConn struct {
	conn     *conn         // nil if no idle connection has this descriptor
	deadline time.Duration // since idle.startTime; 0 for none
}

// minExpiryInterval is the minimum time between two scans for expired deadlines.
const minExpiryInterval = 50 * time.Millisecond

// open creates the epoll instance. It must be called before run.
func (i *idle) open() error {
	i.startTime = time.Now()
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return fmt.Errorf("mqtt: epoll: %w", err)
	}
	if err := unix.SetNonblock(fd, true); err != nil { // so that the Go runtime polls it
		unix.Close(fd)
		return fmt.Errorf("mqtt: epoll: %w", err)
	}
	i.epoll = os.NewFile(uintptr(fd), "epoll")
	i.fd = fd
	i.done = make(chan struct{})
	return nil
}

// close stops run. All connections must already be closed.
func (i *idle) close() {
	if i.epoll != nil {
		i.epoll.Close()
		<-i.done
	}
}

// The code below uses RawSyscall for system calls that never block. A regular system call wakes the Go
// runtime's monitor thread, which costs several times as much CPU time as handling a ping.

// run waits for events on the idle connections until close is called.
func (i *idle) run() {
	defer close(i.done)
	raw, err := i.epoll.SyscallConn()
	if err != nil {
		return
	}
	events := make([]unix.EpollEvent, 128)
	s := newSocketWriter()
	_ = raw.Read(func(fd uintptr) (done bool) {
		for {
			n, _, err := unix.RawSyscall6(unix.SYS_EPOLL_PWAIT, fd, uintptr(unsafe.Pointer(&events[0])), uintptr(len(events)), 0, 0, 0)
			if err != 0 {
				n = 0
			}
			i.resume(events[:n], s)
			if int(n) < len(events) && err != unix.EINTR {
				return false // the runtime waits for the next event
			}
		}
	})
}

// resume queues each readable connection for a turn. It responds to a PINGREQ itself and leaves that
// connection idle, because with thousands of clients, waking a thread for every ping would dominate CPU
// usage.
func (i *idle) resume(events []unix.EpollEvent, s *socketWriter) {
	for _, e := range events {
		i.mu.Lock()
		c := i.take(int(e.Fd))
		i.mu.Unlock()
		if c != nil && !(c.handleIdlePing(s) && i.add(c, c.deadline())) {
			c.queueTurn()
		}
	}
}

// handleIdlePing responds to a PINGREQ. It returns false if anything else has arrived. The caller must own c.
func (c *conn) handleIdlePing(s *socketWriter) bool {
	if !c.plainTCP || c.router == nil || c.in.Buffered() > 0 {
		return false
	}
	var b [3]byte
	onlyPing := c.read(b[:], unix.MSG_PEEK, len(pingreq)) && string(b[:2]) == pingreq
	if !onlyPing {
		return false
	}
	c.mu.Lock()
	if c.output.writing || c.ended.Load() {
		c.mu.Unlock()
		return false
	}
	c.output.writing = true
	c.respondLocked(packet.AppendPingresp)
	c.mu.Unlock()
	c.read(b[:2], 0, len(pingreq))
	c.s.count.packetsIn.Inc()
	c.s.count.bytesIn.Add(len(pingreq))
	now := time.Now()
	c.markIfOverdue(now)
	c.clock.lastRead = now
	c.activity.update(now.Sub(c.s.startTime))
	c.writeNow(s)
	return true
}

// hasLateInput reports whether bytes have arrived that the gateway has been too overloaded to read, for example
// after a power failure. If so, they count as having been read now.
func (c *conn) hasLateInput(now time.Time) bool {
	var b [1]byte
	if c.socket == nil || !c.read(b[:], unix.MSG_PEEK, len(b)) {
		return false
	}
	if e := tlsConnOf(c.net); e != nil && e.failed {
		return false
	}
	c.markIfOverdue(now)
	k := &c.clock
	k.lastRead = now
	k.idleAt = now.Add(idleAfter)
	if !k.handshakeDeadline.IsZero() {
		k.handshakeDeadline = now.Add(time.Second)
	}
	return true
}

// unreadSize returns the number of bytes waiting in the socket, or 0 if it is closed. It may be called from any
// goroutine.
func (c *conn) unreadSize() int {
	var n int32
	if c.socket != nil {
		_ = c.socket.Control(func(fd uintptr) {
			_, _, _ = unix.RawSyscall(unix.SYS_IOCTL, fd, unix.SIOCINQ, uintptr(unsafe.Pointer(&n)))
		})
	}
	return int(n)
}

const pingreq = "\xc0\x00"

// read reads into b with recvfrom, and reports whether it got want bytes. It never blocks.
func (c *conn) read(b []byte, flags, want int) bool {
	ok := false
	_ = c.socket.Control(func(fd uintptr) {
		n, _, err := unix.RawSyscall6(unix.SYS_RECVFROM, fd, uintptr(unsafe.Pointer(&b[0])), uintptr(len(b)), uintptr(flags|unix.MSG_DONTWAIT), 0, 0)
		ok = err == 0 && int(n) == want
	})
	return ok
}

// add makes c idle. It returns false if c cannot go idle right now. If it returns true, c belongs to another
// goroutine, which may already be running.
func (i *idle) add(c *conn, deadline time.Time) (added bool) {
	if c.socket == nil || i.epoll == nil {
		return false
	}
	at := time.Duration(0)
	if !deadline.IsZero() {
		at = max(1, deadline.Sub(i.startTime))
	}
	if t := tcpOf(c.net); t != nil {
		t.detach(i.fd)
	}
	// The descriptor cannot be closed during Control, so it cannot be reused for another connection.
	err := c.socket.Control(func(descriptor uintptr) {
		fd := int(descriptor)
		i.put(fd, idleConn{c, at})
		if i.watch(fd) == nil && c.checkStop() == nil && !c.hasDueSubscriptions() {
			added = true
			return
		}
		added = !i.remove(c) // if remove returns false, another goroutine owns c
	})
	return added && err == nil
}

// watch requests a one-shot epoll event for when fd becomes readable.
func (i *idle) watch(fd int) error {
	e := unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLRDHUP | unix.EPOLLONESHOT, Fd: int32(fd)}
	err := unix.EpollCtl(i.fd, unix.EPOLL_CTL_MOD, fd, &e)
	if errors.Is(err, unix.ENOENT) {
		err = unix.EpollCtl(i.fd, unix.EPOLL_CTL_ADD, fd, &e)
	}
	return err
}

func (i *idle) put(fd int, e idleConn) {
	i.mu.Lock()
	defer i.mu.Unlock()
	for len(i.conns) <= fd {
		i.conns = append(i.conns, idleConn{})
	}
	i.conns[fd] = e
	e.conn.descriptor = int32(fd)
	i.schedule(e.deadline)
}

// take removes and returns the idle connection with descriptor fd, or nil. mu must be held.
func (i *idle) take(fd int) *conn {
	if fd >= len(i.conns) {
		return nil
	}
	c := i.conns[fd].conn
	i.conns[fd] = idleConn{}
	return c
}

// remove removes c from the idle connections, and reports whether it was idle.
func (i *idle) remove(c *conn) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	fd := int(c.descriptor)
	if fd >= len(i.conns) || i.conns[fd].conn != c {
		return false
	}
	i.take(fd)
	return true
}

// wake passes c to the workers if c is idle.
func (i *idle) wake(c *conn) {
	if i.remove(c) {
		c.queueClose()
	}
}

// schedule arms the timer for a deadline. mu must be held.
func (i *idle) schedule(at time.Duration) {
	if at == 0 || (i.next != 0 && i.next <= at) {
		return
	}
	now := time.Since(i.startTime)
	i.next = max(at, now+minExpiryInterval)
	if i.timer == nil {
		i.timer = time.AfterFunc(i.next-now, i.expire)
	} else {
		i.timer.Reset(i.next - now)
	}
}

// expire passes each connection that has reached its deadline to the workers.
func (i *idle) expire() {
	now := time.Since(i.startTime)
	var due []*conn
	i.mu.Lock()
	first := time.Duration(0)
	for fd, e := range i.conns {
		switch {
		case e.conn == nil || e.deadline == 0:
		case e.deadline <= now:
			due = append(due, e.conn)
			i.conns[fd] = idleConn{}
		case first == 0 || e.deadline < first:
			first = e.deadline
		}
	}
	i.next = 0
	i.schedule(first)
	i.mu.Unlock()
	for _, c := range due {
		c.queueClose()
	}
}
