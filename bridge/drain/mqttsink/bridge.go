package mqttsink

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"cistern/bridge/drain"
	"cistern/bridge/drain/pace"
	"cistern/bridge/mqtt/client"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/mqtt/topicmap"
	"cistern/bridge/record"
	"cistern/bridge/status"
	"cistern/gossip/base/chans"
	"cistern/gossip/base/loglimit"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

const (
	// partitionsInterval is how often a bridge looks for new partitions.
	partitionsInterval = time.Second
	// maxReading is the number of partitions of a bridge that may have records in memory at the same time,
	// apart from those that wait to resend a suspect.
	maxReading = 4
	// meteredRestoreInterval is how often unchanged retained messages may be restored over a link with limits.
	meteredRestoreInterval = time.Hour
)

// BridgeConfig configures a [Bridge].
type BridgeConfig struct {
	Name   string
	Topics topicmap.Rules
	// Omits names the bridges whose inbound messages are not sent, including this one; see [record.HeaderBridge].
	Omits []string

	CleanSession bool // no message waits for a connection
	QueueQoS0    bool // QoS 0 messages wait like the others

	Partitions  func() []metadata.PartitionID
	OpenLog     func(metadata.PartitionID) (Log, error) // called again after an error
	Positions   map[metadata.PartitionID]Position       // a partition without one is read from its start
	Retained    iter.Seq[*record.Message]               // the site's retained messages for the outbound rules
	IsRetained  func(*record.Message) bool              // whether a message is one of those, and not just equal to one
	IsUnrelated func(stream string) bool                // whether the routes keep all outbound topics out of a stream
	Limiter     *pace.Limiter                           // nil for no limits
}

// Bridge publishes the messages that match its outbound rules; see "Bridges" in the package documentation.
type Bridge struct {
	cfg               BridgeConfig
	sink              *Sink
	toRemote, toLocal topicmap.Mapper
	reading           chan struct{} // semaphore; see maxReading
	losses            *loglimit.Logger
	qos0              qos0Checks
	restoring         bool      // a connection closed during restoreRetained; used by one connection at a time
	restoredAll       time.Time // when that last included the unchanged messages

	sent, unqueued, denied, missed atomic.Int64 // see status.BridgeOutbound

	mu        sync.Mutex
	readers   map[metadata.PartitionID]*logReader
	connected bool
	limited   string // see status.BridgeOutbound
}

// NewBridge returns a bridge, which connects when Run is called. broker.QoS is the highest QoS that it uses. NewBridge
// returns an error if broker.URL is invalid.
func NewBridge(broker Config, c BridgeConfig) (*Bridge, error) {
	s, err := New(broker)
	if err != nil {
		return nil, err
	}
	s.uplink.Name = "bridge"
	s.bridge = &Bridge{cfg: c, sink: s, toRemote: c.Topics.ToRemote(), toLocal: c.Topics.ToLocal(), reading: make(chan struct{}, maxReading),
		losses: loglimit.New(broker.Logger), readers: map[metadata.PartitionID]*logReader{}}
	return s.bridge, nil
}

// Run publishes until ctx is canceled, and then waits up to [drain.StopGrace] for the last acknowledgments.
func (b *Bridge) Run(ctx context.Context) {
	var readers, connection sync.WaitGroup
	b.startReaders(ctx, &readers)
	connected, disconnect := context.WithCancel(context.WithoutCancel(ctx))
	connection.Go(func() { _ = b.sink.Run(connected) }) // it never fails
	for retry.Sleep(ctx, retry.UntilNext(partitionsInterval)) == nil {
		b.startReaders(ctx, &readers)
	}
	defer time.AfterFunc(drain.StopGrace, disconnect).Stop()
	readers.Wait()
	disconnect()
	connection.Wait()
}

// startReaders starts a reader for each partition that has none yet.
func (b *Bridge) startReaders(ctx context.Context, running *sync.WaitGroup) {
	for _, p := range b.cfg.Partitions() {
		if b.reader(p) != nil || ctx.Err() != nil {
			continue
		}
		log, err := b.cfg.OpenLog(p)
		if err != nil {
			continue // no gateway with a replica responds, which has its own warning
		}
		at, isKnown := b.cfg.Positions[p]
		if !isKnown {
			at.Dropped = never
		}
		r := &logReader{bridge: b, partition: p, log: log, position: at, unrelatedFrom: never}
		if b.cfg.IsUnrelated(p.Stream) {
			r.unrelatedFrom = log.EndOffset()
		}
		b.mu.Lock()
		r.setConnected(b.connected)
		b.readers[p] = r
		b.mu.Unlock()
		running.Go(func() { r.run(ctx) })
	}
}

// reader returns the reader of a partition, or nil.
func (b *Bridge) reader(p metadata.PartitionID) *logReader {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.readers[p]
}

