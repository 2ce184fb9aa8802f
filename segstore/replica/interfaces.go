package replica

import (
	"context"
	"errors"
	"fmt"
	"time"

	"cistern/gossip/metadata"
)

// Append is a finished batch for a partition. The leader, here or on another gateway, appends it.
type Append struct {
	Partition metadata.PartitionID
	// Batch is never changed: offsets are stamped into a
	// copy of it. It belongs to the journal until Done is called.
	Batch []byte
	Acks  metadata.Acks
	// Admit, if set, may refuse the batch right before it is placed at base. It is called only if
	// this gateway leads, with its leader epoch, and must not block.
	Admit func(epoch int32, base int64) error
	// Delay is how long the batch may wait for others, to share their commit.
	Delay time.Duration
	// Done is called exactly once, from any goroutine, with BaseOffset or Err set; it must not
	// block. Err is nil if the batch has the acknowledgements that Acks requires. BaseOffset is -1 if the batch was in
	// the log already and its offset is not known any more.
	Done func(*Append)

	BaseOffset int64
	Err        error

	round *rounds // at the leader, if the batch is in a round
}

// FetchRequest is a follower's request to one leader for the next records of several partitions.
type FetchRequest struct {
	Node        metadata.NodeID // of the follower
	Incarnation uint64          // of the follower's process
	MaxWait     time.Duration   // how long the leader may wait for changes before it answers
	MaxBytes    int             // of all records together; the first batch is sent whatever its size
	Session     FetchSession
	Partitions  []FetchPartition
}

// FetchPartition is the end of the follower's synced log of one partition.
type FetchPartition struct {
	Partition   metadata.PartitionID
	LeaderEpoch int32 // the present epoch, as the follower knows it
	Offset      int64 // the follower's synced end: all below is on its flash
	LastEpoch   int32 // of the follower's last record, -1 if it has none
	// HighWatermark is the follower's. The leader answers if its own is higher, even without
	// records (KIP-1166). With -1 it always does.
	HighWatermark int64
	// Released is the follower's released offset. It counts only if the follower is the partition's drainer.
	Released int64
	// HasSubscribers means that subscribers or a table read the follower's log. They get a record when the
	// follower knows that it is confirmed, so the leader sends a new high watermark at once.
	HasSubscribers bool
}

func (p FetchPartition) partition() metadata.PartitionID { return p.Partition }

// FetchResponse has the partitions of the session that have changed.
type FetchResponse struct {
	SessionID  int32 // 0: the session has ended
	Partitions []FetchedPartition
}

// FetchedPartition is the leader's answer for one partition.
type FetchedPartition struct {
	Partition     metadata.PartitionID
	Err           error // one of the errors below; nil: the other fields are valid
	LeaderEpoch   int32 // the leader's
	HighWatermark int64
	LogStart      int64
	Released      int64       // the leader's released offset
	Diverging     *Divergence // the logs differ: truncate and fetch again; Records is empty then
	Records       []byte      // whole batches; the first contains the requested offset
	// Producers comes with ErrOffsetOutOfRange: the encoded table of the batches below LogStart, which the follower can't fetch.
	Producers []byte
}

// Divergence means that the logs of leader and follower are equal at most up to EndOffset. That is the
// end of Epoch in the leader's log (KIP-595).
type Divergence struct {
	Epoch     int32
	EndOffset int64
}

// Peers sends requests to the other gateways. bridge/kafka/peer implements it.
type Peers interface {
	// Fetch sends a request to a leader. An error means that no answer came.
	Fetch(ctx context.Context, to metadata.Member, r *FetchRequest) (*FetchResponse, error)
	// Produce sends batches to a leader, in order; it does not block. Every Append is answered,
	// with ErrUnreachable if it is unknown whether it was appended.
	Produce(to metadata.Member, batches []*Append)
	// Recall requests records that flash lost here from a replica. An error means that no answer came.
	Recall(ctx context.Context, to metadata.Member, r *RecallRequest) (*RecallResponse, error)
	// Read requests committed records from a gateway with replicas. An error means that no answer came.
	Read(ctx context.Context, to metadata.Member, r *ReadRequest) (*ReadResponse, error)
}

