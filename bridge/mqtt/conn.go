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
	"cistern/bridge/mqtt/roster"
	"cistern/bridge/mqtt/session"
	"cistern/bridge/netutil/admission"
	"cistern/bridge/netutil/progress"
	"cistern/bridge/record"
	"cistern/gossip/base/quota"
	"cistern/segstore/replica"
)

// This file holds the state of a connection, and decides how long a read from it may take. serve.go has the loop
// that handles its packets, and end.go its teardown.

// conn is one client's connection. It accounts for most of an idle client's memory, so small fields are
// grouped to avoid padding. On 64-bit systems, it just fits the allocator's 1,024-byte size class.
//
// A conn is served by one goroutine at a time: a worker running serve, or idle.run for a ping. An idle conn
// has no goroutine. Methods run on the serving goroutine without mu, unless their comments name another
// goroutine or say that mu must be held.
//
// Server.mu, recovery.mu, credentialsMu and the fan-out lock are acquired before mu, never after it. The locks
// of exchanges, deferrals and watchList are never held while acquiring mu. Nothing may wait for the network or
// the disk while holding mu, because Complete must not block.
type conn struct {
	// Set by newConn and never changed.
	s        *Server
	net      net.Conn
	socket   syscall.RawConn // the TCP connection; nil for a pipe, which never becomes idle
	listener *listener
	slot     *admission.Conn // its entry in the connection table; see admit.go
	copies   uint8           // copies of the output that exist during a write; see copiesOf
	plainTCP bool            // net is the TCP connection itself, without TLS or WebSocket

	// Set by the serving goroutine while it handles the CONNECT, and constant afterward.
	version           packet.Version
	bridge            bool            // a Mosquitto bridge using MQTT 3.1 or 3.1.1
	certified         bool            // user comes from the certificate
	hasPassword       bool            // user has authenticated with a password
	unverified        bool            // user is merely claimed by the client; see listener.ignoresPasswords
	cleanStart        bool            // the client asked for a new session
	assignedID        bool            // the server generated the client ID, so it is used only once
	viaVIP            bool            // the client connected through Config.VirtualIP; see virtualip.go
	notificationTopic string          // the topic on which a Mosquitto bridge reports its state, or ""
	client            string          // set with mu held, because endLocked logs it
	user              string          // also set with mu held; from the CONNECT or the certificate
	sessionKey        string          // client ID scoped by user (see clientid.go); never displayed or put in a record; set with Server.mu held
	principal         quota.Principal // set before authenticated
	keepAlive         time.Duration   // 1.5 times the keep alive; 0 if there is none
	clientLimits      clientLimits    // set with mu held
	ctx               context.Context // canceled when the connection ends; replaced once with mu held, see renewContext
	cancel            context.CancelFunc

	// Used only by the serving goroutine, except that Devices reads the atomic fields of activity.
	in              *packet.Reader
	clock           readClock
	activity        activity
	scratch         *scratch // nil unless a packet is being handled
	router          *Router  // the one that routeCache is from; nil before the CONNACK
	routeCache      destinations
	aliases         topicAliases
	reader          *fanout.Reader  // nil without subscriptions
	unsaved         map[string]bool // filters of subscriptions that could not be saved with the session
	restoring       *session.State  // the stored session while it is being restored, otherwise nil
	replacedAddress string          // address of the connection from which c took over the client ID
	removePublisher func()          // see interest.Registry.AddPublisher; nil before the first record
	saveRetryAt     time.Duration   // since Server.startTime; when the backoff after a failed save of the session ends
	expiry          uint32          // see session.Client; an MQTT 5 client may change it in its DISCONNECT
	pace            pace
	noLocal         bool // a subscription has No Local set, so records must carry the client ID
	noSessionSpace  bool // the store had no space for the session that the client requested

	// mu guards the fields from here through deliveries. Acks are added to the output in PUBLISH order. Only
	// one goroutine at a time, the writer, writes the output; output.writing is set until it is done.
	mu             sync.Mutex
	ackedAt        uint32    // when a record was last committed; see Server.millis
	changed        sync.Cond // signaled when the window opens, output is written, or the connection ends
	awaitsAcks     bool      // the serving goroutine is blocked in awaitAcks
	flushDue       bool      // Complete has returned true, and Flush has not been called yet
	paused         bool      // deliveries are waiting for a SUBACK or for the next connection
	restored       bool      // the session has been fully restored; see state
	needsSession   bool      // the client requested a session, but was denied one because it had no permissions
	skipDisconnect bool      // send no DISCONNECT: the client has no CONNACK yet, has disconnected, or is unreachable
	closed         bool      // no more output is written
	reason         packet.Reason
	detail         string // explains reason; both are constant once ended is set
	acks           AckQueue
	output         output
	deliveries     *deliveries // nil without subscriptions, and after closeSession

	// Parts that have their own locks. Only the serving goroutine uses the pointers.
	incoming exchanges  // QoS 2 messages from the client
	deferred *deferrals // nil until a message is deferred
	watching *watchList // nil until the disk is nearly full

	// Guarded by the lock named in each comment.
	credentialsMu sync.Mutex
	credentials   auth.Credentials // credentialsMu, once c has its client ID
	released      chan struct{}    // Server.mu; see idReleased
	descriptor    int32            // idle.mu

	// Readable from any goroutine. Once set, a flag other than queued is never cleared.
	queued         atomic.Bool                         // c is waiting for its turn; the goroutine that clears the flag owns c
	hasConnect     atomic.Bool                         // the CONNECT has been read
	authenticated  atomic.Bool                         // the client has authenticated, so its names and principal no longer change
	ended          atomic.Bool                         // set with mu held; see end.go
	closing        atomic.Bool                         // see Server.DisconnectClients
	usedLocally    atomic.Bool                         // see shouldResend
	withdrawn      atomic.Bool                         // a message was withdrawn or superseded; see review.go
	wasServed      atomic.Bool                         // see retainedQoS0Reviewer
	dropped        atomic.Bool                         // the connection has ended without a DISCONNECT
	revoked        atomic.Bool                         // its credentials are no longer valid, or it was forgotten; its will is discarded
	persistent     atomic.Bool                         // expiry was not 0 at the CONNACK
	grant          atomic.Pointer[grant]               // nil before authentication
	denied         atomic.Pointer[deniedSubscriptions] // nil until the ACL denies one; only the serving goroutine adds and removes them
	listed         atomic.Pointer[roster.Entry]        // nil before the CONNACK
	successor      atomic.Pointer[conn]                // the connection that took over the client ID
	keepsIDUntil   atomic.Int64                        // ns since Server.startTime; 0 unless c took its ID from an open connection, see keepID
	chunkWrittenAt atomic.Int64                        // when a chunk of a large message was last written, since Server.startTime; see updateProgress
	bytes          atomic.Int64                        // reserved from Server.memory
	grownAt        atomic.Int64                        // when bytes last increased, in Unix ns
}

