package fanout

import (
	"cmp"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/bridge/interest"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/loglimit"
	"cistern/gossip/base/metric"
	"cistern/gossip/base/quota"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
)

// Log provides the committed records of one partition. StartOffset and HighWatermark must not block.
type Log interface {
	logreader.Log
	// HighWatermark is the offset after the last committed record.
	HighWatermark() int64
	// Watch returns a channel that is signaled when the high watermark moves.
	Watch() (moved <-chan struct{}, cancel func())
}

// Refresher is a Log whose high watermark may lag behind that of its leader on another gateway.
type Refresher interface {
	// Refresh advances HighWatermark past all records that were acknowledged before the call. It does not
	// block. It returns a channel that is closed when the refresh has completed or failed, or nil if none is
	// needed.
	Refresh() <-chan struct{}
}

// Verifier is a Log that can fall behind its site without knowing it. *sitelog.Log implements it and documents the methods.
type Verifier interface {
	Verify() <-chan struct{}
	VerifiedUntil() time.Time
}

// Retained is the index of retained messages, which holds the latest one for each topic.
type Retained interface {
	// From returns the offset below which all retained messages of partition p are in the index. Messages at
	// or above it must be passed to Observe.
	From(p metadata.PartitionID) int64
	// Observe adds a message that has the retain flag. Messages are passed in order per partition.
	Observe(m *record.Message)
	// Match returns the topics that match filter and have a retained message.
	Match(filter string) []string
	// Get returns the retained message of a topic, or nil if it was deleted since Match.
	Get(topic string) *record.Message
}

// Subscriber is the session that receives a Reader's messages.
type Subscriber interface {
	// Deliver offers a message. It returns false if the subscriber cannot accept it now. The subscriber must
	// then call Reader.Resume once it has capacity, after which the same message is offered again.
	Deliver(m *record.Message, delivery Delivery) (accepted bool)
	// Flush is called after a run of Deliver calls, so that the messages can be sent in one write.
	Flush()
}

// Client is a Subscriber that is subject to quotas; see package quota. Other subscribers use Config.Memory
// and are never evicted.
type Client interface {
	Subscriber
	Principal() quota.Principal
	// SessionKey identifies the session. The client ID is not enough, since different users may use the same
	// one.
	SessionKey() string
	// Memory returns the budget for the client's subscriptions.
	Memory() packet.Budget
	// Evict disconnects the client because its principal is the largest consumer of the named resource. It
	// must not block.
	Evict(resource string)
}

// Delivery holds the options with which a message is delivered to one subscriber. Overlapping subscriptions
// result in a single delivery.
type Delivery struct {
	QoS      byte     // at most the QoS of the message
	Retain   bool     // the retain flag
	Retained bool     // this is a retained message sent to a new subscription
	Exact    bool     // a matching filter is the topic itself, without wildcards
	IDs      []uint32 // identifiers of the matching subscriptions
	Share    *Share   // set for a shared subscription, in which case its Done or Return must be called
	Pending  *Pending // set for a live message, which has no partition and offset yet
}

// add adds a matching subscription to the delivery.
func (d *Delivery) add(sub *subscription, m *record.Message) {
	d.QoS = max(d.QoS, min(m.QoS, sub.Options.QoS()))
	d.Retain = d.Retain || (m.Retain && sub.Options.RetainAsPublished())
	d.Exact = d.Exact || sub.topicFilter() == m.Topic
	if sub.ID != 0 {
		d.IDs = append(d.IDs, sub.ID)
	}
}

// Config configures a Fanout.
type Config struct {
	Logs     func(metadata.PartitionID) (Log, error)
	Retained Retained             // nil disables retained messages
	Site     Site                 // if nil, shared subscriptions are local to this gateway and do not survive a restart
	Memory   packet.Budget        // for messages in flight to subscribers
	Lists    packet.Budget        // for the lists of retained topics still to be delivered; defaults to Memory
	Missed   *metrics.Counter     // counts records that were deleted, lost or late before subscribers received them
	Report   func(quota.Shortage) // called when the limit on shared subscriptions is reached; may be nil
	Interest *interest.Registry   // is told the filters of all subscriptions; may be nil
	Logger   *slog.Logger

	// Routed returns the partitions that the current routes select for a filter. If it is nil, they select all.
	Routed func(filter string) []metadata.PartitionID

	// Routable returns the partitions that every subscription reads, in a stable order; see [Fanout.Extend]. It may be nil.
	Routable func() []metadata.PartitionID

	// QueueQoS0 makes a session that was offline receive the QoS 0 deliveries that it missed, which MQTT
	// leaves optional (section 4.1), and makes all subscribers receive those that an outage has delayed. Leaving it
	// off prevents a device from acting on a stale command that was sent at QoS 0.
	QueueQoS0 bool

	// HasPeers is set if [Fanout.Receive] gets messages from other gateways.
	HasPeers bool
	// IsAvailable reports whether a partition can store records. If it is nil, all can.
	IsAvailable func(metadata.PartitionID) bool

	// Seconds returns the time on the site clock, which all gateways share. It defaults to the system clock.
	Seconds func() int64
}

// MissedCounter returns the counter for Config.Missed.
func MissedCounter(set *metrics.Set) *metrics.Counter {
	return metric.Counter(set, "cistern_mqtt_delivery_missed_total", "Messages that a subscriber missed because they were deleted or lost first, the disk was full, or an outage delayed them at QoS 0.")
}

