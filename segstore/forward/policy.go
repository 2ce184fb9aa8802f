package forward

import "time"

// Policy has the timeouts of a queue. For fields of 0 or less the defaults are used ("auto" in a
// configuration file is -1).
type Policy struct {
	// ParkAfter is how long a batch waits in memory for its answer before it is parked. While a
	// leader fails, devices wait that long for a confirmation.
	ParkAfter time.Duration
	// RefuseAfter is how long a batch waits in memory if it can't be parked.
	RefuseAfter time.Duration
	// BackoffMin and BackoffMax limit the time between attempts.
	BackoffMin, BackoffMax time.Duration
}

// Defaults and limits.
const (
	ParkAfterDefault   = 250 * time.Millisecond
	RefuseAfterDefault = 5 * time.Second
	BackoffMinDefault  = 20 * time.Millisecond
	BackoffMaxDefault  = time.Second

	InFlightMax  = 5               // batches of one partition at its leader
	StaleMax     = 4 * InFlightMax // attempts at former leaders without an answer; above that, a queue waits for answers
	SequenceMax  = 1 << 30         // of a producer id; after that a new id is used
	ReadBytesMax = 256 << 10       // of one read of a parked log; a larger batch is read alone
	ReadersMax   = 8               // partitions that have parked batches in memory
	StalledAfter = 2 * time.Second // a batch that an error has delayed for so long is stalled: see ingest.Withdrawer
	parkRetry    = time.Second     // between attempts to park
)

func (p *Policy) setDefaults() {
	for _, f := range []struct {
		field *time.Duration
		value time.Duration
	}{
		{&p.ParkAfter, ParkAfterDefault},
		{&p.RefuseAfter, RefuseAfterDefault},
		{&p.BackoffMin, BackoffMinDefault},
		{&p.BackoffMax, BackoffMaxDefault},
	} {
		if *f.field <= 0 {
			*f.field = f.value
		}
	}
}