// Service answers the requests of other gateways. Manager implements it.
type Service interface {
	// Fetch waits up to MaxWait for changes.
	Fetch(ctx context.Context, r *FetchRequest) *FetchResponse
	// Produce appends at this gateway if it leads; it does not block.
	Produce(batches []*Append)
	// Recall answers from this gateway's own replica.
	Recall(r *RecallRequest) *RecallResponse
	// Read waits up to MaxWait for changes.
	Read(ctx context.Context, r *ReadRequest) *ReadResponse
}

// Readers are the logs that subscribers on this gateway read. Package sitelog implements it.
type Readers interface {
	HasWatchers(p metadata.PartitionID) bool // see FetchPartition.HasSubscribers
	MetadataChanged()                        // called when Apply has applied a new image
	Update()                                 // called at each tick of Run
}

type noReaders struct{}

func (noReaders) HasWatchers(metadata.PartitionID) bool { return false }
func (noReaders) MetadataChanged()                      {}
func (noReaders) Update()                               {}

// Reasons to refuse an append or a fetch, named after the Kafka error codes that carry them between
// gateways.
var (
	ErrNotLeader          = errors.New("not the leader")                                                                                // NOT_LEADER_OR_FOLLOWER
	ErrNoLeader           = errors.New("the partition has no leader")                                                                   // LEADER_NOT_AVAILABLE
	ErrFencedLeaderEpoch  = errors.New("fenced leader epoch")                                                                           // FENCED_LEADER_EPOCH: the request's epoch is older
	ErrUnknownLeaderEpoch = errors.New("unknown leader epoch")                                                                          // UNKNOWN_LEADER_EPOCH: the request's epoch is newer
	ErrStaleIncarnation   = errors.New("another incarnation of the gateway")                                                            // STALE_BROKER_EPOCH
	ErrOffsetOutOfRange   = errors.New("offset out of range")                                                                           // OFFSET_OUT_OF_RANGE
	ErrNotEnoughReplicas  = errors.New("fewer replicas are in sync than min_insync requires: bring gateways back, or lower min_insync") // NOT_ENOUGH_REPLICAS
	ErrUnknownProducer    = errors.New("unknown producer")                                                                              // UNKNOWN_PRODUCER_ID
	ErrOutOfOrderSequence = errors.New("out of order sequence")                                                                         // OUT_OF_ORDER_SEQUENCE_NUMBER
	ErrProducerFenced     = errors.New("the producer has begun a newer epoch")                                                          // INVALID_PRODUCER_EPOCH
	ErrUnknownPartition   = errors.New("unknown stream or partition")                                                                   // UNKNOWN_TOPIC_OR_PARTITION
	ErrCorrupt            = errors.New("corrupt batch")                                                                                 // CORRUPT_MESSAGE
	ErrTooLarge           = errors.New("the batch is larger than a segment: each gateway needs max_bytes of 48MiB in [storage]")        // MESSAGE_TOO_LARGE
	ErrFull               = errors.New("its flash is full: bring the uplink back, or give [storage] max_bytes more room")               // POLICY_VIOLATION
	ErrJournal            = errors.New("its journal accepts no records now: `cistern status` there shows the reason")                   // KAFKA_STORAGE_ERROR
	ErrUnreachable        = errors.New("no answer")                                                                                     // not used between gateways; a batch may have been appended
)

// ErrNotEnoughReplicasAfterAppend is ErrNotEnoughReplicas for a batch that is in the leader's log. It is acknowledged to a retry once
// enough replicas have it (NOT_ENOUGH_REPLICAS_AFTER_APPEND).
var ErrNotEnoughReplicasAfterAppend = fmt.Errorf("stored, but not acknowledged: %w", ErrNotEnoughReplicas)

// errRetried ends the wait of an append whose sender has given up on it, and sent the batch again.
var errRetried = fmt.Errorf("%w: a retry of the batch waits in its place", ErrUnreachable)
