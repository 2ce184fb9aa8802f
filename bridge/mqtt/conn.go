package mqtt

import (
	"context"
	"io"
	"math/rand/v2"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"cistern/bridge/auth"
	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/netutil/admission"
	"cistern/bridge/netutil/progress"
	"cistern/bridge/record"
	"cistern/gossip/base/quota"
	"cistern/segstore/ingest"
)

// conn is the connection of one client. Its size is most of the memory of an idle client, so small fields stand together.
//
// One goroutine at a time serves a conn: a worker in serve, or idle.run for a ping. An idle conn has none. A method runs on
// this serving goroutine and without mu, unless its comment names another goroutine or says "mu is held".
//
// Server.mu, loginMu and the lock of the fan-out are taken before mu, never after it. No goroutine waits for the network or
// for flash while it holds mu, since Complete must not block.
type conn struct {
	// Constant from newConn on.
	s        *Server
	net      net.Conn
	socket   syscall.RawConn // the TCP connection; nil for a pipe, which never becomes idle
	listener *listener
	slot     *admission.Conn // its place among the connections, see admit.go
	copies   int             // of the output while it is written, see copiesOf
	isPlain  bool            // net is the TCP connection itself, without TLS or WebSocket

	// Set by the serving goroutine during the login, and constant after it.
	version       packet.Version
	isBridge      bool             // a Mosquitto bridge with MQTT 3.1 or 3.1.1
	certified     bool             // user is from the certificate
	unverified    bool             // user is only what the client claims, see listener.ignoresPasswords
	isNew         bool             // the client asked for a new session
	hasAssignedID bool             // the server has made up the client id, so it is used only once
	isVirtual     bool             // the client has logged in through Config.VirtualIP, see virtual.go
	notice        string           // the topic on which a Mosquitto bridge reports its state, else ""
	client        string           // set with mu held, since endLocked logs it
	user          string           // the same; as the client sent it, or from its certificate
	sessionKey    string           // the client id, scoped by user: see clientid.go. Never shown or in a record; set with Server.mu held
	holder        quota.Principal  // set before isClient
	permissions   auth.Permissions // nil if the client may use every topic
	keepAlive     time.Duration    // 1.5 times the keep alive; 0 without one
	router        *Router          // nil before the CONNACK
	clientLimits  clientLimits     // set with mu held
	ctx           context.Context  // ends with the connection; replaced once with mu held, see renewContext
	cancel        context.CancelFunc

	// Only the serving goroutine uses these fields. Devices reads the atomic fields of activity.
	in              *packet.Reader
	clock           readClock
	activity        activity
	scratch         *scratch // nil while no packet is handled
	routed          destinations
	deferred        []postponement  // see postpone; changed with mu held, since resendTimer reads it
	reader          *fanout.Reader  // nil without subscriptions
	unsaved         map[string]bool // filters of subscriptions that could not be saved with the session
	found           *session.State  // the session from earlier connections while it is restored, or nil
	replacedAddress string          // of the connection from which c took over the client id
	aliases         []string        // MQTT 5 topic aliases; index alias-1
	aliasBytes      int             // size of aliases, reserved from Server.memory
	expiry          uint32          // see session.Client; an MQTT 5 client may change it with its DISCONNECT
	reliableCount   uint32          // of its messages at QoS 1 and 2, which a later one at QoS 0 must not overtake
	noLocal         bool            // a subscription has No Local, so records need the client id
	hasNoRoom       bool            // the store had no room for the session that the client asked for

	// mu guards the fields up to deliveries. Acks enter the output in the order of their PUBLISHes. At most one goroutine,
	// the writer, writes the output, and output.writing is set until it is done.
	mu           sync.Mutex
	changed      sync.Cond // signalled when the window has room, output was written, or the connection has ended
	awaitsAcks   bool      // the serving goroutine waits in awaitAcks
	flushDue     bool      // Complete has returned true, and Flush was not called yet
	paused       bool      // deliveries wait for a SUBACK, or for the next connection
	restored     bool      // the session is complete: see state
	needsSession bool      // the client has asked for a session, and got none since it had no rights
	silent       bool      // the client gets no DISCONNECT: it has no CONNACK yet, has left, or is unreachable
	closed       bool      // no more output is written
	reason       packet.Reason
	why          string // explains reason; both are constant once ended is set
	acks         AckQueue
	resendTimer  *time.Timer // ends the connection after a message was postponed; nil until then
	retaining    int         // see expectRetained
	watching     *watchList  // nil until the disk is nearly full; only the serving goroutine sets it
	incoming     incoming    // QoS 2 messages from the client
	output       output
	deliveries   *deliveries // nil without subscriptions, and after closeSession

	// Other locks guard these fields.
	loginMu    sync.Mutex
	login      auth.Login    // loginMu, as soon as c has its client id
	released   chan struct{} // Server.mu; see idReleased
	descriptor int32         // idle.mu

	// Any goroutine reads these fields. A flag is never cleared.
	isClient       atomic.Bool          // the client has logged in, so its names and holder are constant
	ended          atomic.Bool          // set with mu held, see end.go
	closing        atomic.Bool          // see Server.DisconnectClients
	neededOnSite   atomic.Bool          // see resendIfDue
	stalled        atomic.Bool          // see numbered.Withdraws
	revoked        atomic.Bool          // the login is no longer valid, or the client was forgotten: its will is dropped
	successor      atomic.Pointer[conn] // the connection that took over the client id
	keepsIDUntil   atomic.Int64         // in ns since Server.began; 0 unless c has taken its id from an open connection, see keepID
	pieceWrittenAt atomic.Int64         // when a piece of a large message was written, since Server.began; see noteProgress
	bytes          atomic.Int64         // reserved from Server.memory
	grownAt        atomic.Int64         // Unix time in ns of the last increase of bytes
}

