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

// idle has the connections of silent clients. They have neither a goroutine nor a buffer. One goroutine waits for all of them
// with epoll. A connection gets a goroutine again when bytes have arrived, when its deadline has passed, or when it has to end.
type idle struct {
	began time.Time
	epoll *os.File      // nil without listeners; then connections don't become idle
	fd    int           // of epoll
	ended chan struct{} // closed when run has ended

	mu    sync.Mutex
	conns []idleConn    // by descriptor
	next  time.Duration // time of the next expire, since began; 0 if none is planned
	timer *time.Timer   // calls expire; nil until the first deadline
}

type idleConn struct {
	conn     *conn         // nil if no idle connection has this descriptor
	deadline time.Duration // since began; 0 for none
}

// expiryPause is the least time between two searches for passed deadlines.
const expiryPause = 50 * time.Millisecond

// open creates the epoll instance. Then call run.
func (i *idle) open() error {
	i.began = time.Now()
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return fmt.Errorf("mqtt: epoll: %w", err)
	}
	if err := unix.SetNonblock(fd, true); err != nil { // so that the Go runtime waits for it
		unix.Close(fd)
		return fmt.Errorf("mqtt: epoll: %w", err)
	}
	i.epoll, i.fd, i.ended = os.NewFile(uintptr(fd), "epoll"), fd, make(chan struct{})
	return nil
}

// close ends run. The caller has ended all connections.
func (i *idle) close() {
	if i.epoll != nil {
		i.epoll.Close()
		<-i.ended
	}
}

// System calls that never wait are made with RawSyscall below. For other system calls the Go runtime starts its monitor thread,
// which uses several times as much processor time as a ping.

// run waits for events of the idle connections until close is called.
func (i *idle) run() {
	defer close(i.ended)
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

// resume passes each connection with bytes to read to the workers. It answers a PINGREQ itself, and the connection stays idle:
// with thousands of clients, a thread woken for each ping would use most of the processor time.
func (i *idle) resume(events []unix.EpollEvent, s *socketWriter) {
	for _, e := range events {
		i.mu.Lock()
		c := i.take(int(e.Fd))
		i.mu.Unlock()
		if c != nil && !(c.respondPing(s) && i.add(c, c.deadline())) {
			c.s.workers.Go(c.serve)
		}
	}
}

// respondPing answers a PINGREQ. It returns false if other bytes have arrived. c belongs to the caller.
func (c *conn) respondPing(s *socketWriter) bool {
	var b [3]byte
	if !c.isPlain || c.router == nil || !c.read(b[:], unix.MSG_PEEK, len(pingreq)) || string(b[:2]) != pingreq {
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
	c.noteOverdue(now)
	c.clock.lastRead = now
	c.activity.update(now.Sub(c.s.began))
	c.writeAtOnce(s)
	return true
}

// isLate reports whether bytes have arrived that were not read yet, because the gateway is overloaded, for instance after a
// power cut. They count as read now.
func (c *conn) isLate(now time.Time) bool {
	var b [1]byte
	if c.socket == nil || !c.read(b[:], unix.MSG_PEEK, len(b)) {
		return false
	}
	if e := encryptedOf(c.net); e != nil && e.failed {
		return false
	}
	c.noteOverdue(now)
	k := &c.clock
	k.lastRead, k.idleAt = now, now.Add(idleAfter)
	if !k.handshakeEnd.IsZero() {
		k.handshakeEnd = now.Add(time.Second)
	}
	return true
}

const pingreq = "\xc0\x00"

// read reads into b with recvfrom, and reports whether it got want bytes. It never waits.
func (c *conn) read(b []byte, flags, want int) bool {
	isThere := false
	_ = c.socket.Control(func(fd uintptr) {
		n, _, err := unix.RawSyscall6(unix.SYS_RECVFROM, fd, uintptr(unsafe.Pointer(&b[0])), uintptr(len(b)), uintptr(flags|unix.MSG_DONTWAIT), 0, 0)
		isThere = err == 0 && int(n) == want
	})
	return isThere
}

// add makes c idle. It returns false if c can't be idle now. If it returns true, c belongs to another goroutine, which may run
// already.
func (i *idle) add(c *conn, deadline time.Time) (added bool) {
	if c.socket == nil || i.epoll == nil {
		return false
	}
	at := time.Duration(0)
	if !deadline.IsZero() {
		at = max(1, deadline.Sub(i.began))
	}
	if t := tcpOf(c.net); t != nil {
		t.detach(i.fd)
	}
	// During Control the descriptor can't be closed, and so not be used for another connection.
	err := c.socket.Control(func(descriptor uintptr) {
		fd := int(descriptor)
		i.put(fd, idleConn{c, at})
		if i.watch(fd) == nil && c.checkStop() == nil {
			added = true
			return
		}
		added = !i.remove(c) // if remove returns false, another goroutine has c
	})
	return added && err == nil
}

// watch requests one epoll event for the time when fd can be read.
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

// take removes and returns the idle connection with a descriptor, or nil. mu is held.
func (i *idle) take(fd int) *conn {
	if fd >= len(i.conns) {
		return nil
	}
	c := i.conns[fd].conn
	i.conns[fd] = idleConn{}
	return c
}

// remove removes c from the idle connections, and reports whether it was one.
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
		c.s.workers.Go(c.serve)
	}
}

// schedule sets the timer for a deadline. mu is held.
func (i *idle) schedule(at time.Duration) {
	if at == 0 || i.next != 0 && i.next <= at {
		return
	}
	now := time.Since(i.began)
	i.next = max(at, now+expiryPause)
	if i.timer == nil {
		i.timer = time.AfterFunc(i.next-now, i.expire)
	} else {
		i.timer.Reset(i.next - now)
	}
}

// expire passes each connection that has reached its deadline to the workers.
func (i *idle) expire() {
	now := time.Since(i.began)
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
		c.s.workers.Go(c.serve)
	}
}
