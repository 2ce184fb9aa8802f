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

// Log is the log of one partition. It is implemented by *segstore.Log.
type Log interface {
	Partition() metadata.PartitionID
	StartOffset() int64
	HighWatermark() int64
	// EndOffset returns the log end offset. Records at or above the high watermark are not committed yet.
	EndOffset() int64
	// EndOffsetForEpoch returns the highest leader epoch in the log that does not exceed epoch, and the
	// offset after that epoch's last record. It returns -1, -1 if there is no such epoch.
	EndOffsetForEpoch(epoch int32) (int32, int64)
	// Read appends stored batches to buf, starting with the one that contains offset and stopping at the high
	// watermark. It returns at least one batch if any is available, even if that exceeds maxSize. It returns
	// [segstore.ErrOffsetOutOfRange] if retention has deleted the offset, a [*segstore.CorruptError] if the
	// disk has lost the records, and a [*segstore.UnreadableError] if the disk fails to read them.
	Read(offset int64, buf []byte, maxSize int) ([]byte, error)
	// Watch returns a channel that is signaled whenever the high watermark moves, and a function that cancels
	// the watch.
	Watch() (moved <-chan struct{}, cancel func())
}

// expiringLog is a Log whose undrained records can expire. See [segstore.Log.Expire].
type expiringLog interface {
	Expire(offset int64) (undated bool)
}

// retainingLog is a Log that can vouch for its deleted records. See [segstore.Log.KeepsUndrained].
type retainingLog interface {
	KeepsUndrained() bool
}

// lossLog is a Log that keeps a list of its losses. See [segstore.Log.ConfirmLoss].
type lossLog interface {
	ConfirmLoss(first, last int64)
}

// State stores checkpoints. A Put may be lost in a crash, whereas the value of a PutSync is durable once the
// call returns nil.
type State interface {
	Get(key string) []byte
	Put(key string, value []byte)
	PutSync(key string, value []byte) error
}

// DLQ is the dead-letter queue, which stores batches that the upstream rejects permanently.
type DLQ interface {
	// Add stores the batch durably. The same batch may be added again; but see Config.NextDeadLetter. If Add fails, the
	// partition stops draining, because continuing would lose the records.
	Add(DeadLetter) error
}

// DeadLetter is a batch of records that the upstream rejects permanently, or a stored batch that is damaged.
type DeadLetter struct {
	Partition   metadata.PartitionID
	Branch      string // names the log and the leader epoch; with an offset, it identifies a record on every gateway
	FirstOffset int64  // a damaged batch may also contain earlier records, which have been delivered
	LastOffset  int64
	Reason      string // the name of the Kafka error code, or DAMAGED_ON_DISK
	Detail      string // human-readable error message
	Time        time.Time
	Batch       []byte // the records as they were stored, with their IDs; only valid during Add
}

// Sink sends batches to one kind of upstream, such as Kafka or an MQTT broker. Package kafkasink is the
// reference implementation.
type Sink interface {
	// Run maintains the connection to the upstream until ctx is canceled. Senders work only while it is
	// running. By the time it returns, the result of every batch has been reported.
	Run(ctx context.Context) error
	// Open returns a sender for one of the partition's flows, blocking while the uplink is down. It resolves
	// the target and calls [OpenOptions.Locate], which updates the cursor. The sink itself only reads the cursor.
	// Use [KindOf] to classify the error.
	Open(ctx context.Context, p metadata.PartitionID, c *Cursor, opts OpenOptions) (Sender, error)
	// Uplink returns the state of the connection.
	Uplink() status.Uplink
	// RetryNow cuts a backoff short, so that the sink tries to connect immediately.
	RetryNow()
}

// Poster sends individual values to the upstream, outside the flow of records. All sinks in this module
// implement it.
type Poster interface {
	// Post sends the latest value for a key and waits until it has been delivered. An empty value deletes the
	// key. The value does not queue behind records, and may be delivered twice. If Post returns an error, the
	// value is dropped.
	//
	// For Kafka, stream is used as the topic name, regardless of the sink's topic template.
	Post(ctx context.Context, stream, key string, value []byte) error
}

