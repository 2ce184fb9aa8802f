package fanout

import (
	"cmp"
	"errors"
	"log/slog"
	"sync"
	"time"

	"github.com/VictoriaMetrics/metrics"

	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/metric"
	"cistern/gossip/base/quota"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// Log is one partition's committed records. StartOffset and HighWatermark do not block.
type Log interface {
	// StartOffset is the offset of the oldest record.
	StartOffset() int64
	// HighWatermark is the offset after the last committed record.
	HighWatermark() int64
	// Read appends whole record batches to buf, the first of which contains offset, up to sizeMax
	// bytes but at least one. After a *segstore.CorruptError, the lost records are skipped. After
	// any other error, the same records are read again.
	Read(offset int64, buf []byte, sizeMax int) ([]byte, error)
	// Watch returns a channel that gets a value when the high watermark moves.
	Watch() (moved <-chan struct{}, cancel func())
}

// Refresher is a Log whose high watermark may lag behind that of its leader at another gateway.
type Refresher interface {
	// Refresh moves HighWatermark beyond the records that were acknowledged before the call. It does not block. It
	// returns a channel that is closed when that is done or has failed, or nil if nothing has to be done.
	Refresh() <-chan struct{}
}

// Retained is the index of retained messages: the last one of each topic.
type Retained interface {
	// From returns an offset. All retained messages of partition p below it are in the index. Those
	// from it on have to be passed to Observe.
	From(p metadata.PartitionID) int64
	// Observe adds a message with the retain flag. The messages of one partition come in order.
	Observe(m *record.Message)
	// Match returns the topics with a retained message that match a filter.
	Match(filter string) []string
	// Get returns the retained message of a topic, or nil if it was deleted since Match.
	Get(topic string) *record.Message
}

// Subscriber is the session that gets a Reader's messages.
type Subscriber interface {
	// Deliver offers a message. It returns false if the subscriber has no room. As soon as it has
	// room, the subscriber has to call Reader.Resume. Then it gets the same message again.
	Deliver(m *record.Message, delivery Delivery) (taken bool)
	// Flush is called after some calls of Deliver, so that the messages are sent in one write.
	Flush()
}

// Client is a Subscriber that shares limits with others: see package share. Other subscribers use Config.Memory, and never
// give way.
type Client interface {
	Subscriber
	Holder() quota.Holder
	// SessionKey identifies the session. Clients of different users may have the same client id.
	SessionKey() string
	// Memory returns the budget for the client's subscriptions.
	Memory() packet.Budget
	// GiveWay ends the connection, since its holder has the most of a thing. It does not block.
	GiveWay(thing string)
}

// Delivery has the options of a message for one subscriber. Overlapping subscriptions give one
// delivery.
type Delivery struct {
	QoS      byte     // not above that of the message
	Retain   bool     // the retain flag
	Retained bool     // a retained message for a new subscription
	IsExact  bool     // the filter of a subscription is the topic itself, without wildcards
	IDs      []uint32 // identifiers of the subscriptions that match
	Share    *Share   // nil if the subscription is not shared; otherwise its Done or Return has to be called
}

// add adds a matching subscription to the delivery.
func (d *Delivery) add(sub *subscription, m *record.Message) {
	d.QoS = max(d.QoS, min(m.QoS, sub.Options.QoS()))
	d.Retain = d.Retain || m.Retain && sub.Options.RetainAsPublished()
	d.IsExact = d.IsExact || sub.topicFilter() == m.Topic
	if sub.ID != 0 {
		d.IDs = append(d.IDs, sub.ID)
	}
}

// Config of a Fanout.
type Config struct {
	Logs     func(metadata.PartitionID) (Log, error)
	Retained Retained             // nil without retained messages
	Site     Site                 // nil if shared subscriptions are only for this gateway, and end with the process
	Memory   packet.Budget        // for messages on their way to subscribers
	Lists    packet.Budget        // for the retained topics that subscribers still have to get; nil for Memory
	Missed   *metrics.Counter     // counts records that were deleted or lost before subscribers got them
	Report   func(quota.Shortage) // of the limit of shared subscriptions; may be nil
	Logger   *slog.Logger

	// QueueQoS0 makes a session that was away get the QoS 0 deliveries that it has missed, which MQTT leaves
	// optional (section 4.1). Without it, a device can't act on an outdated command that was sent at QoS 0.
	QueueQoS0 bool

	// Seconds is the clock of the site, which all gateways share. nil for the clock of the system.
	Seconds func() int64
}

// MissedCounter returns the counter for Config.Missed.
func MissedCounter(set *metrics.Set) *metrics.Counter {
	return metric.Counter(set, "cistern_mqtt_delivery_missed_total", "Messages that a slow or absent subscriber did not get: they were deleted or lost first, or the disk was full.")
}

// Fanout delivers the committed records of all partitions to subscribers.
type Fanout struct {
	c          Config
	limits     tailLimits
	searches   searches
	superseded supersededSet
	finds      chan struct{} // semaphore for Find
	limiter    *retry.LogLimiter

	mu         sync.RWMutex
	tree       tree
	partitions map[metadata.PartitionID]*partition
	seeker     seeker
	shares     map[string]*Share // by filter
	shareLimit quota.Limit       // of shared subscriptions
	catchUps   int               // catch-up tails that run now
	queue      []*partition      // partitions with readers that wait for a catch-up tail
	running    sync.WaitGroup

	resumeMu sync.Mutex           // taken with a subscriber's lock held; nothing else is locked under it
	resumed  map[*Reader]struct{} // readers whose subscribers have called Resume
	resuming bool                 // the goroutine resume runs
	sharing  bool                 // the goroutine runShares runs

	sharesDue chan struct{}   // has a value when runShares has to update the shared subscriptions
	stop      <-chan struct{} // see Start
	isStarted bool            // endFormerService has succeeded; used only by runShares
}

// New returns a Fanout without readers.
func New(c Config) *Fanout {
	c.Lists = cmp.Or(c.Lists, c.Memory)
	if c.Seconds == nil {
		c.Seconds = func() int64 { return time.Now().Unix() }
	}
	return &Fanout{c: c, limits: defaultTailLimits, partitions: map[metadata.PartitionID]*partition{}, limiter: retry.NewLogLimiter(c.Logger), resumed: map[*Reader]struct{}{},
		shares: map[string]*Share{}, finds: make(chan struct{}, findsMax), sharesDue: make(chan struct{}, 1),
		shareLimit: quota.Limit{Thing: "shared subscriptions (about 1,000 at a gateway)", Max: sharesBytesMax, Report: c.Report}}
}

// Wait waits until all goroutines have ended. They end soon after the last Reader has left.
func (f *Fanout) Wait() { f.running.Wait() }

// Partitions returns the number of partitions that are being read.
func (f *Fanout) Partitions() int {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return len(f.partitions)
}

// Subscriptions returns the number of subscriptions of clients that are connected.
func (f *Fanout) Subscriptions() int {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return f.tree.size
}

// Wants reports whether a subscription matches topic.
func (f *Fanout) Wants(topic string) bool {
	f.mu.RLock()
	defer f.mu.RUnlock()
	return len(f.tree.match(nil, topic)) > 0
}

// Publish offers a message that is in no log, such as those of $SYS, to the connected subscribers.
// It never blocks. A subscriber without room misses the message.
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

// findsMax limits the calls of Fanout.Find that read at a time, since each has a batch in memory.
const findsMax = 4

// Find returns the message of one record, or nil if the record is deleted or lost for good. After
// an error, a later call may succeed.
func (f *Fanout) Find(p metadata.PartitionID, offset int64) (*record.Message, error) {
	log, err := f.c.Logs(p)
	if err != nil || offset < log.StartOffset() {
		return nil, err
	}
	f.finds <- struct{}{}
	defer func() { <-f.finds }()
	return Find(log, p, offset)
}

// Find is like Fanout.Find, with the log of the partition.
func Find(log Log, p metadata.PartitionID, offset int64) (*record.Message, error) {
	raw, err := log.Read(offset, nil, 1)
	if lost := (*segstore.CorruptError)(nil); errors.As(err, &lost) || offset < log.StartOffset() {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	one, _, err := batch.Next(raw)
	if err != nil {
		return nil, err
	}
	for r, err := range batch.Records(one, batch.DecodedBytesMax) {
		if err == nil && r.Offset == offset {
			return record.FromRecord(p, &r, record.TopicOf(&r)), nil
		}
	}
	return nil, nil
}
