package forward

import "time"

// Timeouts and limits.
const (
	RejectAfter = 5 * time.Second       // how long a Kafka client waits for a partition that has no leader
	MinBackoff  = 20 * time.Millisecond // between attempts
	MaxBackoff  = time.Second

	MaxInFlight  = 5               // batches in flight per partition
	MaxStale     = 4 * MaxInFlight // outstanding attempts at previous leaders; beyond this, a queue waits for responses
	MaxSequence  = 1 << 30         // sequence numbers per producer ID, after which a new ID is used
	StalledAfter = 2 * time.Second // a batch delayed this long by an error is stalled; see ingest.Wait
)
