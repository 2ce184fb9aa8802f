package rig

import (
	"bytes"
	"io"
	"sync"
	"sync/atomic"
	"time"
)

// Link describes the network that an [Uplink] simulates. The zero value is as fast as loopback.
//
// A new connection spends one round trip on the TCP handshake. Slow start, packet loss, and the overhead of
// TCP and IP headers are not simulated.
type Link struct {
	RoundTrip     time.Duration
	BitsPerSecond int // in each direction, shared by all connections; 0 is unlimited
}

// The links used in the reference workload.
var (
	LTE       = Link{RoundTrip: 100 * time.Millisecond, BitsPerSecond: 5_000_000}
	Satellite = Link{RoundTrip: 600 * time.Millisecond, BitsPerSecond: 256_000}
)

const (
	modemBytes   = 64 << 10 // size of the modem's send queue; senders block while it is full
	maxInTransit = 16 << 10 // packets per connection and direction
)

// transmitTime returns how long n bytes occupy the link.
func (l Link) transmitTime(n int) time.Duration {
	if l.BitsPerSecond == 0 {
		return 0
	}
	return time.Duration(n) * 8 * time.Second / time.Duration(l.BitsPerSecond)
}

// packetBytes returns how many bytes are delivered at a time: the amount that the link carries in 10 ms,
// within bounds. Realistic packet sizes would need too many timers on a fast link.
func (l Link) packetBytes() int {
	if l.BitsPerSecond == 0 {
		return modemBytes
	}
	return max(512, min(8<<10, l.BitsPerSecond/8/100))
}

// modem is one direction of a link. All connections share its queue.
type modem struct {
	delivered atomic.Int64 // bytes

	mu     sync.Mutex
	link   Link
	freeAt time.Time // when all queued bytes have been transmitted
}

// reset sets the link and empties the queue.
func (m *modem) reset(l Link) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.link = l
	m.freeAt = time.Time{}
}

func (m *modem) currentLink() Link {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.link
}

// enqueue reserves the link for n bytes. It returns the time at which they arrive at the far end and the time
// at which the queue has space for more. Both are computed from the schedule, so a timer that fires late does
// not cost any bandwidth.
func (m *modem) enqueue(n int) (arrival, writableAt time.Time) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if now := time.Now(); m.freeAt.Before(now) {
		m.freeAt = now
	}
	m.freeAt = m.freeAt.Add(m.link.transmitTime(n))
	return m.freeAt.Add(m.link.RoundTrip / 2), m.freeAt.Add(-m.link.transmitTime(modemBytes))
}

// packet is data in transit.
type packet struct {
	data    []byte
	arrival time.Time
}

// carry copies one direction of a connection over the link. It returns when from is exhausted and all of its
// data has arrived, when a write fails, or when cut is closed.
func (m *modem) carry(to io.Writer, from io.ReadCloser, cut <-chan struct{}) {
	buf := make([]byte, modemBytes)
	for {
		n, err := from.Read(buf)
		if m.currentLink() != (Link{}) {
			m.carryDelayed(to, from, bytes.Clone(buf[:n]), cut)
			return
		}
		if m.deliver(to, buf[:n]) != nil || err != nil {
			return
		}
	}
}

// carryDelayed takes over from carry once a link is being simulated. first holds the data that carry has
// already read.
func (m *modem) carryDelayed(to io.Writer, from io.ReadCloser, first []byte, cut <-chan struct{}) {
	inTransit := make(chan packet, maxInTransit)
	go func() {
		defer close(inTransit)
		m.transmit(inTransit, io.MultiReader(bytes.NewReader(first), from), cut)
	}()
	for p := range inTransit {
		if !sleepUntil(p.arrival, cut) || m.deliver(to, p.data) != nil {
			break
		}
	}
	_ = from.Close()
	for range inTransit { // wait for transmit to notice that the connection is closed
	}
}

func (m *modem) transmit(inTransit chan<- packet, from io.Reader, cut <-chan struct{}) {
	buf := make([]byte, modemBytes)
	for {
		n, err := from.Read(buf[:m.currentLink().packetBytes()])
		if err != nil {
			return
		}
		arrival, writableAt := m.enqueue(n)
		inTransit <- packet{bytes.Clone(buf[:n]), arrival}
		if !sleepUntil(writableAt, cut) {
			return
		}
	}
}

func (m *modem) deliver(to io.Writer, data []byte) error {
	if len(data) == 0 {
		return nil
	}
	m.delivered.Add(int64(len(data))) // count first, so that anyone who sees the data also sees the count
	_, err := to.Write(data)
	return err
}

// sleepUntil sleeps until t. It returns false if cut is closed first.
func sleepUntil(t time.Time, cut <-chan struct{}) bool {
	wait := time.Until(t)
	if wait <= 0 {
		return true
	}
	select {
	case <-time.After(wait):
		return true
	case <-cut:
		return false
	}
}