// OpenOptions holds the options for Sink.Open.
type OpenOptions struct {
	// Flow is the kind of flow. The live flow and the ranges use separate senders.
	Flow Flow
	// ReplayID distinguishes the flows of different replays, each of which numbers its records from 0.
	ReplayID string
	// Old is true if the next records are so old that the upstream may not deduplicate them when they are
	// resent (see Traits.ProducerExpiry). Only one gateway at a time may send such records, so Open waits for its
	// turn.
	Old bool
	// OnWait is called when Open has to wait for another gateway.
	OnWait func()
	// First is true if the cursor may have been written by another gateway, whose metadata was newer than
	// this gateway's.
	First bool
	// NoRecreate is a topic that the sink must not create again if it was deleted; see [Config.IsUndeclared]. It is
	// zero for a declared stream.
	NoRecreate Target
	// Locate looks up which records the upstream has, and sets the cursor's target, producer ID and position.
	// The sink calls it after connecting, so that the upstream can't be replaced unnoticed before the first
	// batch, and after acquiring any lease. Open must return its errors, and may wrap them.
	Locate func(context.Context, Upstream) error
}

// Upstream describes a flow's target to [OpenOptions.Locate].
type Upstream struct {
	Target Target
	// Unnumbered is true if batches are sent without sequence numbers. Reader may be nil only in that case.
	Unnumbered bool
	Reader     Reader
	// ReaderFor returns a Reader for a previous target in the same cluster. It returns [ErrTopicDeleted] if that
	// target no longer exists, and [ErrUnavailable] if the gateway has no access to it. It is set whenever Reader is.
	ReaderFor func(context.Context, Target) (Reader, error)
	// ProducerExpiry is how long after the timestamp of a producer's last record the upstream is guaranteed to
	// still know the producer.
	ProducerExpiry time.Duration
	// ClockAhead is the same as Traits.ClockAhead.
	ClockAhead time.Duration
	// Lease is [lease.Lease.Inherited] if the sink holds the flow's lease, and nil otherwise.
	Lease *lease.Entry
}

// ErrUnavailable is returned by a [Reader] if the upstream does not support or does not permit a request, or if its
// quota withholds the response. The lookup continues without the result.
var ErrUnavailable = errors.New("not available upstream")

// ErrTopicDeleted is returned by [Upstream.ReaderFor].
var ErrTopicDeleted = errors.New("the topic was deleted")

// Reader queries the leader of a Kafka partition on behalf of a lookup. Any error other than [ErrUnavailable]
// ends the attempt.
type Reader interface {
	// Producers returns the producers known to the leader (KIP-664). Their state reflects batches that have
	// not been replicated yet.
	Producers(ctx context.Context) ([]ProducerState, error)
	// Bounds returns the log's bounds, in one round trip.
	Bounds(ctx context.Context) (Bounds, error)
	// OffsetForTime returns the offset of the first record whose timestamp is at least the given one, in Unix
	// milliseconds, or math.MaxInt64 if there is none. It returns ErrUnavailable if the topic overwrites
	// timestamps.
	OffsetForTime(ctx context.Context, timestamp int64) (int64, error)
	// Headers returns the headers of committed batches, starting with the one that contains offset. It
	// fetches about maxBytes, and at least one whole batch, but the result may be empty. bytes is the amount
	// of data received.
	Headers(ctx context.Context, offset int64, maxBytes int) (headers []batch.Header, bytes int, err error)
	// Record returns the committed record at offset. It returns ErrUnavailable if there is no decodable
	// record there.
	Record(ctx context.Context, offset int64) (batch.Record, error)
	// Lease returns the entry of a producer's lease without acquiring it. It returns lease.None if there is
	// no lease or it can't be read.
	Lease(ctx context.Context, producer int64) (lease.Entry, error)
	// NewProducer asks the upstream to assign a producer ID and epoch.
	NewProducer(ctx context.Context) (id int64, epoch int16, err error)
}

