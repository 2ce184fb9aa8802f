package segment

import "time"

// Arrival tells retention how old a batch is, without relying on a wall clock. The upper 40 bits hold the store's
// age at the commit, and the lower 24 bits the batch's [Lag].
type Arrival uint64

// Lag is how old a batch already was when a follower fetched it, in units of LagUnit.
type Lag uint32

// LagUnit is the resolution of a Lag.
const LagUnit = 10 * time.Second

const (
	lagBits = 24
	maxLag  = 1<<lagBits - 1 // five years
)

// LagOf returns the largest Lag that does not exceed d.
func LagOf(d time.Duration) Lag { return Lag(min(max(d/LagUnit, 0), maxLag)) }

// Duration converts the lag to a duration.
func (l Lag) Duration() time.Duration { return time.Duration(l) * LagUnit }

// NewArrival returns the arrival of a batch that was committed at the given store age, in ms.
func NewArrival(age int64, lag Lag) Arrival { return Arrival(age)<<lagBits | Arrival(lag&maxLag) }

// Age returns the store's age at the commit, in ms.
func (a Arrival) Age() int64 { return int64(a >> lagBits) }

// Lag returns how old the batch was at the commit.
func (a Arrival) Lag() Lag { return Lag(a & maxLag) }