// scratch is working memory for decoding packets. Idle connections have none.
type scratch struct {
	publish packet.Publish
	mapper  record.Mapper
}

func newConn(s *Server, nc net.Conn, l *listener) *conn {
	c := &conn{s: s, net: nc, listener: l, skipDisconnect: true}
	c.socket, c.plainTCP = progress.Socket(nc)
	c.copies = uint8(copiesOf(nc))
	c.clock.handshakeDeadline = time.Now().Add(s.limits.ConnectTimeout)
	// After a crash, QoS 2 records are recognized by client ID and number. A random start keeps the records of an
	// earlier session with the same client ID from matching.
	c.incoming.startAt(rand.Uint32())
	c.ctx, c.cancel = context.WithCancel(context.Background())
	c.changed.L = &c.mu
	c.in = packet.NewReader((*connReader)(c), maxConnectBytes, (*budget)(c)) // a low limit until the client is known
	c.activity.begin(time.Since(s.startTime))
	c.clientLimits.set(&packet.Properties{}) // the defaults, until the CONNECT has been read
	c.slot = s.connectionTable(l).AddWeighted(addressOf(nc.RemoteAddr()), 1+l.extraWeight, c.evictOverLimit)
	return c
}

// renewContext replaces the context after authentication. The old context has had children, which makes it
// several times larger than a fresh one.
func (c *conn) renewContext() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if !c.ended.Load() { // an ended connection must keep its canceled context
		c.cancel()
		c.ctx, c.cancel = context.WithCancel(context.Background())
	}
}

