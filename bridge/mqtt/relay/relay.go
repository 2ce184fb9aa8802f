// Package relay forwards MQTT messages that could not be stored to the other gateways of a site. Subscribers
// normally receive messages from the replicated logs. When the disk is full, the relay is the only way to
// reach subscribers on other gateways.
//
// Delivery is at-most-once, like QoS 0, and ordered per pair of gateways. Each peer has its own queue and
// connection, so a slow or dead peer does not delay the others. No connections are open as long as all
// messages can be stored.
package relay

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"sync"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/bridge/record"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/loglimit"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/gossip/transport"
)

// Protocol is the name of this protocol on the site port.
const Protocol = "cistern-relay/1"

const (
	maxQueueBytes = 4 << 20         // queued frames per peer; the last frame may exceed the limit
	maxQueueAge   = 5 * time.Second // a command that arrives later than this does more harm than a lost one
	idleTimeout   = time.Minute     // idle connections are closed after this long
	redialDelay   = time.Second
	minLinkSpeed  = 64 << 10 // bytes per second; used to compute the write timeout
)

// Config configures a Relay. All fields are required.
type Config struct {
	// Peers returns the other live gateways.
	Peers func() []metadata.Member
	// Dial opens a connection to a site port.
	Dial func(ctx context.Context, addr, protocol string) (net.Conn, error)
	// Deliver is called with each message from another gateway. It must not block.
	Deliver func(record.Unstored)
	Dropped *metrics.Counter // counts messages that could not be sent to a gateway
	Logger  *slog.Logger
}

// Relay sends and receives the unstored messages of one gateway.
type Relay struct {
	cfg     Config
	limiter *loglimit.Logger
	running sync.WaitGroup

	mu     sync.Mutex
	ctx    context.Context // Run's context; nil until Run is called
	queues map[metadata.NodeID]*queue
}

// queue holds the frames for one gateway. It is guarded by Relay.mu.
type queue struct {
	to     metadata.Member
	frames []frame
	bytes  int
	added  chan struct{}
}

type frame struct {
	bytes []byte // shared by all queues
	at    time.Time
}

// New returns a Relay. It sends and receives only while Run is running.
func New(cfg Config) *Relay {
	return &Relay{cfg: cfg, limiter: loglimit.New(cfg.Logger), queues: map[metadata.NodeID]*queue{}}
}

// Run receives messages on ln, which must accept connections only from gateways of the site. It returns nil
// when ctx is canceled, or the error from ln.Accept.
func (r *Relay) Run(ctx context.Context, ln net.Listener) error {
	running, cancel := context.WithCancel(ctx)
	context.AfterFunc(running, func() { ln.Close() })
	r.mu.Lock()
	r.ctx = running
	r.mu.Unlock()
	defer func() {
		r.mu.Lock()
		cancel() // under the lock, so that Send cannot start a sender during Wait
		r.mu.Unlock()
		r.running.Wait()
	}()
	for {
		conn, err := ln.Accept()
		if err != nil && ctx.Err() != nil {
			return nil
		}
		if err != nil {
			return err
		}
		r.running.Go(func() { r.receive(running, conn) })
	}
}

func (r *Relay) receive(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	in := bufio.NewReader(conn)
	for {
		u, err := readFrame(in)
		if errors.Is(err, errMalformed) {
			r.limiter.Warn("mqtt: received a malformed relay message from a gateway", "gateway", transport.PeerName(conn), "error", err)
		}
		if err != nil {
			return
		}
		r.cfg.Deliver(u)
	}
}

// Send queues messages for all other gateways. It never blocks.
func (r *Relay) Send(all []record.Unstored) {
	peers := r.cfg.Peers()
	now := time.Now()
	frames := make([]frame, len(all))
	for i, u := range all {
		frames[i] = frame{encodeFrame(u), now}
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.ctx == nil || r.ctx.Err() != nil {
		r.cfg.Dropped.Add(len(peers) * len(all))
		return
	}
	for _, to := range peers {
		q := r.queueFor(to)
		for _, f := range frames {
			if q.bytes >= maxQueueBytes {
				r.cfg.Dropped.Inc()
				continue
			}
			q.frames = append(q.frames, f)
			q.bytes += len(f.bytes)
		}
		chans.Wake(q.added)
	}
}

// queueFor returns a gateway's queue, creating it and starting its sender if necessary. r.mu must be held.
func (r *Relay) queueFor(to metadata.Member) *queue {
	q := r.queues[to.ID]
	if q == nil {
		q = &queue{added: make(chan struct{}, 1)}
		r.queues[to.ID] = q
		ctx := r.ctx
		r.running.Go(func() { r.send(ctx, q) })
	}
	q.to = to
	return q
}

// send writes a queue's frames until the queue has been empty for idleTimeout.
func (r *Relay) send(ctx context.Context, q *queue) {
	var l link
	defer l.close()
	for r.awaitFrames(ctx, q) {
		to, frames := r.take(q)
		if len(frames) == 0 {
			continue
		}
		if err := r.write(ctx, &l, to, frames); err != nil {
			l.close()
			r.cfg.Dropped.Add(len(frames))
			r.limiter.Warn("mqtt: subscribers on another gateway are missing messages while the disk is full", "gateway", to.Name, "error", err)
			_ = retry.Sleep(ctx, redialDelay)
		}
	}
}

// awaitFrames waits until the queue may have frames. If it stays idle or ctx is canceled, awaitFrames removes
// the queue and returns false.
func (r *Relay) awaitFrames(ctx context.Context, q *queue) bool {
	select {
	case <-q.added:
		return true
	case <-ctx.Done():
	case <-time.After(idleTimeout):
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(q.frames) > 0 && ctx.Err() == nil {
		return true
	}
	delete(r.queues, q.to.ID)
	return false
}

// take empties a queue and returns the frames that are not too old.
func (r *Relay) take(q *queue) (to metadata.Member, frames [][]byte) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, f := range q.frames {
		if time.Since(f.at) > maxQueueAge {
			r.cfg.Dropped.Inc()
			continue
		}
		frames = append(frames, f.bytes)
	}
	q.frames = nil
	q.bytes = 0
	return q.to, frames
}

// link is the connection to one gateway. The zero value is not connected.
type link struct {
	conn   net.Conn
	closed chan struct{} // closed once conn has been closed or has failed
}

func (l *link) close() {
	if l.conn != nil {
		l.conn.Close()
		*l = link{}
	}
}

func (r *Relay) write(ctx context.Context, l *link, to metadata.Member, frames [][]byte) error {
	if l.conn == nil || chans.IsReady(l.closed) {
		l.close()
		conn, err := transport.DialGateway(ctx, r.cfg.Dial, to.Name, to.Address, Protocol)
		if err != nil {
			return err
		}
		closed := make(chan struct{})
		*l = link{conn, closed}
		r.running.Go(func() { // without a reader, the first write after the peer restarts would be silently lost
			defer context.AfterFunc(ctx, func() { conn.Close() })()
			_, _ = io.Copy(io.Discard, conn)
			close(closed)
		})
	}
	all := bytes.Join(frames, nil)
	if err := l.conn.SetWriteDeadline(time.Now().Add(maxQueueAge + time.Duration(len(all))*time.Second/minLinkSpeed)); err != nil {
		return err
	}
	_, err := l.conn.Write(all)
	return err
}
