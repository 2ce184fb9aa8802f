package forward

import "time"

// Timeouts and limits.
const (
	ParkAfterDefault = 250 * time.Millisecond
	parkAfterMax     = 2 * time.Second       // however long the round trip is
	parkRoundTrips   = 3                     // an answer takes two: to the leader, and from there to its followers
	RefuseAfter      = 5 * time.Second       // how long a batch waits in memory if it can't be parked
	BackoffMin       = 20 * time.Millisecond // between attempts
	BackoffMax       = time.Second

	InFlightMax  = 5               // batches of one partition at its leader
	StaleMax     = 4 * InFlightMax // attempts at former leaders without an answer; above that, a queue waits for answers
	SequenceMax  = 1 << 30         // of a producer id; after that a new id is used
	ReadBytesMax = 256 << 10       // of one read of a parked log; a larger batch is read alone
	ReadersMax   = 8               // partitions that have parked batches in memory
	StalledAfter = 2 * time.Second // a batch that an error has delayed for so long is stalled: see ingest.Withdrawer
	parkRetry    = time.Second     // between attempts to park
)
