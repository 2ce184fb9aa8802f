package drain

import (
	"context"
	"errors"
	"time"

	"cistern/bridge/drain/lease"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Log is one partition's log. *segstore.Log implements it.
type Log interface {
	Partition() metadata.PartitionID
	StartOffset() int64
	HighWatermark() int64
	// EndOffset returns the log end offset. Records from the high watermark on are not committed yet.
	EndOffset() int64
	// EndOffsetForEpoch returns the largest leader epoch of the log's records that is not above epoch, and
	// the offset after the last record of it. It returns -1, -1 if there is none.
	EndOffsetForEpoch(epoch int32) (int32, int64)
	// Read appends stored batches to buf, from the one that contains offset up to the high watermark. It
	// reads at least one batch if there is one, even if that is larger than maxSize. It returns a
	// *segstore.CorruptError if flash has lost the records.
	Read(offset int64, buf []byte, maxSize int) ([]byte, error)
	// Watch returns a channel that gets a value each time the high watermark has moved, and a function
	// that ends the watch.
	Watch() (moved <-chan struct{}, cancel func())
}

// State stores cursors. A crash may undo a Put, but not a PutSync: the value is durable when PutSync
// returns.
type State interface {
	Get(key string) []byte
	Put(key string, value []byte)
	PutSync(key string, value []byte) error
}

// DLQ stores batches that the centre refuses for good.
type DLQ interface {
	// Add makes the batch durable. After a crash the same batch may be added again. After an error the
	// partition's drain stops, since the records would be lost if it went on.
	Add(Poison) error
}

// Poison is a batch of records that the centre refuses for good, or a stored batch that is damaged.
type Poison struct {
	Partition   metadata.PartitionID
	FirstOffset int64 // a damaged batch may begin with records before it, which are at the centre
	LastOffset  int64
	Reason      string // the name of Kafka's error, or DAMAGED_ON_DISK
	Detail      string // the error, for people
	Time        time.Time
	Batch       []byte // the records as they were stored; only valid during Add
}

// Sink sends batches to one kind of centre: Kafka or MQTT. Package kafkasink is the reference.
type Sink interface {
	// Run keeps the connection to the centre alive until ctx ends. Senders work only while it runs. It has
	// reported all results when it returns.
	Run(ctx context.Context) error
	// Open returns a sender for a flow of the partition. It waits while the uplink is down. It finds the target, and calls
	// Opening.Locate, which sets the cursor. The sink itself only reads the cursor.
	Open(ctx context.Context, p metadata.PartitionID, c *Cursor, opening Opening) (Sender, error)
	// Uplink returns the state of the connection.
	Uplink() status.Uplink
	// RetryNow ends a back-off: the sink tries to connect now.
	RetryNow()
}

// Poster sends single values to the centre, beside the records. All sinks of this module implement it.
type Poster interface {
	// Post sends the latest value of a key, and waits until it has arrived. An empty value removes the key. The
	// value does not wait for records, and may arrive twice. It is lost if Post returns an error.
	//
	// In Kafka, stream is the name of the topic, whatever the sink's template for topics is.
	Post(ctx context.Context, stream, key string, value []byte) error
}

// Opening has the options of Sink.Open.
type Opening struct {
	// Flow is the kind of the flow. The live flow and a range have separate senders.
	Flow Flow
	// Old: the next records are so old that the centre may not recognise them if they are sent again: see
	// Traits.Remembers. Only one gateway at a time may send such records. Open waits for its turn.
	Old bool
	// Waiter is called when Open waits for another gateway. It is set if Old is.
	Waiter Waiter
	// First: the cursor may have been written by another gateway, whose metadata was newer than this one's.
	First bool
	// Locate looks up which records upstream has, and sets the cursor's target, producer id and position. The sink calls it
	// after it has connected, so that upstream can't be replaced unnoticed before the first batch. It calls it again if it
	// has taken over a lease. Open returns its errors, wrapped or not.
	Locate func(context.Context, Upstream) error
}

// Upstream describes the target of a flow for Opening.Locate.
type Upstream struct {
	Target Target
	// Unnumbered: batches are sent without sequence numbers. Only then may Reader be nil.
	Unnumbered bool
	Reader     Reader
	// Remembers is the age of a producer's last record up to which upstream certainly knows the producer.
	Remembers time.Duration
	// ClockAhead is as in Traits.
	ClockAhead time.Duration
	// Lease is the entry of the flow's previous lease, if the sink has just taken that over.
	Lease *lease.Entry
}

// ErrUnavailable is returned by a Reader if upstream lacks a request or denies it. The lookup continues without it.
var ErrUnavailable = errors.New("not available upstream")

// Reader reads the leader of a Kafka partition for a lookup. Any error but ErrUnavailable ends the attempt.
type Reader interface {
	// Producers returns the producers that the leader knows (KIP-664). They include batches that are not replicated yet.
	Producers(ctx context.Context) ([]ProducerState, error)
	// Offset returns a bound of the log.
	Offset(ctx context.Context, which Bound) (int64, error)
	// OffsetForTime returns the first offset whose record has at least this timestamp, in ms since 1970, or math.MaxInt64 if
	// there is none. It is unavailable if the topic replaces timestamps.
	OffsetForTime(ctx context.Context, timestamp int64) (int64, error)
	// Headers returns the headers of committed batches, from the one that contains offset on. It reads about maxBytes of
	// batches, but at least one. It may return none. bytes is what it has received.
	Headers(ctx context.Context, offset int64, maxBytes int) (headers []batch.Header, bytes int, err error)
	// Record returns the committed record at an offset. It is unavailable if upstream has none there that can be decoded.
	Record(ctx context.Context, offset int64) (batch.Record, error)
	// Lease returns the entry of a producer's lease without taking it, or lease.None if it has none or that is unavailable.
	Lease(ctx context.Context, producer int64) (lease.Entry, error)
	// NewProducer returns a producer id and epoch that upstream has assigned.
	NewProducer(ctx context.Context) (id int64, epoch int16, err error)
}

// Bound names an offset of an upstream log.
type Bound uint8

// Values of Bound.
const (
	LogStart      Bound = iota // the first offset that is not deleted
	HighWatermark              // behind the last committed record
	LogEnd                     // behind the leader's last record
)

// ProducerState is a producer as the leader of an upstream partition knows it.
type ProducerState struct {
	ID            int64
	Epoch         int16
	LastSequence  int32 // -1 if it has written no record
	LastTimestamp int64 // of its last batch, in ms since 1970; -1: not known
}

// Waiter shows in the status why Sink.Open waits.
type Waiter interface{ Wait(reason string) }

// Sender sends the batches of one flow. Only one goroutine may use it.
type Sender interface {
	// Send begins to send b, a batch with the header h. sequence is the sequence number of its first
	// record. The sender owns b until it calls done.
	//
	// done is called once for each batch, in the order of Send, from any goroutine. It must not block. err is
	// nil or has a kind (see KindOf). upstreamOffset is the offset behind the batch at the centre, or -1 if
	// the centre does not report it.
	Send(b []byte, h *batch.Header, sequence int32, done func(upstreamOffset int64, err error))
	// Close withdraws the batches that were not sent yet. done is still called for them.
	Close()
	// Target returns the name of the sender's topic or broker for the status.
	Target() string
	// Traits returns the centre's requirements for batches. They change with the centre's settings, and
	// the sink learns from refusals: so they are read again after each failure, and from time to time.
	Traits() Traits
}

// Traits are the centre's requirements for batches.
type Traits struct {
	// Window is the largest number of batches in flight; 0: MaxInFlight.
	Window int
	// Serial: the sender lets a batch take effect only after the one before it was acknowledged. It completes one
	// batch per round trip, whatever the window.
	Serial bool
	// Unbatched: upstream takes single records. Merged batches are not compressed, and save no bytes on the uplink.
	// A batch may fail with a PartialError. A clean stop calls Sender.Close early, and again when the attempt ends.
	Unbatched bool
	// PreferredBytes is the size of a merged batch, as it is sent, that suits the uplink now; 0: as large as possible.
	// Unlike MaxBytes it is only a goal, and never splits a stored batch.
	PreferredBytes int
	// Identified: each record needs a header with its id, since the centre does not recognise records that
	// are sent again.
	Identified bool
	// MaxBytes is the size limit of a batch as it is sent; 0: not known.
	MaxBytes int
	// Codecs are the codecs that the centre reads, the best first; nil: all, as far as is known.
	Codecs []metadata.Codec
	// Times describes how the centre treats the timestamps of records.
	Times status.Times
	// ClockAhead is the gateway's time minus the centre's; 0: not known. Limits of times count from the centre's time.
	ClockAhead time.Duration
	// Remembers is how long the centre recognises records that a producer sends again, counted from the
	// timestamp of the producer's last record. Older records need a sender that was opened with Opening.Old.
	// 0: the age of records does not matter.
	Remembers time.Duration
	// Unnumbered: sequence numbers may be used again at once. The centre has none.
	Unnumbered bool
}
