package rig

import (
	"bufio"
	"fmt"
	"io"
	"net"
	"net/http"
	"sync"
	"time"
)

// Uplink is a TCP proxy between the gateways and the upstream that can be cut. A cut closes all connections
// and drops any data in transit, and new connections are closed immediately. With [Uplink.SetLink], it also
// simulates a slow link.
type Uplink struct {
	listener net.Listener

	mu    sync.Mutex
	route Route // nil while the uplink is cut
	open  map[net.Conn]struct{}
	cut   chan struct{} // closed and replaced by Cut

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
	u.RestoreRoute(func(net.Conn) (net.Conn, error) { return net.Dial("tcp", target) })
}

// Route opens the far end for a connection that an [Uplink] has accepted.
type Route func(near net.Conn) (far net.Conn, err error)

// RestoreRoute is like Restore, but route chooses the target of each connection.
func (u *Uplink) RestoreRoute(route Route) {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.route = route
}

// HTTPProxy returns the [Route] of an HTTP proxy, which calls dial with the host:port of each CONNECT request.
// An error from dial becomes the text of the response. Gateways that have the proxy in [uplink.proxy] stay
// behind the uplink whichever addresses the Kafka brokers advertise.
func HTTPProxy(dial func(address string) (net.Conn, error)) Route {
	const maxRequestBytes = 4 << 10
	return func(near net.Conn) (net.Conn, error) {
		// The client sends nothing more until it has the response, so no data stays behind in the buffer.
		request, err := http.ReadRequest(bufio.NewReader(io.LimitReader(near, maxRequestBytes)))
		if err != nil {
			return nil, err
		}
		if request.Method != http.MethodConnect {
			return nil, fmt.Errorf("rig: got a %s request, want CONNECT", request.Method)
		}
		far, err := dial(request.Host)
		if err != nil {
			fmt.Fprintf(near, "HTTP/1.1 502 %v\r\n\r\n", err)
			return nil, err
		}
		fmt.Fprint(near, "HTTP/1.1 200 OK\r\n\r\n") // if this fails, so does the next read
		return far, nil
	}
}

// Cut closes every connection and rejects new ones.
func (u *Uplink) Cut() {
	u.mu.Lock()
	defer u.mu.Unlock()
	u.route = nil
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

// Traffic counts the bytes of TCP payload that an [Uplink] has delivered, or the IP bytes of a [Radio].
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
	route := u.route
	cut := u.cut
	u.mu.Unlock()
	if route == nil || !u.register(near) { // registered first, so that Cut also ends a route's read
		return
	}
	defer u.unregister(near)
	far, err := route(near)
	if err != nil {
		return
	}
	defer far.Close()
	if !u.register(far) {
		return
	}
	defer u.unregister(far)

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

// register adds c to the open connections. It returns false if the uplink was cut while c was being
// established.
func (u *Uplink) register(c net.Conn) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if u.route == nil {
		return false
	}
	u.open[c] = struct{}{}
	return true
}

func (u *Uplink) unregister(c net.Conn) {
	u.mu.Lock()
	defer u.mu.Unlock()
	delete(u.open, c)
}