// Bounds holds the boundary offsets of an upstream log. They may have been read in any order.
type Bounds struct {
	LogStart      int64 // the first offset that has not been deleted
	HighWatermark int64 // the offset after the last committed record
	LogEnd        int64 // the offset after the leader's last record; 0 if the upstream does not report it
}

// ProducerState is the state that the leader of an upstream partition keeps for a producer.
type ProducerState struct {
	ID            int64
	Epoch         int16
	LastSequence  int32 // -1 if it has not written any records
	LastTimestamp int64 // timestamp of its last batch in Unix milliseconds; -1 if unknown
}

// Sender sends the batches of one flow. It is not safe for concurrent use.
type Sender interface {
	// Send starts sending the batch b, whose header is h and whose first record has the given sequence
	// number. The sender owns b until it calls done. If records were skipped, h covers their offsets too,
	// whereas b numbers its records consecutively; see [Cursor.NextSent]. h.BaseTimestamp is the lowest timestamp
	// that b is known to have, which need not be that of its first record.
	//
	// done is called exactly once per batch, in the order of the Send calls, from any goroutine. It must not
	// block. A non-nil err can be classified with [KindOf]. upstreamOffset is the upstream offset after the
	// batch, or -1 if the upstream does not report it.
	Send(b []byte, h *batch.Header, sequence int32, done func(upstreamOffset int64, err error))
	// Close cancels the batches that have not been transmitted yet. done is still called for them.
	Close()
	// Target returns the name of the sender's topic or broker for the status.
	Target() string
	// Traits returns the upstream's requirements for batches. They change with the upstream's config and as
	// the sink learns from rejections, so the drain rereads them after every failure and periodically.
	Traits() Traits
}

// Gatherer is a [Sender] that can put the batches of several flows into one request.
type Gatherer interface {
	// Gather announces that other flows may be about to send too. The next batch waits a moment for them.
	Gather()
}

// Traits describes the upstream's requirements for batches.
type Traits struct {
	// Window is the maximum number of batches in flight. 0 means MaxInFlight.
	Window int
	// Serial is true if the sender lets a batch take effect only after the previous one has been
	// acknowledged. It then completes one batch per round trip, regardless of Window.
	Serial bool
	// Unbatched is true if the upstream accepts only individual records. Merged batches are then left
	// uncompressed and save no bytes on the uplink, and a batch may fail with a [PartialError]. A clean stop
	// calls Sender.Close early, and again when the attempt ends.
	Unbatched bool
	// PreferredBytes is the size on the wire of a merged batch that currently suits the uplink best. 0 means
	// as large as possible. Unlike MaxBytes it is only a goal, and never causes a stored batch to be split.
	PreferredBytes int
	// MaxBytes is the maximum size of a batch on the wire, or 0 if unknown.
	MaxBytes int
	// Codecs lists the codecs that the upstream supports, best first. nil means that no restriction is known.
	Codecs []metadata.Codec
	// Times describes how the upstream treats record timestamps.
	Times status.TimestampPolicy
	// Untimed is true if neither timestamps nor headers reach the upstream.
	Untimed bool
	// ClockAhead is the gateway's time minus the upstream's, or 0 if unknown. Timestamp limits are relative
	// to the upstream's clock.
	ClockAhead time.Duration
	// ProducerExpiry is how long the upstream deduplicates records that a producer resends, measured from the
	// timestamp of the producer's last record. Older records need a sender opened with [OpenOptions.Old]. 0 means
	// that record age does not matter.
	ProducerExpiry time.Duration
	// Unnumbered is true if the upstream has no sequence numbers, so that they can be reused immediately. Its records
	// always get their IDs, because it does not deduplicate them.
	Unnumbered bool
	// CreatedTopic is true if the sink has created the target's topic.
	CreatedTopic bool
}
