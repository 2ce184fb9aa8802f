package mqtt

import (
	"context"
	"sync"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// This file changes the routes while clients publish. Partitions are committed and read independently, so the first
// message that a topic sends to its new partition could overtake the last ones in its previous partition. It therefore
// waits until that partition has settled: its records are committed, and subscribers have been offered them. Messages
// on other topics don't wait, except behind such a message on their connection.

const (
	// settleTimeout limits the whole wait, since the previous partition may have no leader.
	settleTimeout = 5 * time.Second
	// slowSubscriberWait limits the wait for a subscriber that is behind. Some firmware gives up on a PUBACK after 500 ms.
	slowSubscriberWait = 300 * time.Millisecond
	// otherGatewaysWait is the time that the other gateways get to deliver a committed record.
	otherGatewaysWait = 200 * time.Millisecond
	// timestampStep separates the timestamps in the two partitions, which decide between retained messages.
	timestampStep = time.Millisecond
)

// routing holds the routes that messages take. It is immutable.
type routing struct {
	router *Router

	// These are nil except during a change.
	previous *Router
	settled  map[metadata.PartitionID]chan struct{} // closed when that partition of previous has settled
}

// router returns the Router that is in effect.
func (s *Server) router() *Router { return s.routing.Load().router }

// Reroute applies Config.Routes to all clients. Call it when its routes or streams have changed. It returns once no
// message waits for the change, which takes at most five seconds, or when ctx is canceled.
func (s *Server) Reroute(ctx context.Context) {
	s.rerouteMu.Lock()
	defer s.rerouteMu.Unlock()
	previous, next := s.router(), s.config.Routes.Router()
	s.extendSubscriptions()
	if next == previous {
		return
	}
	change := &routing{router: next, previous: previous, settled: map[metadata.PartitionID]chan struct{}{}}
	partitions := previous.Partitions("#")
	for _, p := range partitions {
		change.settled[p] = make(chan struct{})
	}
	s.routing.Store(change)
	var settling sync.WaitGroup
	for _, p := range partitions {
		settling.Go(func() {
			s.settle(ctx, p)
			close(change.settled[p])
		})
	}
	settling.Wait()
	s.routing.Store(&routing{router: next})
}

// extendSubscriptions makes all subscriptions read the streams that are newer than they are.
func (s *Server) extendSubscriptions() {
	site := s.config.Site
	s.fanout.Extend(site != nil && site.WasOutOfTouch(time.Time{}))
}

// settle waits until no later message can overtake those that the Appender has accepted for p.
func (s *Server) settle(ctx context.Context, p metadata.PartitionID) {
	ctx, cancel := context.WithTimeout(ctx, settleTimeout)
	defer cancel()
	s.config.AwaitResults(ctx, p)
	earliest := time.Now().Add(timestampStep)
	if s.config.Site != nil {
		earliest = time.Now().Add(otherGatewaysWait)
	}
	s.fanout.AwaitDelivered(ctx, p, slowSubscriberWait)
	_ = retry.Sleep(ctx, time.Until(earliest))
}

// moved returns the channel that a message has to wait for, or nil if no change is moving its topic. topic must not be empty.
func (r *routing) moved(topic string, by origin) <-chan struct{} {
	if r.previous == nil {
		return nil
	}
	from := r.previous.resolve(topic, by).partition
	if from == r.router.resolve(topic, by).partition {
		return nil
	}
	return r.settled[from]
}

// destination returns the destination of a topic under r, once a message may be sent there.
func (c *conn) destination(r *routing, topic []byte) *destination {
	// Deferred messages hold back only those for their own partition. So the routes stay until the client reconnects to resend them.
	if c.router != r.router && c.deferred == nil {
		c.router = r.router
		c.routeCache = destinations{}
		c.clock.lastRead = time.Now() // see timestampStep
	}
	from := origin{c.client, c.owner().ProvenUser()}
	d := c.routeCache.find(topic, c.router, from)
	if settled := r.moved(d.topic, from); settled != nil {
		_ = chans.Await(c.ctx, settled) // the Appender may still take the message of a connection that has ended
		c.clock.lastRead = time.Now()
	}
	return d
}

// Map is like [Router.Map] with the routes in effect. It blocks while the topic is moving to another partition.
func (s *Server) Map(p *packet.Publish, rec *batch.Record) (metadata.PartitionID, error) {
	r := s.routing.Load()
	if len(p.Topic) > 0 {
		if settled := r.moved(record.UnsafeString(p.Topic), origin{}); settled != nil {
			<-settled
		}
	}
	return r.router.Map(p, rec)
}

// MapRejected is like [Router.MapRejected] with the routes in effect.
func (s *Server) MapRejected(p *packet.Publish, reason string, rec *batch.Record) metadata.PartitionID {
	return s.router().MapRejected(p, reason, rec)
}
