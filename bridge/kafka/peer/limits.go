package peer

import (
	"time"

	"cistern/gossip/metadata"
)

// Limits for connections between gateways. A receiver accepts more than a sender uses.
const (
	DialTimeout = 5 * time.Second       // for TCP, TLS and ApiVersions together
	dialWaitMin = 50 * time.Millisecond // after a failed dial; see retry.Backoff
	dialWaitMax = time.Second

	// ProduceRequestBytes is the maximum size of the batches in one request. A larger batch
	// has a request of its own.
	ProduceRequestBytes = 256 << 10
	// ProducePartitionsMax is the maximum number of partitions in one Produce request.
	ProducePartitionsMax = 1024
	RequestsInFlight     = 32      // unanswered Produce requests to one gateway
	bytesInFlight        = 1 << 20 // size of their batches; the last request may exceed it

	// While the batches without a result exceed bytesInFlight, only partitions with fewer bytes than this among them may send.
	// So a leader's slow disk holds back the sender, but a stuck partition does not hold back the others.
	partitionWindow = 64 << 10

	// QueueMax and QueueBytesMax limit the batches that wait for one gateway. Further ones are
	// refused at once.
	QueueMax      = 8192
	QueueBytesMax = 32 << 20

	// resultWait is how long a response waits for further results, and so the most that one partition delays another.
	resultWait = 20 * time.Millisecond
	// ProduceWait is the maximum time between a batch's arrival and its result.
	ProduceWait = 10 * time.Second
	idleAfter   = time.Minute // after the last request the connection for Produce is closed

	PartitionsMax = 4096             // in one Fetch
	FetchWaitMax  = 10 * time.Second // longest poll
	FetchBytesMax = 8 << 20          // of records in one answer, plus one batch
	FetchesMax    = 4                // at once to one gateway, for followers
	ReadsMax      = 4                // at once to one gateway, for subscribers

	// Limits of a Server. A frame has names besides the records.
	produceFrameMax = metadata.LargeBatchBytesMax + 512<<10
	fetchFrameMax   = PartitionsMax*(metadata.MaxStreamNameBytes+64) + 1<<10
	connsMax        = metadata.MembersMax * (1 + FetchesMax + ReadsMax)
	pendingMax      = 2 * RequestsInFlight
	pendingBytesMax = 2 * (bytesInFlight + metadata.LargeBatchBytesMax)
	errorTextMax    = 512 // bytes of an error's text in an answer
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
