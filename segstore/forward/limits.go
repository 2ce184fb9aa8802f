package forward

import "time"

// Timeouts and limits.
const (
	DefaultParkAfter = 250 * time.Millisecond
	maxParkAfter     = 2 * time.Second       // regardless of the round-trip time
	parkRoundTrips   = 3                     // a response takes two: to the leader, and from there to its followers
	RejectAfter      = 5 * time.Second       // how long a batch waits in memory if it can't be parked
	MinBackoff       = 20 * time.Millisecond // between attempts
	MaxBackoff       = time.Second

	MaxInFlight  = 5               // batches in flight per partition
	MaxStale     = 4 * MaxInFlight // outstanding attempts at previous leaders; beyond this, a queue waits for responses
	MaxSequence  = 1 << 30         // sequence numbers per producer ID, after which a new ID is used
	MaxReadBytes = 256 << 10       // per read of a parked log; a larger batch is read on its own
	MaxReaders   = 8               // partitions that have parked batches in memory
	StalledAfter = 2 * time.Second // a batch delayed this long by an error is stalled; see ingest.Withdrawer
	parkRetry    = time.Second     // between attempts to park
)
