package segment

import "math"

// Times has the latest time of some batches, for searches by time. Bits 1 to 31 count units of 2 seconds since 1970. Bit
// 0 means that more times are unknown: see TimesUnknown.
type Times uint32

// TimesUnknown stands for batches that were written before the clock was set.
const TimesUnknown Times = 1

// LatestTime returns the Times of a batch whose latest record has this time, in ms since 1970.
func LatestTime(ms int64) Times { return Times(max(0, min(ms/2000, math.MaxInt32))) << 1 }

// Add returns the Times of the batches of both.
func (t Times) Add(other Times) Times { return max(t, other) | (t|other)&TimesUnknown }
