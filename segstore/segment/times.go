package segment

import "math"

// Times holds the latest timestamp in a set of batches, for lookups by time. Bits 1 to 31 count 2-second
// units since 1970. Bit 0 is set if some of the timestamps are unknown; see TimesUnknown.
type Times uint32

// TimesUnknown marks batches that were written before the clock was set.
const TimesUnknown Times = 1

// LatestTime returns the Times of a batch whose latest record has the given Unix time in milliseconds.
func LatestTime(ms int64) Times { return Times(max(0, min(ms/2000, math.MaxInt32))) << 1 }

// Add returns the Times of the union of both sets of batches.
func (t Times) Add(other Times) Times { return max(t, other) | (t|other)&TimesUnknown }
