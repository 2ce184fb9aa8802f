package peer

import (
	"time"

	"cistern/gossip/metadata"
)

// Limits for connections between gateways. A receiver accepts more than a sender uses.
const (
	DialTimeout = 5 * time.Second       // for TCP, TLS and ApiVersions together
	minDialWait = 50 * time.Millisecond // after a failed dial; see retry.Backoff
	maxDialWait = time.Second

	// ProduceRequestBytes is the maximum size of the batches in one request. A larger batch
	// has a request of its own.
	ProduceRequestBytes = 256 << 10
	// MaxProducePartitions is the maximum number of partitions in one Produce request.
	MaxProducePartitions = 1024
	RequestsInFlight     = 32      // unanswered Produce requests to one gateway
	bytesInFlight        = 1 << 20 // size of their batches; the last request may exceed it

	// While the batches without a result exceed bytesInFlight, only partitions with fewer bytes than this among them may send.
	// So a leader's slow disk holds back the sender, but a stuck partition does not hold back the others.
	partitionWindow = 64 << 10

	// MaxQueue and MaxQueueBytes limit the batches that wait for one gateway. Further ones are
	// refused at once.
	MaxQueue      = 8192
	MaxQueueBytes = 32 << 20

	// resultWait is how long a response waits for further results, and so the most that one partition delays another.
	resultWait = 20 * time.Millisecond
	// ProduceWait is the maximum time between a batch's arrival and its result.
	ProduceWait = 10 * time.Second
	idleAfter   = time.Minute // after the last request the connection for Produce is closed

	MaxPartitions = 4096             // in one Fetch
	MaxFetchWait  = 10 * time.Second // longest poll
	MaxFetchBytes = 8 << 20          // of records in one answer, plus one batch
	MaxFetches    = 4                // at once to one gateway, for followers
	MaxReads      = 4                // at once to one gateway, for subscribers

	// Limits of a Server. A frame has names besides the records.
	maxProduceFrame = metadata.MaxLargeBatchBytes + 512<<10
	maxFetchFrame   = MaxPartitions*(metadata.MaxStreamNameBytes+64) + 1<<10
	maxConns        = metadata.MaxMembers * (1 + MaxFetches + MaxReads)
	maxPending      = 2 * RequestsInFlight
	maxPendingBytes = 2 * (bytesInFlight + metadata.MaxLargeBatchBytes)
	maxErrorText    = 512 // bytes of an error's text in an answer
)

// transferTime returns the time limit for sending that many bytes to another gateway. It allows for
// a slow radio link, on which a shorter limit would end every attempt. A dead gateway is noticed
// earlier by gossip, which leads to Peers.Drop.
func transferTime(bytes int) time.Duration {
	const (
		margin  = 5 * time.Second
		slowest = 64 << 10 // bytes per second
	)
	return margin + time.Duration(bytes)*time.Second/slowest
}