// Fanout delivers the messages of all partitions to subscribers.
type Fanout struct {
	c         Config
	limits    tailLimits
	searches  searches
	finds     chan struct{} // semaphore that limits concurrent calls of Find
	limiter   *loglimit.Logger
	abandoned chan struct{} // closed by StopWaiting

	arrivals     arrivals
	pendingCount atomic.Int32 // see maxPending

	extendMu sync.Mutex             // held by Extend; acquired before mu
	routable []metadata.PartitionID // as of the last Extend; written with both extendMu and mu held

	mu         sync.RWMutex
	tree       tree
	partitions map[metadata.PartitionID]*partition
	poller     poller
	shares     map[string]*Share // by filter
	shareLimit quota.Limit       // limits shared subscriptions
	catchUps   int               // number of running catch-up tails
	queue      []*partition      // partitions whose readers are waiting for a catch-up tail
	running    sync.WaitGroup

	resumeMu sync.Mutex           // acquired with a subscriber's lock held; no other lock may be acquired under it
	resumed  map[*Reader]struct{} // readers whose subscribers have called Resume
	resuming bool                 // the resume goroutine is running
	sharing  bool                 // the runShares goroutine is running

	sharesDue chan struct{}   // signaled when runShares needs to update the shared subscriptions
	stop      <-chan struct{} // see Start
	started   bool            // releasePreviousProcess has succeeded; used only by runShares
}

// New returns a Fanout without readers.
func New(c Config) *Fanout {
	c.Lists = cmp.Or(c.Lists, c.Memory)
	if c.Seconds == nil {
		c.Seconds = func() int64 { return time.Now().Unix() }
	}
	return &Fanout{c: c, limits: defaultTailLimits, partitions: map[metadata.PartitionID]*partition{}, limiter: loglimit.New(c.Logger), resumed: map[*Reader]struct{}{},
		shares: map[string]*Share{}, finds: make(chan struct{}, maxConcurrentFinds), sharesDue: make(chan struct{}, 1), abandoned: make(chan struct{}),
		arrivals:   arrivals{mailboxes: map[metadata.PartitionID]*mailbox{}, feeds: map[feedID]*arrivedFeed{}},
		shareLimit: quota.Limit{Resource: "shared subscriptions (about 1,000 per gateway)", Max: maxSharesBytes, Report: c.Report}}
}

// isRouted reports whether the current routes select a partition for a filter.
func (f *Fanout) isRouted(filter string, id metadata.PartitionID) bool {
	return f.c.Routed == nil || slices.Contains(f.c.Routed(filter), id)
}

// isForSubscribers reports whether subscribers may receive a record. From a stream without a route, they receive
// the messages of earlier routes, but not what Kafka clients keep there.
func isForSubscribers(r *batch.Record, topic string, hasRoute bool) bool {
	return record.IsPublished(r, topic) && (hasRoute || record.IsFromMQTT(r))
}

// Wait blocks until all goroutines have exited, which they do shortly after the last Reader leaves.
func (f *Fanout) Wait() { f.running.Wait() }

// StopWaiting keeps new subscriptions from waiting for the index of retained messages. Call it once, when all
// subscribers have been disconnected.
func (f *Fanout) StopWaiting() { close(f.abandoned) }

// Partitions returns the number of partitions that are being read.
func (f *Fanout) Partitions() int {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return len(f.partitions)
}

// Subscriptions returns the number of subscriptions held by connected clients.
func (f *Fanout) Subscriptions() int {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.tree.size
}

// Wants reports whether any subscription matches topic.
func (f *Fanout) Wants(topic string) bool {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return len(f.tree.match(nil, topic)) > 0
}

// Publish offers a message that is not stored in any log, such as a $SYS message, to the connected
// subscribers. It never blocks. A subscriber that cannot accept the message misses it.
func (f *Fanout) Publish(m *record.Message) {
	f.mu.RLock()
	defer f.mu.RUnlock()
	offers := map[*Reader]Delivery{}
	for _, sub := range f.tree.match(nil, m.Topic) {
		delivery := offers[sub.reader]
		delivery.add(sub, m)
		offers[sub.reader] = delivery
	}
	for r, delivery := range offers {
		if r.s.Deliver(m, delivery) {
			r.s.Flush()
		}
	}
}

// maxConcurrentFinds limits concurrent reads by Fanout.Find, since each holds a batch in memory.
const maxConcurrentFinds = 4

// Find returns the message at the given offset, or nil if the record has been deleted or permanently lost.
// Errors come from opening or reading the log, and a later call may succeed.
func (f *Fanout) Find(p metadata.PartitionID, offset int64) (*record.Message, error) {
	log, err := f.c.Logs(p)
	if err != nil || offset < log.StartOffset() {
		return nil, err
	}
	f.finds <- struct{}{}
	defer func() { <-f.finds }()
	return Find(log, p, offset)
}

// Find is like [Fanout.Find], but reads from the given log.
func Find(log Log, p metadata.PartitionID, offset int64) (*record.Message, error) {
	r, err := logreader.RecordAt(log, offset)
	if r == nil {
		return nil, err
	}
	return record.FromRecord(p, r, record.TopicOf(r)), nil
}
