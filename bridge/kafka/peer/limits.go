package peer

import (
	"time"

	"cistern/gossip/metadata"
)

// Limits on connections between gateways. The receiver's limits are higher than what a sender uses.
const (
	DialTimeout    = 5 * time.Second       // covers TCP, TLS and ApiVersions
	minDialBackoff = 50 * time.Millisecond // backoff after a failed dial; see retry.Backoff
	maxDialBackoff = time.Second

	// ProduceRequestBytes is the maximum total size of the batches in one request. A larger batch is sent in
	// a request of its own.
	ProduceRequestBytes = 256 << 10
	// MaxProducePartitions is the maximum number of partitions in one Produce request.
	MaxProducePartitions = 1024
	RequestsInFlight     = 32      // pending Produce requests per gateway
	bytesInFlight        = 1 << 20 // total size of their batches; the last request may exceed it

	// partitionWindow applies once the batches awaiting a result exceed bytesInFlight. From then on, only
	// partitions with fewer than this many bytes outstanding may send. A slow disk on the leader thus applies
	// backpressure to the sender, while one stuck partition does not block the others.
	partitionWindow = 64 << 10

	// MaxQueue and MaxQueueBytes limit the batches queued for one gateway. Any more are rejected immediately.
	MaxQueue      = 8192
	MaxQueueBytes = 32 << 20

	// resultWait is how long a response waits for more results, and therefore the longest that one partition
	// can delay another.
	resultWait = 20 * time.Millisecond
	// ProduceWait is the maximum time between a batch's arrival and its result.
	ProduceWait = 10 * time.Second
	idleTimeout = time.Minute // the Produce connection is closed after this long without a request

	MaxPartitions = 4096             // per Fetch
	MaxFetchWait  = 10 * time.Second // maximum long poll
	MaxFetchBytes = 8 << 20          // records per response, plus one batch
	MaxFetches    = 4                // concurrent follower fetches per gateway
	MaxReads      = 4                // concurrent subscriber fetches per gateway

	// Server limits. A frame needs space for stream names as well as records.
	maxProduceFrame = metadata.MaxLargeBatchBytes + 512<<10
	maxFetchFrame   = MaxPartitions*(metadata.MaxStreamNameBytes+64) + 1<<10
	maxConns        = metadata.MaxMembers * (1 + MaxFetches + MaxReads)
	maxPending      = 2 * RequestsInFlight
	maxPendingBytes = 2 * (bytesInFlight + metadata.MaxLargeBatchBytes)
	maxErrorText    = 512 // bytes of error text in a response
)

// transferTimeout returns the timeout for sending the given number of bytes to another gateway. It is generous
// enough for a slow radio link, where a shorter timeout would make every attempt fail. Gossip detects a dead
// gateway sooner, which results in a call to Peers.Drop.
func transferTimeout(bytes int) time.Duration {
	const margin = 5 * time.Second
	return margin + transferTime(bytes)
}

// transferTime returns how long the slowest supported link takes for the given number of bytes.
func transferTime(bytes int) time.Duration {
	const slowest = 64 << 10 // bytes per second
	return time.Duration(bytes) * time.Second / slowest
}
