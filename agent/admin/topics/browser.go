package topics

import (
	"context"
	"time"

	"cistern/agent/admin/tail"
	"cistern/agent/api"
	"cistern/bridge/record"
	"cistern/gossip/base/human"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Retained provides the site's retained messages. It is implemented by retained.Index.
type Retained interface {
	CatchUp(metadata.PartitionID) error
	Match(filter string) []string
	Has(topic string) bool
	Peek(topic string) *record.Message
}

// Clock dates messages. It is implemented by tail.Source, where the methods are documented.
type Clock interface {
	Now() time.Time
	KnowsTime() bool
	RetainedTime(*record.Message) (t time.Time, isUncertain bool)
}

// Config configures a Browser.
type Config struct {
	// Stored returns the ranges of all stored records, like tail.Source.Stored.
	Stored func(ctx context.Context, stream string) ([]*tail.Range, error)
	// Waiting returns the parts of those ranges that are waiting for the upstream. It may be nil.
	Waiting  func(stored []*tail.Range) []Waiting
	Retained Retained
	Clock    Clock          // nil for the wall clock
	Throttle *tail.Throttle // nil for none
	MaxBytes int            // memory for the index; 0 for DefaultMaxBytes
}

// DefaultMaxBytes is enough for 100,000 topics of 50 bytes with payloads of any size.
const DefaultMaxBytes = 32 << 20

const (
	// searchTime is how long a request searches before it returns what it has found so far.
	searchTime = 500 * time.Millisecond
	// idleTime is how long the index is kept after the last request.
	idleTime = 5 * time.Minute
)

// Browser serves the topic tree and the history of topics. It is safe for concurrent use.
type Browser struct {
	c Config

	turn  chan struct{} // a lock for the fields below; waiting for it can be canceled
	index *index        // nil while nobody is looking
	idle  *time.Timer   // frees index
}

// New returns a Browser. It does nothing until it is asked.
func New(c Config) *Browser {
	if c.MaxBytes == 0 {
		c.MaxBytes = DefaultMaxBytes
	}
	if c.Clock == nil {
		c.Clock = &tail.Source{}
	}
	return &Browser{c: c, turn: make(chan struct{}, 1)}
}

// Now returns the time from which the ages of messages count.
func (b *Browser) Now() time.Time { return b.c.Clock.Now() }

// stored returns the ranges that hold MQTT messages, and an error for the partitions that are unavailable.
func (b *Browser) stored(ctx context.Context) (ranges []*tail.Range, err error) {
	all, err := b.c.Stored(ctx, "")
	for _, r := range all {
		if metadata.Origin(r.Partition.Stream) != metadata.ReceiptsStream {
			ranges = append(ranges, r)
		}
	}
	return ranges, err
}

// isMessage reports whether subscribers would have received a record. That excludes replayed records, and
// those from Kafka clients whose key is not a topic.
func isMessage(r *batch.Record) bool {
	return record.IsPublished(r, record.UnsafeString(record.TopicBytes(r)))
}

func mayRead(v api.Viewer, topic string) bool { return v == nil || v.MayReceive(topic) }

// problemText returns the text of an error for the user, or "" for nil.
func problemText(err error) string {
	if err == nil {
		return ""
	}
	return human.Shorten(err.Error(), 500)
}