func (b *Bridge) hasSeveralPartitions() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return len(b.readers) > 1
}

func (b *Bridge) allReaders() []*logReader {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.Collect(maps.Values(b.readers))
}

// setConnected marks the start or the end of an outage.
func (b *Bridge) setConnected(connected bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.connected = connected
	for _, r := range b.readers {
		r.setConnected(connected)
	}
}

// reserve returns the limiter's reservation for a packet, once it is granted or ctx is canceled. It is nil if there are
// no limits.
func (b *Bridge) reserve(ctx context.Context, c *conn, p *packet.Publish) (r *pace.Reservation, hasWaited bool) {
	if !b.cfg.Limiter.HasLimits() {
		return nil, false // the upstream's ramp-up need not delay a bridge
	}
	r = b.cfg.Limiter.Reserve(pace.Class{Lane: "bridge " + b.cfg.Name}, p.Size(c.version))
	if chans.IsReady(r.Granted()) {
		return r, false
	}
	c.flush()
	b.awaitGrant(ctx, r)
	return r, true
}

// awaitGrant waits until the limiter allows a message, or ctx is canceled. A wait for the schedule or for the next day's
// budget counts as an outage.
func (b *Bridge) awaitGrant(ctx context.Context, r *pace.Reservation) {
	for ctx.Err() == nil && !chans.IsReady(r.Granted()) {
		if reason := b.cfg.Limiter.Status().Reason; reason == pace.ClosedBudget || reason == pace.ClosedSchedule {
			b.mu.Lock()
			b.limited = reason
			b.mu.Unlock()
		}
		select {
		case <-r.Granted():
		case <-ctx.Done():
		case <-time.After(time.Second):
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.limited == "" {
		return
	}
	b.limited = ""
	for _, reader := range b.readers {
		reader.setConnected(b.connected)
	}
}

// queues reports whether a message that is sent with the given QoS waits for the end of an outage.
func (b *Bridge) queues(qos byte) bool { return !b.cfg.CleanSession && (qos > 0 || b.cfg.QueueQoS0) }

// Positions returns the value for BridgeConfig.Positions with which another Bridge continues.
func (b *Bridge) Positions() map[metadata.PartitionID]Position {
	all := map[metadata.PartitionID]Position{}
	maps.Copy(all, b.cfg.Positions)
	for _, r := range b.allReaders() {
		all[r.partition], _ = r.progress()
	}
	return all
}

// IsPending reports whether the bridge has yet to send a retained message. For nil, it reports whether any records
// from before this connection are waiting, since they may include a deletion.
func (b *Bridge) IsPending(m *record.Message) bool {
	if m == nil {
		return slices.ContainsFunc(b.allReaders(), func(r *logReader) bool {
			at, outageEnd := r.progress()
			return at.Offset < outageEnd
		})
	}
	unread, dropped := b.locate(m)
	return unread || dropped
}

// locate reports whether the record of a retained message lies ahead, and whether it was published during the last
// outage and has not been restored yet.
func (b *Bridge) locate(m *record.Message) (unread, dropped bool) {
	r := b.reader(m.Partition)
	if r == nil {
		return false, false
	}
	at, outageEnd := r.progress()
	return m.Offset >= at.Offset, at.Dropped <= m.Offset && m.Offset < outageEnd
}

// Connection reports whether the bridge is connected, or else why its last attempt has failed. It counts as connected
// while it restores retained messages, which can take minutes on a slow link.
func (b *Bridge) Connection() (connected bool, failure string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.connected {
		return true, ""
	}
	return false, b.sink.uplink.Status().LastError
}

// Status returns the bridge's counters.
func (b *Bridge) Status() status.BridgeOutbound {
	b.mu.Lock()
	defer b.mu.Unlock()
	s := status.BridgeOutbound{Sent: b.sent.Load(), Unqueued: b.unqueued.Load(), Denied: b.denied.Load(), Missed: b.missed.Load(),
		NoRetain: len(b.sink.fallbacks.List()) > 0, Limited: b.limited}
	for _, r := range b.readers {
		at, _ := r.progress()
		s.Lag += max(0, r.log.HighWatermark()-at.Offset)
		if err := r.lastFailure(); err != nil {
			s.Stalled = err.Error()
		}
	}
	return s
}

// refusalsAt returns what is known about the messages that are sent with a QoS.
func (b *Bridge) refusalsAt(qos byte) *refusals {
	if qos == 0 {
		return &b.qos0.topics
	}
	return &b.sink.refusals
}

// errNoRemoteTopic is the error for a message whose rule gives it a topic that it can't have on the broker.
var errNoRemoteTopic = &rejection{Rejection: client.Rejection{Packet: packet.TypePuback, Reason: packet.TopicNameInvalid},
	local: "the topic is invalid or reserved on the broker"}

// errTopicRefused is the error for a message whose topic the bridge has given up.
var errTopicRefused = &rejection{Rejection: client.Rejection{Packet: packet.TypePuback, Reason: packet.NotAuthorized},
	local: "it was not sent, because the broker keeps refusing this topic", localName: "TOPIC_GIVEN_UP"}

// packetFor returns a message the way a bridge publishes it, with the device's properties and none of Cistern's. m
// must match an outbound rule. The result is nil if topic, its name on the broker, can't be used.
func (b *Bridge) packetFor(c *conn, m *record.Message) (p *packet.Publish, topic string) {
	topic, rule := b.toRemote.Map(m.Topic)
	// A rule may name a $ topic, such as $aws/things/, but a device must not be able to choose one or to
	// impersonate a gateway.
	reserved := strings.HasPrefix(topic, "$") && !strings.HasPrefix(rule.RemoteFilter(), "$")
	isReport := strings.HasPrefix(topic, metadata.StatusStream+"/")
	if reserved || isReport || !isTopicName(topic) {
		return nil, topic
	}
	p = new(m.Publish(time.Now()))
	p.Topic = []byte(topic)
	p.QoS = min(byte(rule.QoS), m.QoS, c.qos)
	b.sink.cfg.Origin.Mark(p)
	return p, topic
}

// restorable yields the retained messages to publish on a new connection. The broker may have a newer value for a
// topic that the bridge also reads, so such a topic is restored only if it has changed during the outage. The same
// goes for all topics unless withUnchanged is set.
func (b *Bridge) restorable(withUnchanged bool) iter.Seq[*record.Message] {
	inbound := b.cfg.Topics.Inbound()
	return func(yield func(*record.Message) bool) {
		for m := range b.cfg.Retained {
			isInbound := slices.ContainsFunc(inbound, func(r topicmap.Rule) bool { return packet.Match(r.LocalFilter(), m.Topic) })
			unread, dropped := b.locate(m)
			isNeeded := dropped || (withUnchanged && !isInbound)
			if isNeeded && !unread && !yield(m) {
				return
			}
		}
	}
}

// restoreRetained publishes the retained messages on a new connection, ahead of any record, as Mosquitto does. The
// broker may have lost them, or missed them during the outage.
func (b *Bridge) restoreRetained(c *conn) {
	// One of these messages may have caused the previous connection to close, and it must not block the records.
	if b.restoring {
		b.restoring = false
		return
	}
	b.publishRetained(c)
	if b.restoring = c.ctx.Err() != nil; b.restoring {
		b.losses.Warn("the connection closed while the bridge resent its retained messages; if this recurs, the broker's log may name one that it refuses")
		return
	}
	for _, r := range b.allReaders() {
		r.update(func(at *Position) { at.Dropped = never })
	}
}

// publishRetained returns once the broker has read every restorable message, or the connection has closed.
func (b *Bridge) publishRetained(c *conn) {
	flights := make(chan *inflightMsg, c.maxInflight)
	var rejected error
	var wg sync.WaitGroup
	wg.Go(func() {
		for f := range flights {
			if rej, ok := errors.AsType[*rejection](c.await(f)); ok {
				rejected = fmt.Errorf("topic %.200q: %w", f.topic, rej)
			}
			c.window.release(f.credit)
			f.paced.Lost()
		}
	})
	mayRetain := c.mayRetain(time.Now())
	// A flapping connection must not use up the upstream's budget.
	isAffordable := !b.cfg.Limiter.HasLimits() || time.Since(b.restoredAll) >= meteredRestoreInterval
	withUnchanged := mayRetain && isAffordable && !c.isReplacement
	if withUnchanged {
		b.restoredAll = time.Now()
	}
	hasQoS0 := false
	for m := range b.restorable(withUnchanged) {
		p, topic := b.packetFor(c, m)
		if p == nil || int64(p.Size(c.version)) > c.maxSize {
			continue // this was reported for its record
		}
		if _, rejections := b.refusalsAt(p.QoS).lastResult(topic); rejections > 0 {
			continue // so was this
		}
		p.Retain = mayRetain
		hasQoS0 = hasQoS0 || p.QoS == 0
		paced, _ := b.reserve(c.ctx, c, p)
		reserved, err := c.window.acquire(c.ctx, p.Size(c.version), false)
		if err != nil || c.ctx.Err() != nil {
			paced.Cancel()
			break
		}
		f := &inflightMsg{topic: topic, credit: reserved, paced: paced, result: make(chan error, 1)}
		c.publish(p, f)
		flights <- f
	}
	c.flush()
	close(flights)
	wg.Wait()
	if hasQoS0 {
		_ = c.awaitRead() // restoreRetained notices a closed connection
	}
	if rejected != nil {
		b.sink.cfg.Logger.Warn("the broker rejected retained messages that the bridge resent after connecting", "last", rejected)
	}
}
