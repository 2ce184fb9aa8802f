package rig

import (
	"io"
	"net"
	"sync"
	"time"
)

// Uplink is a TCP proxy between the gateways and the upstream that can be cut. A cut closes all connections
// and drops any data in transit, and new connections are closed immediately. With [Uplink.SetLink], it also
// simulates a slow link.
type Uplink struct {
	listener net.Listener

	mu     sync.Mutex
	target string
	up     bool
	open   map[net.Conn]struct{}
	cut    chan struct{} // closed and replaced by Cut

	outbound, inbound modem // as seen from the gateways

	held    sync.RWMutex // locked by Hold
	running sync.WaitGroup
}

// NewUplink returns an uplink on a free loopback port. It lets no connection through
// until Restore is called.
func NewUplink() (*Uplink, error) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		return nil, err
	}
	return NewUplinkOn(l), nil
}

// NewUplinkOn returns an uplink that accepts connections on l. Closing the uplink closes l.
func NewUplinkOn(l net.Listener) *Uplink {
	u := &Uplink{listener: l, open: make(map[net.Conn]struct{}), cut: make(chan struct{})}
	u.running.Go(u.accept)
	return u
}

// Address returns the address that the gateways should be configured with.
func (u *Uplink) Address() string { return u.listener.Addr().String() }

// Restore lets connections through to target.
func (u *Uplink) Restore(target string) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.target, u.up = target, true
}

// Cut closes every connection and rejects new ones.
func (u *Uplink) Cut() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.up = false
	for c := range u.open {
		_ = c.Close()
	}
	close(u.cut)
	u.cut = make(chan struct{})
	u.SetLink(u.outbound.currentLink()) // empties the queues
}

// SetLink sets the round-trip time and the bandwidth. It takes effect immediately, including on open
// connections.
func (u *Uplink) SetLink(l Link) {
	u.outbound.reset(l)
	u.inbound.reset(l)
}

// Traffic counts the bytes of TCP payload that an uplink has delivered.
type Traffic struct {
	Sent     int64 // to the upstream
	Received int64 // from the upstream
}

// Since returns the traffic since an earlier reading.
func (t Traffic) Since(earlier Traffic) Traffic {
	return Traffic{t.Sent - earlier.Sent, t.Received - earlier.Received}
}

// Total returns the bytes in both directions.
func (t Traffic) Total() int64 { return t.Sent + t.Received }

// Traffic returns the bytes delivered so far, on all connections.
func (u *Uplink) Traffic() Traffic {
	return Traffic{u.outbound.delivered.Load(), u.inbound.delivered.Load()}
}

// Hold blocks all data on its way upstream until release is called. Connections stay open.
func (u *Uplink) Hold() (release func()) {
	u.held.Lock()
	return u.held.Unlock
}

// heldWriter is a writer that blocks while Hold is in effect.
type heldWriter struct {
	io.Writer
	held *sync.RWMutex
}

func (w heldWriter) Write(b []byte) (int, error) {
	w.held.RLock()
	defer w.held.RUnlock()
	return w.Writer.Write(b)
}

// Close cuts the uplink, closes its listener and waits for its goroutines.
func (u *Uplink) Close() {
	_ = u.listener.Close()
	u.Cut()
	u.running.Wait()
}

func (u *Uplink) accept() {
	for {
		c, err := u.listener.Accept()
		if err != nil {
			return // closed
		}
		u.running.Go(func() { u.proxy(c) })
	}
}

// proxy copies between the gateway and the target until one of them closes the connection.
func (u *Uplink) proxy(near net.Conn) {
	defer near.Close()
	u.mu.Lock()
	target, up, cut := u.target, u.up, u.cut
	u.mu.Unlock()
	if !up {
		return
	}
	far, err := net.Dial("tcp", target)
	if err != nil {
		return
	}
	defer far.Close()
	if !u.register(near, far) {
		return
	}
	defer u.unregister(near, far)

	link := u.outbound.currentLink()
	if tcp, ok := near.(*net.TCPConn); ok && link.BitsPerSecond > 0 {
		_ = tcp.SetReadBuffer(modemBytes) // a large buffer would hide the link's rate from the sender
	}
	if handshake := time.Now().Add(link.RoundTrip); !sleepUntil(handshake, cut) {
		return
	}

	var back sync.WaitGroup
	back.Go(func() {
		u.inbound.carry(near, far, cut)
		_ = near.Close()
	})
	u.outbound.carry(heldWriter{far, &u.held}, near, cut)
	_ = far.Close()
	back.Wait()
}

// register adds conns to the open connections. It returns false if the uplink was cut while they were being
// established.
func (u *Uplink) register(conns ...net.Conn) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if !u.up {
		return false
	}
	for _, c := range conns {
		u.open[c] = struct{}{}
	}
	return true
}

func (u *Uplink) unregister(conns ...net.Conn) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, c := range conns {
		delete(u.open, c)
	}
}