// scratch is memory for the decoding of packets. Idle connections have none.
type scratch struct {
	publish packet.Publish
	mapper  record.Mapper
	sender  ingest.Sender
}

func newConn(s *Server, nc net.Conn, l *listener) *conn {
	c := &conn{s: s, net: nc, listener: l, silent: true}
	c.socket, c.isPlain = progress.Socket(nc)
	c.copies = copiesOf(nc)
	c.clock.handshakeEnd = time.Now().Add(s.limits.ConnectTime)
	c.incoming.startAt(rand.Uint32())
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.changed.L = &c.mu
	c.in = packet.NewReader((*source)(c), maxConnectBytes, (*budget)(c))
	c.activity.begin(time.Since(s.began))
	c.clientLimits.set(&packet.Properties{})
	c.slot = s.connectionsOf(l).Add(addressOf(nc.RemoteAddr()), c.endSurplus)
	return c
}

// renewContext replaces the context after the login. The old context had child contexts, and therefore uses several times as
// much memory.
func (c *conn) renewContext() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.ended.Load() {
		c.cancel()
		c.ctx, c.cancel = context.WithCancel(context.Background())
	}
}

// readClock has the times from which the deadline of a read follows.
type readClock struct {
	lastRead     time.Time     // when the last bytes were read, or reading began again after a wait
	lastProgress time.Duration // since Server.began, like largeAt; see noteProgress
	largeAt      time.Duration // when a piece of a large message was written; 0 if noteProgress has seen that it has arrived
	packetSince  time.Time     // time of the last progress of an incomplete packet; zero without such a packet
	packetBytes  int           // bytes that were read since then
	armed        time.Time     // the deadline that is set, or zero
	handshakeEnd time.Time     // deadline of the CONNECT; zero after it
	idleAt       time.Time     // c becomes idle if no bytes arrive before; zero if it can't
	reads        uint8         // since the last pause, see busyReads
	isOverdue    bool          // see checkNotMoved
	wasBehind    bool          // at the last call of noteProgress, many bytes were on their way to the client
	fired        bool          // the deadline has passed; reads fail until another one is set
}

// A connection becomes idle as soon as its packets are handled. But after busyReads reads without a pause of idleAfter, it
// keeps its goroutine and its buffer until such a pause. That takes 10 KiB, and saves a fifth of the time for each read.
const (
	idleAfter = 500 * time.Millisecond
	busyReads = 16
)

// noteOverdue sets isOverdue if no bytes were read for longer than the keep alive, or while this gateway was away from its
// site. Then the client may have connected to another gateway.
func (c *conn) noteOverdue(now time.Time) {
	silence, wasAway := now.Sub(c.clock.lastRead), c.s.config.WasAway
	if c.keepAlive > 0 && silence >= c.keepAlive || silence >= settleTime && wasAway != nil && !c.clock.lastRead.IsZero() && wasAway(c.clock.lastRead) {
		c.clock.isOverdue = true
	}
}

// received is called when n bytes were read.
func (r *readClock) received(now time.Time, n int) {
	if now.Sub(r.lastRead) >= idleAfter {
		r.reads = 0
	}
	r.reads = min(r.reads+1, busyReads)
	r.idleAt = now
	if r.reads == busyReads {
		r.idleAt = now.Add(idleAfter)
	}
	r.lastRead = now
	r.packetBytes += n
	if r.packetSince.IsZero() || r.packetBytes >= progress.MinBytes {
		r.packetSince, r.packetBytes = now, 0
	}
}

