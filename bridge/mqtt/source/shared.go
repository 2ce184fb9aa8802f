package source

import (
	"context"
	"sync"
	"time"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/retry"
)

// Subscriber is used in place of Run for a bridge that also sends. The source then reads from the sink's connections, so
// that both directions need only one client ID. It stores messages until ctx is canceled, and then leaves them with the
// broker.
func (s *Source) Subscriber(ctx context.Context) client.Subscriber {
	s.running = ctx
	return s
}

// attachment implements client.Receiver.
type attachment struct {
	*native
	done sync.WaitGroup
}

// Attach implements client.Subscriber. The previous Receiver must have been detached.
func (s *Source) Attach(shared client.Shared) client.Receiver {
	c := newConnection(s.running, s)
	c.shared = true
	c.isFromUpstream = s.isUpstream(s.running)
	a := &attachment{native: c.useNative(shared.Conn, shared.Send, func(clean bool) {
		if !clean {
			shared.Fail(context.Cause(c.ctx))
		}
	})}
	shared.In.SetMaxSize(maxPacketSize)
	if s.running.Err() != nil {
		return a
	}
	c.setConnected(shared.SessionPresent)
	a.done.Go(func() {
		defer s.state.setDisconnected()
		if err := c.run(); !c.isStopped(err) {
			s.state.setError(err)
		}
	})
	return a
}

// Detach implements client.Receiver.
func (a *attachment) Detach(reason error) {
	a.fail(reason)
	a.done.Wait()
}

// Publishing implements client.Receiver.
func (a *attachment) Publishing(p *packet.Publish) {
	if _, rule := a.toLocal.Map(string(p.Topic)); rule == nil {
		return
	}
	if p.Retain {
		a.snapshots.markPublished(p.Topic)
	}
	if a.protocol == client.V311 {
		a.echoes.expect(p, time.Now())
	}
}

const (
	// catchUpTimeout bounds CatchUp, since inbound messages may never let up, or may be waiting for the
	// uplink to free disk space.
	catchUpTimeout = 5 * time.Second
	// catchUpInterval is how often CatchUp polls the window.
	catchUpInterval = 10 * time.Millisecond
)

// CatchUp implements client.Receiver. It relies on the broker starting to send the session's queue before it
// responds to SUBSCRIBE.
func (a *attachment) CatchUp() {
	if !a.config.Topics.HasTwoWay() {
		return
	}
	ctx, cancel := context.WithTimeout(a.ctx, catchUpTimeout)
	defer cancel()
	isBehind := func() bool { st := a.Status(); return len(st.Subscriptions) == 0 || st.InWindow > 0 }
	for isBehind() && !a.snapshots.waitingForSink.Load() && retry.Sleep(ctx, catchUpInterval) == nil {
	}
}

// HasReceivedRetained implements client.Receiver.
func (a *attachment) HasReceivedRetained(topic string) bool {
	return a.snapshots.isReceived([]byte(topic))
}

const (
	// echoTimeout is how long an echo is expected. If the broker sends none, an identical message within this
	// time is mistaken for it.
	echoTimeout = 30 * time.Second
	// maxEchoes limits the number of expected echoes. Older ones are forgotten, and are stored a second time
	// if they do arrive.
	maxEchoes = 1 << 15
)

// echoes recognizes the site's own messages on a standard MQTT 3.1.1 connection, which has neither No Local
// nor a place for a marker. Identical payloads prove nothing, since devices repeat them, but counting them
// works, because each published message comes back exactly once. The state outlives connections, since the
// broker queues echoes in the session. The zero value expects no echoes.
type echoes struct {
	mu      sync.Mutex
	queue   []echo         // oldest first, including those that have already arrived
	queued  map[uint64]int // number of entries in queue, by hash
	pending map[uint64]int // how many of those entries (the newest ones) have not arrived, by hash
}

type echo struct {
	hash uint64
	sent time.Time
}

func echoHash(p *packet.Publish) uint64 { return 31*hashBytes(p.Topic) + hashBytes(p.Payload) }

func (e *echoes) expect(p *packet.Publish, now time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.expire(now)
	if e.queued == nil {
		e.queued = map[uint64]int{}
		e.pending = map[uint64]int{}
	}
	hash := echoHash(p)
	e.queue = append(e.queue, echo{hash, now})
	e.queued[hash]++
	e.pending[hash]++
}

// take reports whether p is an expected echo, and if so, stops expecting it.
func (e *echoes) take(p *packet.Publish, now time.Time) bool {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.expire(now)
	hash := echoHash(p)
	if e.pending[hash] == 0 {
		return false
	}
	e.pending[hash]--
	return true
}

func (e *echoes) expire(now time.Time) {
	for len(e.queue) > maxEchoes || (len(e.queue) > 0 && now.Sub(e.queue[0].sent) > echoTimeout) {
		hash := e.queue[0].hash
		e.queue = e.queue[1:]
		e.queued[hash]--
		e.pending[hash] = min(e.pending[hash], e.queued[hash])
		if e.queued[hash] == 0 {
			delete(e.queued, hash)
			delete(e.pending, hash)
		}
	}
}