// ---- The read deadline ----
//
// Four time limits share the socket's read deadline (deadline). When a read times out, checkDeadline works out
// which of them has passed:
//
//	handshake   no CONNECT within Limits.ConnectTimeout                 closes the connection
//	keep alive  no input for 1.5 times the client's keep alive          closes it
//	packet      an incomplete packet stalls for Limits.PacketTimeout    closes it
//	idle        no input for now                                        frees its goroutine and buffer
//
// A timeout is thus a signal, and usually not an error. Two rules keep a working client from being disconnected.
// Time in which the gateway did not read is not held against it (restartKeepAlive, hasLateInput). And on a slow link,
// progress in a transfer counts as a sign of life, even if no packet is completed (received, updateProgress).

// readClock holds the times that determine the read deadline.
type readClock struct {
	lastRead          time.Time     // when bytes were last read, or reading resumed after a wait
	lastProgress      time.Duration // since Server.startTime, like largeAt; see updateProgress
	largeAt           time.Duration // when a chunk of a large message was written; 0 once updateProgress has seen it arrive
	packetSince       time.Time     // when the incomplete packet last made progress; zero if there is none
	armed             time.Time     // the deadline currently set, or zero
	handshakeDeadline time.Time     // deadline for the CONNECT; zero afterward
	idleAt            time.Time     // when c goes idle if no bytes arrive; zero if it cannot go idle
	packetBytes       int32         // read since packetSince
	turnLeft          int32         // bytes of input; see isTurnOver
	bulk              bool          // the turn is one of Server.bulkTurns
	reads             uint8         // since the last pause; see busyReads
	overdueReads      uint8         // see markIfOverdue
	wasFull           bool          // the last read may have left bytes in the socket
	wasBehind         bool          // many bytes were in flight to the client when updateProgress last ran
	fired             bool          // the deadline has passed; reads fail until a new one is set
}

// A connection normally goes idle as soon as its packets have been handled. After busyReads reads with no
// pause as long as idleAfter, it keeps its goroutine and buffer until such a pause occurs. That costs 10 KiB
// and makes each read 20% cheaper. It does not apply while the server is crowded.
const (
	idleAfter = 500 * time.Millisecond
	busyReads = 16
)

// markIfOverdue is called when bytes are read. It marks them as overdue if nothing was read for longer than the keep
// alive, or while this gateway was out of touch with its site. In either case the client may have connected to another
// gateway since it sent them. The mark lasts until the client pauses, or for overdueReads.
func (c *conn) markIfOverdue(now time.Time) {
	clock := &c.clock
	gap := now.Sub(clock.lastRead)
	clock.overdueReads -= min(clock.overdueReads, 1)
	if gap < replica.MaxGap || clock.lastRead.IsZero() {
		return
	}
	if !clock.wasFull { // otherwise it was the gateway that paused
		clock.overdueReads = 0
	}
	site := c.s.config.Site
	exceedsKeepAlive := c.keepAlive > 0 && gap >= c.keepAlive
	wasOutOfTouch := site != nil && site.WasOutOfTouch(clock.lastRead)
	if exceedsKeepAlive || wasOutOfTouch {
		clock.overdueReads = overdueReads
	}
}

// overdueReads is enough to empty a socket's receive buffer.
const overdueReads = 32

// lastHeard returns when the client last sent a packet. It may be called from any goroutine.
func (c *conn) lastHeard() time.Time { return c.s.startTime.Add(time.Duration(c.activity.seen.Load())) }