// noteProgress is called when the keep alive is over. It sets lastProgress if a transfer keeps the client from sending a
// packet: many clients send no PINGREQ while they read a large message, or wait for the PINGRESP behind it. A few small
// messages don't count, since the system of a client that hangs acknowledges them, too.
//
// A large packet in either direction may pause for Limits.WriteTime, also with a shorter keep alive: it fills the queues of
// a slow link, and TCP waits for seconds after a loss.
func (c *conn) noteProgress(now time.Time) {
	k, tcp := &c.clock, progress.Of(c.net)
	if at := c.pieceWrittenAt.Swap(0); at != 0 {
		k.largeAt = time.Duration(at)
	}
	var largeAt time.Time
	if k.largeAt != 0 {
		largeAt = c.s.began.Add(k.largeAt)
	}
	if c.socket == nil {
		tcp.SentAt = largeAt
	}
	sendsLarge, isBehind := largeAt.After(k.lastRead.Add(-c.s.limits.WriteTime)), tcp.Pending > pieceBytes
	last := k.lastRead
	if (sendsLarge || isBehind || k.wasBehind) && tcp.SentAt.After(last) {
		last = tcp.SentAt
	}
	if encryptedOf(c.net) != nil && tcp.ReceivedAt.After(last) { // reads return only whole TLS records
		last = tcp.ReceivedAt
	}
	if sendsLarge && tcp.Pending > 0 || c.in.Buffered() >= progress.MinBytes {
		last = last.Add(max(0, min(c.s.limits.WriteTime-c.keepAlive, now.Sub(last))))
	}
	if tcp.Pending == 0 {
		k.largeAt = 0
	}
	k.lastProgress, k.wasBehind = last.Sub(c.s.began), isBehind
}

// keepAliveEnd returns the time at which the client counts as gone, if it has a keep alive.
func (c *conn) keepAliveEnd() time.Time {
	if k := &c.clock; k.lastProgress > max(0, k.lastRead.Sub(c.s.began)) {
		return c.s.began.Add(k.lastProgress + c.keepAlive)
	}
	return c.clock.lastRead.Add(c.keepAlive)
}

// restartKeepAlive begins the keep alive again if serve has not read for some time, since messages waited for memory or for
// room in the window.
func (r *readClock) restartKeepAlive(now time.Time) {
	if now.Sub(r.lastRead) > minUnread {
		r.lastRead = now
	}
}

// minUnread is the shortest time without reading after which restartKeepAlive has an effect.
const minUnread = 100 * time.Millisecond

// source reads from the network for the packet.Reader. It changes the read deadline only if an earlier one is needed. If the
// deadline fires too early, it is set again. So no timer is set for each read.
type source conn

func (s *source) Read(p []byte) (int, error) {
	c := (*conn)(s)
	k := &c.clock
	if wanted := c.deadline(); k.fired || !wanted.IsZero() && (k.armed.IsZero() || wanted.Before(k.armed)) {
		c.net.SetReadDeadline(wanted) // the zero time clears one that has fired
		k.armed, k.fired = wanted, false
	}
	if c.checkStop() != nil { // wake was called before the deadline was set
		return 0, os.ErrDeadlineExceeded
	}
	n, err := c.net.Read(p)
	if n > 0 {
		c.s.count.bytesIn.Add(n)
		now := time.Now()
		c.noteOverdue(now)
		k.received(now, n)
		return n, nil
	}
	if err == nil {
		err = io.ErrNoProgress
	}
	return 0, err
}

// deadline returns the deadline for the next read, or zero.
func (c *conn) deadline() time.Time {
	k := &c.clock
	if !k.handshakeEnd.IsZero() {
		return k.handshakeEnd
	}
	var first time.Time
	earliest := func(t time.Time) {
		if first.IsZero() || t.Before(first) {
			first = t
		}
	}
	if c.keepAlive > 0 {
		earliest(c.keepAliveEnd())
	}
	if !k.packetSince.IsZero() {
		earliest(k.packetSince.Add(c.s.limits.PacketTime))
	}
	if !k.idleAt.IsZero() {
		earliest(k.idleAt)
	}
	return first
}

// incompletePacket is the reason if the rest of a packet does not arrive. A lost network causes that once, a faulty device
// each time.
const incompletePacket = "the end of a packet is missing: its length is wrong, or the network loses large packets (MTU)"

// checkDeadline is called when a read has reached its deadline. If it returns nil, serve continues. After errIdle, c belongs
// to another goroutine.
func (c *conn) checkDeadline(now time.Time) error {
	k := &c.clock
	k.fired = true
	stuck := !k.packetSince.IsZero() && !now.Before(k.packetSince.Add(c.s.limits.PacketTime))
	if !stuck && c.isLate(now) {
		return nil
	}
	if c.keepAlive > 0 && !now.Before(c.keepAliveEnd()) {
		c.noteProgress(now)
	}
	switch {
	case !k.handshakeEnd.IsZero():
		return &packet.Error{Reason: packet.MaximumConnectTime, Detail: "it sends no CONNECT"}
	case c.keepAlive > 0 && !now.Before(c.keepAliveEnd()):
		if !k.packetSince.IsZero() {
			return &packet.Error{Reason: packet.KeepAliveTimeout, Detail: incompletePacket}
		}
		return &packet.Error{Reason: packet.KeepAliveTimeout, Detail: "it sent nothing for 1.5 times its keep alive"}
	case stuck:
		return &packet.Error{Reason: packet.MessageRateTooHigh, Detail: incompletePacket}
	case !k.idleAt.IsZero() && !now.Before(k.idleAt):
		k.idleAt = time.Time{}
		if c.in.Buffered() == 0 {
			c.in.Shrink()
			if c.s.idle.add(c, c.deadline()) {
				return errIdle
			}
		}
	}
	return nil
}
