// Package relay passes MQTT messages that could not be stored to the other gateways of a site. Subscribers normally get
// messages from replicated logs. When the disk is full, this is the only way to those at other gateways.
//
// Delivery is at-most-once, like QoS 0, and ordered for each pair of gateways. Each gateway has a queue and a connection of its
// own, so a slow or dead one delays no other. There are no connections while all messages are stored.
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
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/gossip/transport"
)

// Protocol is the name of this protocol at the site port.
const Protocol = "cistern-relay"

const (
	maxQueueBytes = 4 << 20         // of the frames for one gateway; the last one may exceed it
	maxQueueAge   = 5 * time.Second // a command that arrives later does more harm than a missing one
	idleTimeout   = time.Minute     // after which a connection is closed
	redialPause   = time.Second
	slowestLink   = 64 << 10 // bytes per second, for the timeout of a write
)

// Config of a Relay. All fields are required.
type Config struct {
	// Peers returns the other gateways that are alive.
	Peers func() []metadata.Member
	// Dial opens a connection to a site port.
	Dial func(ctx context.Context, addr, protocol string) (net.Conn, error)
	// Deliver gets the messages of other gateways. It must not block.
	Deliver func(record.Unstored)
	Dropped *metrics.Counter // counts messages that could not be sent to a gateway
	Logger  *slog.Logger
}

// Relay sends and receives the unstored messages of one gateway.
type Relay struct {
	cfg     Config
	limiter *retry.LogLimiter
	running sync.WaitGroup

	mu     sync.Mutex
	ctx    context.Context // of Run; nil before it
	queues map[metadata.NodeID]*queue
}

// queue has the frames for one gateway. Relay.mu guards it.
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

// New returns a Relay. It sends and receives while Run runs.
func New(cfg Config) *Relay {
	return &Relay{cfg: cfg, limiter: retry.NewLogLimiter(cfg.Logger), queues: map[metadata.NodeID]*queue{}}
}

// Run receives messages on ln, which must only accept gateways of the site. It returns nil when ctx ends, or the error of ln.
func (r *Relay) Run(ctx context.Context, ln net.Listener) error {
	running, cancel := context.WithCancel(ctx)
	context.AfterFunc(running, func() { ln.Close() })
	r.mu.Lock()
	r.ctx = running
	r.mu.Unlock()
	defer func() {
		r.mu.Lock()
		cancel() // under the lock, so that Send starts no sender during the Wait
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
			r.limiter.Warn("mqtt: a gateway relays messages that can't be read", "gateway", transport.PeerName(conn), "error", err)
		}
		if err != nil {
			return
		}
		r.cfg.Deliver(u)
	}
}

// Send queues messages for all other gateways. It never blocks.
func (r *Relay) Send(all []record.Unstored) {
	peers, now := r.cfg.Peers(), time.Now()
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
			q.frames, q.bytes = append(q.frames, f), q.bytes+len(f.bytes)
		}
		retry.Wake(q.added)
	}
}

// queueFor returns the queue of a gateway, and starts its sender if it is new. mu is held.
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

// send writes the frames of a queue until it has been empty for idleTimeout.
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
			r.limiter.Warn("mqtt: subscribers at another gateway miss messages while the disk is full", "gateway", to.Name, "error", err)
			_ = retry.Sleep(ctx, redialPause)
		}
	}
}

// awaitFrames reports whether a queue may have frames. Otherwise it removes the queue.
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

// take empties a queue, and returns the frames that are not too old.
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
	q.frames, q.bytes = nil, 0
	return q.to, frames
}

// link is the connection to one gateway. The zero value has none.
type link struct {
	conn   net.Conn
	closed chan struct{} // closed when conn has ended
}

func (l *link) close() {
	if l.conn != nil {
		l.conn.Close()
		*l = link{}
	}
}

func (r *Relay) write(ctx context.Context, l *link, to metadata.Member, frames [][]byte) error {
	if l.conn == nil || retry.IsReady(l.closed) {
		l.close()
		conn, err := transport.DialGateway(ctx, r.cfg.Dial, to.Name, to.Address, Protocol)
		if err != nil {
			return err
		}
		closed := make(chan struct{})
		*l = link{conn, closed}
		r.running.Go(func() { // without a reader, the first write after a restart of the other gateway would vanish
			defer context.AfterFunc(ctx, func() { conn.Close() })()
			_, _ = io.Copy(io.Discard, conn)
			close(closed)
		})
	}
	all := bytes.Join(frames, nil)
	if err := l.conn.SetWriteDeadline(time.Now().Add(maxQueueAge + time.Duration(len(all))*time.Second/slowestLink)); err != nil {
		return err
	}
	_, err := l.conn.Write(all)
	return err
}