// received records that n bytes were read.
func (r *readClock) received(now time.Time, n int, crowded bool) {
	if now.Sub(r.lastRead) >= idleAfter {
		r.reads = 0
	}
	r.reads = min(r.reads+1, busyReads)
	// On a crowded server, others are waiting for a turn, so even a busy connection does not wait for more input.
	r.idleAt = now
	if r.reads == busyReads && !crowded {
		r.idleAt = now.Add(idleAfter)
	}
	r.lastRead = now
	r.turnLeft = max(0, r.turnLeft-int32(n))
	r.packetBytes += int32(n)
	// If a packet's length is wrong, the client's pings look like more of it. A trickle must not count as progress.
	if r.packetSince.IsZero() || r.packetBytes >= progress.MinBytes {
		r.packetSince = now
		r.packetBytes = 0
	}
}

// updateProgress is called when the keep alive expires. It advances lastProgress if a transfer is preventing
// the client from sending a packet: many clients send no PINGREQ while reading a large message, or are
// waiting for a PINGRESP that is queued behind it. A few small messages do not count as progress, because the
// TCP stack of a hung client acknowledges those too.
//
// A large packet in either direction may stall for Limits.WriteTimeout, even if the keep alive is shorter. Such
// a packet fills the queues of a slow link, and TCP backs off for seconds after a loss.
func (c *conn) updateProgress(now time.Time) {
	clock := &c.clock
	tcp := progress.Of(c.net)
	if at := c.chunkWrittenAt.Swap(0); at != 0 {
		clock.largeAt = time.Duration(at)
	}
	var largeAt time.Time
	if clock.largeAt != 0 {
		largeAt = c.s.startTime.Add(clock.largeAt)
	}
	if c.socket == nil { // no TCP statistics, but a write to a pipe returns only once it has been read
		tcp.SentAt = largeAt
	}
	sendsLarge := largeAt.After(clock.lastRead.Add(-c.s.limits.WriteTimeout))
	behind := tcp.Pending > chunkBytes
	last := clock.lastRead
	// wasBehind covers a transfer that has ended since the last call: it may have kept the client from sending until then.
	transferring := sendsLarge || behind || clock.wasBehind
	if transferring && tcp.SentAt.After(last) {
		last = tcp.SentAt
	}
	if tlsConnOf(c.net) != nil && tcp.ReceivedAt.After(last) { // reads return only complete TLS records
		last = tcp.ReceivedAt
	}
	inLargePacket := (sendsLarge && tcp.Pending > 0) || c.in.Buffered() >= progress.MinBytes
	if inLargePacket { // the deadline adds keepAlive, so this moves it to at most WriteTimeout after the last progress
		last = last.Add(max(0, min(c.s.limits.WriteTimeout-c.keepAlive, now.Sub(last))))
	}
	if tcp.Pending == 0 {
		clock.largeAt = 0
	}
	clock.lastProgress = last.Sub(c.s.startTime)
	clock.wasBehind = behind
}

// keepAliveDeadline returns the time at which a client with a keep alive is considered dead.
func (c *conn) keepAliveDeadline() time.Time {
	if c.clock.lastProgress > max(0, c.clock.lastRead.Sub(c.s.startTime)) {
		return c.s.startTime.Add(c.clock.lastProgress + c.keepAlive)
	}
	return c.clock.lastRead.Add(c.keepAlive)
}

// restartKeepAlive restarts the keep alive period if serve has not been reading for a while because messages
// were waiting for memory or for space in the window.
func (r *readClock) restartKeepAlive(now time.Time) {
	if now.Sub(r.lastRead) > minUnread {
		r.lastRead = now
	}
}

// minUnread is the shortest gap in reading for which restartKeepAlive has an effect.
const minUnread = 100 * time.Millisecond

// connReader reads from the network on behalf of the packet.Reader. To avoid setting a timer on every read, it
// changes the read deadline only when an earlier one is needed, and sets it again if it fires too early.
type connReader conn

