package relay

import (
	"bufio"
	"context"
	"errors"
	"io"
	"net"
	"sync"
	"time"

	"cistern/bridge/interest"
	"cistern/bridge/record"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
	"cistern/gossip/transport"
)

const (
	// maxQueueBytes limits the queue to one gateway. The last message may exceed it.
	maxQueueBytes = 4 << 20
	// reportBytes is the size of a queued record.Live, without its message.
	reportBytes = 128
	// maxSpareFrames is the capacity up to which a queue is reused.
	maxSpareFrames = 256
	// writeTimeout is how long a gateway may take for a full queue. Its subscribers have long since gone on with the log.
	writeTimeout = 10 * time.Second
)

// link is this gateway's end of the two connections with another one, each of which carries the messages of the gateway
// that has opened it.
type link struct {
	relay   *Relay
	gateway string
	added   chan struct{}

	// Guarded by Relay.mu.
	address   string // "" unless the gateway is alive
	sending   task
	receiving task

	mu     sync.Mutex
	isOpen bool   // it accepts messages
	epoch  uint64 // increases whenever messages may have been lost
	queue  []record.Live
	bytes  int
}

// enqueue queues l and reports whether it had space, unless the link's epoch is not the expected one.
func (l *link) enqueue(live record.Live, expected uint64) (isQueued bool, epoch uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.isOpen || l.bytes >= maxQueueBytes || l.epoch != expected {
		return false, l.epoch
	}
	l.queue = append(l.queue, live)
	l.bytes += reportBytes
	if live.Message != nil {
		l.bytes += live.Message.Size
	}
	if len(l.queue) == 1 {
		chans.Wake(l.added)
	}
	return true, l.epoch
}

// take empties the queue, which goes on with the empty buffer spare.
func (l *link) take(spare []record.Live) (all []record.Live) {
	l.mu.Lock()
	defer l.mu.Unlock()
	all, l.queue = l.queue, spare
	l.bytes = 0
	return all
}

func (l *link) open() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.isOpen = true
}

// fail discards the queue, whose messages were queued in the belief that the earlier ones had arrived.
func (l *link) fail() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.countMissed(l.queue)
	l.isOpen = false
	l.epoch++
	l.queue = nil
	l.bytes = 0
	chans.IsReady(l.added)
}

// countMissed counts the messages that were not sent, and that the log can't supply.
func (l *link) countMissed(unsent []record.Live) {
	for _, live := range unsent {
		if live.Message != nil && live.Number == 0 {
			l.relay.cfg.Missed.Inc()
		}
	}
}

// run sends messages until ctx is canceled. It connects only when there is one.
func (l *link) run(ctx context.Context, site interest.Site, address string) {
	backoff := retry.Backoff{Min: 100 * time.Millisecond, Max: 5 * time.Second}
	for {
		l.open()
		if chans.Await(ctx, l.added) == nil {
			// Errors are not logged, since the site reports its broken links.
			if conn, err := transport.DialGateway(ctx, site.Dial, l.gateway, address, Protocol); err == nil {
				l.write(ctx, conn)
				backoff.Reset()
			}
		}
		l.fail()
		if backoff.Sleep(ctx) != nil {
			return
		}
	}
}

// write sends the queue on conn, until that fails or ctx is canceled.
func (l *link) write(ctx context.Context, conn net.Conn) {
	var reading sync.WaitGroup
	defer reading.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	context.AfterFunc(ctx, func() { conn.Close() })
	reading.Go(func() { // without a reader, the first write after the gateway has restarted would seem to succeed
		_, _ = io.Copy(io.Discard, conn)
		cancel()
	})
	out := newFrameWriter(conn, l.relay.origin, l.relay.start)
	var spare []record.Live
	for ok := true; ok; ok = chans.Await(ctx, l.added) == nil {
		all := l.take(spare)
		if conn.SetWriteDeadline(time.Now().Add(writeTimeout)) != nil || out.write(all) != nil {
			l.countMissed(all)
			return
		}
		clear(all)
		spare = nil
		if cap(all) <= maxSpareFrames {
			spare = all[:0]
		}
	}
}

// receive delivers the messages on conn, until that fails or ctx is canceled.
func (l *link) receive(ctx context.Context, conn net.Conn) {
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	in, err := newFrameReader(bufio.NewReader(conn))
	if err != nil {
		return
	}
	var live record.Live
	for live, err = in.read(); err == nil; live, err = in.read() {
		l.relay.foreign.note(&live)
		l.relay.deliver(live)
	}
	l.relay.foreign.forget(in.origin)
	if errors.Is(err, errMalformed) {
		l.relay.limiter.Warn("mqtt: received a malformed live message from a gateway", "gateway", l.gateway, "error", err)
	}
	if to := l.relay.receiver.Load(); to != nil {
		(*to).Disconnected(in.origin)
	}
}
