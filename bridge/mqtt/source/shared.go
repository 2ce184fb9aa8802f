package source

import (
	"context"
	"fmt"
	"log/slog"
	"sync"
	"time"

	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/gossip/base/retry"
)

// NewShared returns a source that reads on the connections of the MQTT uplink, as its client.Subscriber. So a bridge needs one
// connection and one client id for both directions. Of config it uses URL, ClientID, Topics, Window and CleanSession.
//
// unsubscribe has topic filters that are removed from a session which the broker has kept.
//
// The source is not run. It stores messages until ctx ends. After that it leaves them to the broker, and the uplink goes on.
func NewShared(ctx context.Context, config Config, unsubscribe []string, router Router, appender Appender, log *slog.Logger) *Source {
	s := newSource(config, router, appender, log)
	s.running, s.uplink = ctx, &Uplink{URL: config.URL, Topics: config.Topics}
	s.staleFilters = unsubscribe
	return s
}

// attachment implements client.Receiver.
type attachment struct {
	*native
	done sync.WaitGroup
}

// Attach implements client.Subscriber, for a source from NewShared. The previous Receiver must be detached.
func (s *Source) Attach(shared client.Shared) client.Receiver {
	c := newConnection(s.running, s)
	c.isShared, c.isFromCentre = true, true
	a := &attachment{native: c.useNative(shared.Conn, shared.Send, func(clean bool) {
		if !clean {
			shared.Fail(context.Cause(c.ctx))
		}
	})}
	shared.In.SetSizeMax(maxPacketSize)
	if s.running.Err() != nil {
		return a
	}
	c.setConnected(shared.SessionPresent)
	a.done.Go(func() {
		defer s.state.setDisconnected()
		s.attached.Lock()
		defer s.attached.Unlock()
		if shared.SessionPresent {
			a.unsubscribe(s.staleFilters)
		}
		if err := c.run(); !c.isStopped(err) {
			s.state.setError(fmt.Errorf("mqtt source %s: %w", s.config.URL, err))
		}
	})
	return a
}

// Wait returns when a source from NewShared, whose context has ended, has sent its last acknowledgments.
func (s *Source) Wait() {
	s.attached.Lock()
	defer s.attached.Unlock()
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
		a.snapshots.notePublished(p.Topic)
	}
	if a.protocol == client.V311 {
		a.echoes.expect(p, time.Now())
	}
}

const (
	// catchUpTimeout bounds CatchUp, since inbound messages may never pause, or wait for the uplink to free the disk.
	catchUpTimeout = 5 * time.Second
	// catchUpInterval is how often CatchUp looks at the window.
	catchUpInterval = 10 * time.Millisecond
)

// CatchUp implements client.Receiver. A broker begins to send the session's queue before it responds to SUBSCRIBE.
func (a *attachment) CatchUp() {
	if !a.config.Topics.HasTwoWay() {
		return
	}
	ctx, cancel := context.WithTimeout(a.ctx, catchUpTimeout)
	defer cancel()
	isBehind := func() bool { st := a.Status(); return len(st.Subscriptions) == 0 || st.InWindow > 0 }
	for isBehind() && !a.snapshots.isWaitingForUplink.Load() && retry.Sleep(ctx, catchUpInterval) == nil {
	}
}

// HasReceivedRetained implements client.Receiver.
func (a *attachment) HasReceivedRetained(topic string) bool {
	return a.snapshots.isReceived([]byte(topic))
}

const (
	// echoTimeout is how long an echo is expected. If the broker sends none, an equal message within this time is mistaken for it.
	echoTimeout = 30 * time.Second
	// maxEchoes bounds the expected echoes. Older ones are forgotten, and stored a second time if they arrive.
	maxEchoes = 1 << 15
)

// echoes recognizes the site's own messages on a connection with standard MQTT 3.1.1, which has neither No Local nor a place for a mark.
// Equal payloads prove nothing, since devices repeat them, but their number does: each published message comes back once. It outlives
// connections, since the broker queues echoes in the session. The zero value expects none.
type echoes struct {
	mu      sync.Mutex
	queue   []echo         // oldest first, also those that have arrived
	queued  map[uint64]int // by hash: entries in queue
	pending map[uint64]int // by hash: how many of them, the newest, have not arrived
}

type echo struct {
	hash uint64
	sent time.Time
}

func echoHash(p *packet.Publish) uint64 { return 31*hashOf(p.Topic) + hashOf(p.Payload) }

func (e *echoes) expect(p *packet.Publish, now time.Time) {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.expire(now)
	if e.queued == nil {
		e.queued, e.pending = map[uint64]int{}, map[uint64]int{}
	}
	hash := echoHash(p)
	e.queue = append(e.queue, echo{hash, now})
	e.queued[hash]++
	e.pending[hash]++
}

// take reports whether p is an expected echo, which is then no longer expected.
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
	for len(e.queue) > maxEchoes || len(e.queue) > 0 && now.Sub(e.queue[0].sent) > echoTimeout {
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
