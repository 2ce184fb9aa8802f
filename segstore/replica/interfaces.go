package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"cistern/gossip/metadata"
)

// Append is a request to append a complete batch to a partition. It is carried out by the partition's leader,
// which may be this gateway or another one.
type Append struct {
	Partition metadata.PartitionID
	// Batch is never modified; offsets are stamped into a copy. The journal owns it until Done is called.
	Batch []byte
	Acks  metadata.Acks
	// Admit, if set, can reject the batch just before it is appended at offset base. It is called only if
	// this gateway is the leader, receives the leader epoch, and must not block.
	Admit func(epoch int32, base int64) error
	// Delay is how long the batch may wait in order to share a commit with other batches.
	Delay time.Duration
	// Generation identifies the cluster generation in the metadata of the gateway that forwards the batch. Deliver sets it.
	// It is 0 if the batch is local, or comes from an older version.
	Generation int64
	// Done is called exactly once, from an arbitrary goroutine, after BaseOffset and Err have been set. It
	// must not block. Err is nil if the batch has been replicated as Acks requires. BaseOffset is -1 if the
	// batch was a duplicate whose original offset is no longer known.
	Done func(*Append)

	BaseOffset int64
	Err        error

	committer *groupCommitter // set on the leader while the batch is part of a group commit
}

// FetchRequest is a follower's request to one leader for the next records in several partitions.
type FetchRequest struct {
	Node        metadata.NodeID // the follower
	Incarnation uint64          // the follower's incarnation
	MaxWait     time.Duration   // how long the leader may wait for changes before it responds
	MaxBytes    int             // limit across all partitions; the first batch is sent even if it is larger
	Session     FetchSession
	Partitions  []FetchPartition
}

// FetchPartition is a follower's position in one partition.
type FetchPartition struct {
	Partition   metadata.PartitionID
	LeaderEpoch int32 // the current leader epoch, as far as the follower knows
	Offset      int64 // the follower's synced end; all records below it are on its disk
	LastEpoch   int32 // epoch of the follower's last record, or -1 if its log is empty
	// HighWatermark is the follower's high watermark. If the leader's is higher, it responds even if it has
	// no new records (KIP-1166). A value of -1 always triggers a response.
	HighWatermark int64
	// Released is the follower's released offset. The leader ignores it unless the follower is the
	// partition's drainer.
	Released int64
	// HasSubscribers is set if subscribers or a table are reading the follower's log. They see a record only
	// once the follower knows that it is committed, so the leader sends a new high watermark without delay.
	HasSubscribers bool
}

func (p FetchPartition) partition() metadata.PartitionID { return p.Partition }

// FetchResponse contains those partitions of the session that have changed.
type FetchResponse struct {
	SessionID  int32 // 0 if the session has ended
	Partitions []FetchedPartition
}

// FetchedPartition is the leader's response for one partition.
type FetchedPartition struct {
	Partition     metadata.PartitionID
	Err           error // one of the errors declared below; if nil, the other fields are valid
	LeaderEpoch   int32 // the leader's current epoch
	HighWatermark int64
	LogStart      int64
	Released      int64       // the leader's released offset
	Diverging     *Divergence // if set, Records is empty and the follower must truncate and fetch again
	Records       []byte      // whole batches; the first contains the requested offset
	Lags          []byte      // a uvarint for each of the first batches; see segstore.Log.Lags
	OldBelow      int64       // if not 0, the follower lacks records below this offset that are older than LateAfter
	// Producers accompanies ErrOffsetOutOfRange. It is the encoded producer table for the batches below
	// LogStart, which the follower can no longer fetch.
	Producers []byte
}

// Divergence tells a follower that its log matches the leader's at most up to EndOffset, which is where Epoch
// ends in the leader's log (KIP-595).
type Divergence struct {
	Epoch     int32
	EndOffset int64
}

// Peers sends requests to other gateways. It is implemented by package bridge/kafka/peer.
type Peers interface {
	// Fetch sends a fetch request to a leader. An error means that no response was received.
	Fetch(ctx context.Context, to metadata.Member, r *FetchRequest) (*FetchResponse, error)
	// Produce sends batches to a leader, in order, without blocking. Every Append is eventually completed,
	// with [ErrUnreachable] if it is unknown whether the batch was appended.
	Produce(to metadata.Member, batches []*Append)
	// RepairFetch asks a replica for records that the local disk has lost. An error means that no response was
	// received.
	RepairFetch(ctx context.Context, to metadata.Member, r *RepairFetchRequest) (*RepairFetchResponse, error)
	// Read requests committed records from a gateway that has a replica. An error means that no response was
	// received.
	Read(ctx context.Context, to metadata.Member, r *ReadRequest) (*ReadResponse, error)
}

