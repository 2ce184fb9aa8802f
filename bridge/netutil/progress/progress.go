// Package progress limits writes to the network by their progress, and not by their size. So a large message arrives over a
// slow link, and a connection whose peer has stopped still ends.
//
// Progress is measured in bytes that the peer has acknowledged. The return of a write comes too late: Linux wakes a writer only when a third of
// the send buffer is free. A write can't be repeated after a deadline either, since TLS fails for good then.
//
// [Of] also returns the kernel's other measurements of a connection, such as its packet counts.
package progress

import (
	"errors"
	"net"
	"sync"
	"syscall"
	"time"
)

// ErrStalled is the error of a write without progress.
var ErrStalled = errors.New("the peer has stopped reading, or the network has failed")

// BytesMin is the least number of bytes that count as progress of an incomplete packet from a client. It is more than the pings
// of a client whose packet has a wrong length.
const BytesMin = 1 << 10

// checks is the number of times that a write is checked within its timeout.
const checks = 10

// Write writes b to nc. See Watch.
func Write(nc net.Conn, b []byte, timeout time.Duration) (n int, err error) {
	err = Watch(nc, timeout, func() error {
		n, err = nc.Write(b)
		return err
	})
	return n, err
}

// Watch calls write, which writes to nc, and returns its error. If the peer acknowledges no byte for timeout, Watch interrupts
// write and returns ErrStalled; nc can't be written after that. A write deadline of nc holds, too. If there is no TCP socket
// of Linux below nc, timeout limits the whole call.
func Watch(nc net.Conn, timeout time.Duration, write func() error) error {
	w := &watchdog{nc: nc, interval: timeout / checks}
	w.mu.Lock()
	w.timer = time.AfterFunc(w.interval, w.check)
	w.mu.Unlock()
	err := write()
	w.mu.Lock()
	defer w.mu.Unlock()
	w.timer.Stop()
	w.isDone = true
	if w.unchanged == checks {
		return ErrStalled
	}
	return err
}

// watchdog checks one write.
type watchdog struct {
	nc       net.Conn
	interval time.Duration

	mu        sync.Mutex
	timer     *time.Timer
	acked     uint64 // at the last check
	unchanged int    // checks since acked has changed
	isDone    bool
}

func (w *watchdog) check() {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.isDone {
		return
	}
	w.unchanged++
	if acked := Of(w.nc).Acked; acked != w.acked {
		w.acked, w.unchanged = acked, 0
	}
	if w.unchanged == checks {
		w.nc.SetWriteDeadline(time.Unix(1, 0))
		return
	}
	w.timer.Reset(w.interval)
}

// State is the progress of a TCP connection.
type State struct {
	Acked      uint64    // bytes that the peer has acknowledged
	Pending    int       // written bytes that it has not acknowledged
	SentAt     time.Time // about when it last acknowledged bytes
	ReceivedAt time.Time // when its last bytes arrived

	Retransmits int // of the oldest unacknowledged packet

	// AwaitsAck is true if the peer owes an acknowledgment for pending bytes. A peer that has closed its receive
	// window owes none, as long as it responds to window probes.
	AwaitsAck bool
	AckAt     time.Time     // when the last acknowledgment arrived, even a duplicate
	Unsent    int           // the part of Pending that was never sent
	IsBlocked bool          // the peer's receive window holds Unsent back, and not the network
	Queueing  time.Duration // the smoothed round-trip time minus the shortest one

	Packets Packets
}

// Packets counts the packets of a TCP connection, with handshake, pure ACKs, keep-alive probes and retransmissions. It counts
// them as they are on the wire, also with segmentation offload. It is zero before Linux 4.2.
type Packets struct {
	Sent, Received uint32 // they wrap around
	ResentBytes    int64  // payload of the retransmissions
	HasTimestamps  bool   // each packet has the timestamp option of RFC 7323
}

// Of returns the progress of the TCP connection below nc. It returns the zero State without TCP, and outside Linux.
func Of(nc net.Conn) (s State) {
	if socket, _ := Socket(nc); socket != nil {
		_ = socket.Control(func(fd uintptr) { s = stateOf(int(fd)) }) // fails only if nc is closed
	}
	return s
}

// Socket returns the socket below nc, or nil. isPlain is true if that is nc itself, without layers like TLS.
func Socket(nc net.Conn) (socket syscall.RawConn, isPlain bool) {
	isPlain = true
	for {
		if tcp, ok := nc.(syscall.Conn); ok {
			raw, err := tcp.SyscallConn()
			if err != nil {
				return nil, false
			}
			return raw, isPlain
		}
		upper, ok := nc.(interface{ NetConn() net.Conn })
		if !ok {
			return nil, false
		}
		nc, isPlain = upper.NetConn(), false
	}
}
