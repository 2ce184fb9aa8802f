package dialer

import (
	"net"
	"sync/atomic"
	"time"

	"cistern/bridge/netutil/progress"
	"cistern/gossip/base/retry"
)

// conn is a TCP connection that reports its traffic and activity to its Dialer.
type conn struct {
	net.Conn
	dialer  *Dialer
	opened  time.Time
	isIPv6  bool
	aborted atomic.Pointer[error] // the argument of Dialer.Abort

	// The fields below are guarded by dialer.mu.
	usage        usage
	pendingSince time.Time     // time of the last write at which all earlier bytes had been acknowledged
	isUpstream   bool          // the proxy handshake, if any, is complete
	firstWrite   time.Time     // first write to the upstream
	roundTrip    time.Duration // from firstWrite to the first byte of the response; 0 until then
}

func newConn(d *Dialer, nc net.Conn) *conn {
	remote, ok := nc.RemoteAddr().(*net.TCPAddr)
	return &conn{Conn: nc, dialer: d, opened: time.Now(), isIPv6: ok && remote.IP.To4() == nil}
}

// markUpstream records that all further bytes are exchanged with the upstream rather than a proxy.
func (c *conn) markUpstream() {
	c.dialer.mu.Lock()
	defer c.dialer.mu.Unlock()
	c.isUpstream = true
}

// NetConn returns the underlying connection, like tls.Conn.NetConn.
func (c *conn) NetConn() net.Conn { return c.Conn }

func (c *conn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	isFromPeer := err == nil || retry.HungUp(err) // bytes, FIN or RST
	if isFromPeer {
		c.recordRead(n)
	}
	return n, c.explain(err)
}

// explain replaces the error of a connection that Dialer.Abort has closed.
func (c *conn) explain(err error) error {
	if cause := c.aborted.Load(); cause != nil && err != nil {
		return *cause
	}
	return err
}

func (c *conn) recordRead(n int) {
	d := c.dialer
	now := time.Now()
	d.mu.Lock()
	defer d.mu.Unlock()
	c.usage.addRead(n)
	if !c.isUpstream {
		return
	}
	d.heardAt = now
	d.askedAt = time.Time{}
	if c.roundTrip == 0 && !c.firstWrite.IsZero() {
		c.roundTrip = now.Sub(c.firstWrite)
	}
}

// Write counts the bytes before sending them. The response may arrive before Write returns, and a rate
// limiter charges twice for bytes that are counted after their response.
func (c *conn) Write(b []byte) (int, error) {
	c.recordWrite(len(b))
	n, err := c.Conn.Write(b)
	if n < len(b) {
		c.dialer.mu.Lock()
		c.usage.payload.sent -= int64(len(b) - n)
		c.dialer.mu.Unlock()
	}
	return n, c.explain(err)
}

func (c *conn) recordWrite(n int) {
	d := c.dialer
	now := time.Now()
	pending := progress.Of(c.Conn).Pending
	d.recordRequest(now)
	d.mu.Lock()
	defer d.mu.Unlock()
	c.usage.addWrite(n)
	if pending == 0 {
		c.pendingSince = now
	}
	if c.isUpstream && c.firstWrite.IsZero() {
		c.firstWrite = now
	}
}

func (c *conn) Close() error {
	d := c.dialer
	d.mu.Lock()
	if _, open := d.open[c]; open {
		delete(d.open, c)
		last := progress.Of(c.Conn)
		d.recordClose(c.opened, last)
		d.closed.add(c.usage.final(last, c.isIPv6))
	}
	d.mu.Unlock()
	return c.Conn.Close()
}