func (r *connReader) Read(p []byte) (int, error) {
	c := (*conn)(r)
	clock := &c.clock
	wanted := c.deadline()
	needsEarlier := !wanted.IsZero() && (clock.armed.IsZero() || wanted.Before(clock.armed))
	if clock.fired || needsEarlier {
		c.net.SetReadDeadline(wanted) // the zero time clears an expired deadline
		clock.armed = wanted
		clock.fired = false
	}
	if c.checkStop() != nil || c.hasDueSubscriptions() { // these interrupt a read through the deadline, which may just have been overwritten
		return 0, os.ErrDeadlineExceeded
	}
	if c.isTurnOver() { // leave the next packet in the socket, where it costs no buffer while c waits for a turn
		p = p[:min(len(p), c.in.Missing())]
	}
	n, err := c.net.Read(p)
	if n > 0 {
		c.s.count.bytesIn.Add(n)
		now := time.Now()
		c.markIfOverdue(now)
		clock.wasFull = n == len(p)
		clock.received(now, n, c.isCrowded())
		return n, nil
	}
	if err == nil {
		err = io.ErrNoProgress
	}
	return 0, err
}

// deadline returns the deadline for the next read, or zero.
func (c *conn) deadline() time.Time {
	clock := &c.clock
	if !clock.handshakeDeadline.IsZero() { // unlike the others, it does not move with each read
		return clock.handshakeDeadline
	}
	var first time.Time
	earliest := func(t time.Time) {
		if first.IsZero() || t.Before(first) {
			first = t
		}
	}
	if c.keepAlive > 0 {
		earliest(c.keepAliveDeadline())
	}
	if !clock.packetSince.IsZero() {
		earliest(clock.packetSince.Add(c.s.limits.PacketTimeout))
	}
	if !clock.idleAt.IsZero() {
		earliest(clock.idleAt)
	}
	return first
}

// incompletePacket is the reason given when the rest of a packet does not arrive. A network failure causes
// this once; a faulty device causes it every time.
const incompletePacket = "the end of a packet is missing: its length is wrong, or the network loses large packets (MTU)"

var (
	errSilentInPacket = &packet.Error{Reason: packet.KeepAliveTimeout, Detail: incompletePacket}
	errSlowPacket     = &packet.Error{Reason: packet.MessageRateTooHigh, Detail: incompletePacket}
)

// checkDeadline is called when a read times out. If it returns nil, serve continues. If it returns errIdle, c
// now belongs to another goroutine.
func (c *conn) checkDeadline(now time.Time) error {
	clock := &c.clock
	clock.fired = true
	stuck := !clock.packetSince.IsZero() && !now.Before(clock.packetSince.Add(c.s.limits.PacketTimeout))
	// If input is waiting, the gateway was late and not the client. That does not excuse a stuck packet, or a client
	// could keep one open by sending a byte now and then.
	if !stuck && c.hasLateInput(now) {
		mayPause := c.in.Buffered() == 0 || tlsConnOf(c.net) != nil // TLS records may never end where a packet does
		if mayPause && c.isTurnOver() {
			return c.goIdle()
		}
		return nil
	}
	// Looking for progress takes system calls, so it is done only when the client would otherwise be disconnected. It
	// may move the deadline, which is therefore checked again below.
	if c.keepAlive > 0 && !now.Before(c.keepAliveDeadline()) {
		c.updateProgress(now)
	}
	switch {
	case !clock.handshakeDeadline.IsZero():
		return &packet.Error{Reason: packet.MaximumConnectTime, Detail: "it sent no CONNECT"}
	case c.keepAlive > 0 && !now.Before(c.keepAliveDeadline()):
		if !clock.packetSince.IsZero() { // the operator needs to know that the client did send something
			return errSilentInPacket
		}
		return &packet.Error{Reason: packet.KeepAliveTimeout, Detail: "it sent nothing for 1.5 times its keep alive"}
	case stuck:
		return errSlowPacket
	case !clock.idleAt.IsZero() && !now.Before(clock.idleAt):
		clock.idleAt = time.Time{}
		// In mid-packet, going idle frees no buffer, so it is worthwhile only if others need the turn.
		if c.in.Buffered() == 0 || c.isCrowded() {
			return c.goIdle()
		}
	}
	return nil
}

// goIdle releases c's buffer, if it is empty, and its goroutine. It returns errIdle, or nil if c cannot go idle.
func (c *conn) goIdle() error {
	c.clock.idleAt = time.Time{}
	c.in.Shrink()
	if c.s.idle.add(c, c.deadline()) {
		return errIdle
	}
	return nil
}