// Service serves requests from other gateways. It is implemented by [Manager].
type Service interface {
	// Fetch serves a follower, waiting up to MaxWait for changes.
	Fetch(ctx context.Context, r *FetchRequest) *FetchResponse
	// Produce appends batches to partitions that this gateway leads. It does not block.
	Produce(batches []*Append)
	// RepairFetch returns records from this gateway's own replica.
	RepairFetch(r *RepairFetchRequest) *RepairFetchResponse
	// Read returns committed records, waiting up to MaxWait for changes.
	Read(ctx context.Context, r *ReadRequest) *ReadResponse
}

// Readers represents the logs that subscribers on this gateway are reading. It is implemented by package
// sitelog.
type Readers interface {
	HasWatchers(p metadata.PartitionID) bool // see FetchPartition.HasSubscribers
	MetadataChanged()                        // called after Apply has applied a new image
	Update()                                 // called on every tick of Run
}

type noReaders struct{}

func (noReaders) HasWatchers(metadata.PartitionID) bool { return false }
func (noReaders) MetadataChanged()                      {}
func (noReaders) Update()                               {}

// Errors for rejected appends and fetches. Each is named after the Kafka error code that represents it in
// requests between gateways.
var (
	ErrNotLeader          = errors.New("not the leader")                                                                                // NOT_LEADER_OR_FOLLOWER
	ErrNoLeader           = errors.New("the partition has no leader")                                                                   // LEADER_NOT_AVAILABLE
	ErrFencedLeaderEpoch  = errors.New("fenced leader epoch")                                                                           // FENCED_LEADER_EPOCH: the request's epoch is older
	ErrUnknownLeaderEpoch = errors.New("unknown leader epoch")                                                                          // UNKNOWN_LEADER_EPOCH: the request's epoch is newer
	ErrStaleIncarnation   = errors.New("stale gateway incarnation")                                                                     // STALE_BROKER_EPOCH
	ErrOffsetOutOfRange   = errors.New("offset out of range")                                                                           // OFFSET_OUT_OF_RANGE
	ErrNotEnoughReplicas  = errors.New("fewer replicas are in sync than min_insync requires: bring gateways back, or lower min_insync") // NOT_ENOUGH_REPLICAS
	ErrUnknownProducer    = errors.New("unknown producer")                                                                              // UNKNOWN_PRODUCER_ID
	ErrOutOfOrderSequence = errors.New("out of order sequence")                                                                         // OUT_OF_ORDER_SEQUENCE_NUMBER
	ErrProducerFenced     = errors.New("the producer has started a newer epoch")                                                        // INVALID_PRODUCER_EPOCH
	ErrUnknownPartition   = errors.New("unknown stream or partition")                                                                   // UNKNOWN_TOPIC_OR_PARTITION
	ErrCorrupt            = errors.New("corrupt batch")                                                                                 // CORRUPT_MESSAGE
	ErrTooLarge           = errors.New("the batch is larger than a segment: each gateway needs max_bytes of 48MiB in [storage]")        // MESSAGE_TOO_LARGE
	ErrFull               = errors.New("its disk is full: restore the uplink, or raise max_bytes in [storage]")                         // POLICY_VIOLATION
	ErrJournal            = errors.New("its journal is not accepting records: run `cistern status` on that gateway for the reason")     // KAFKA_STORAGE_ERROR
	ErrUnreachable        = errors.New("no response")                                                                                   // never sent between gateways; the batch may have been appended
)

// ErrNotEnoughReplicasAfterAppend wraps [ErrNotEnoughReplicas] for a batch that is already in the leader's
// log (NOT_ENOUGH_REPLICAS_AFTER_APPEND). A retry is acknowledged once enough replicas have the batch.
var ErrNotEnoughReplicasAfterAppend = fmt.Errorf("stored, but not acknowledged: %w", ErrNotEnoughReplicas)

// errRetried completes a pending append whose sender has stopped waiting for it and sent the batch again.
var errRetried = fmt.Errorf("%w: superseded by a retry of the same batch", ErrUnreachable)
