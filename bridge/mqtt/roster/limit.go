package roster

import (
	"cmp"
	"math"
	"slices"
	"time"

	"cistern/gossip/base/quota"
)

// pool is a group of offline clients that share a limit.
type pool int

const (
	established pool = iota // see Entry.isEstablished
	newcomers               // all others
)

// poolSizes are the limits of the pools, in clients. One with very long names counts as several. The newcomers
// fill at most half of a device list.
var poolSizes = [...]int64{established: 5000, newcomers: 500}

const (
	// trimEvery is the number of connects after which the newcomers are trimmed without waiting for Poll.
	// Disconnects do not count: they add no entries, and thousands come at once at shutdown.
	trimEvery = 64
	// maxTrimRounds limits the time that trim takes if there are thousands of principals.
	maxTrimRounds = 16
)

func poolOf(e *Entry) pool {
	if e.isEstablished() {
		return established
	}
	return newcomers
}

// trim evicts offline clients until the pool is within its limit. The principal with the most clients loses
// them: see package quota. r.mu must be held.
func (r *Roster) trim(now time.Duration, p pool) {
	r.arrived = 0
	var members []*Entry
	var size int64
	for _, e := range r.entries {
		if !e.Connected && poolOf(e) == p {
			members = append(members, e)
			size += e.size()
		}
	}
	evict := func(e *Entry) {
		delete(r.entries, e.key())
		size -= e.size()
	}
	remaining := func(yield func(quota.Claim) bool) {
		for _, e := range members {
			if r.entries[e.key()] == e && !yield(quota.Claim{Principal: e.Principal, Name: e.ID, Size: e.size(), Rank: e.rank(now), Evict: func() { evict(e) }}) {
				return
			}
		}
	}
	limit := quota.Limit{Max: poolSizes[p]}
	for round := 0; round < maxTrimRounds && size > limit.Max; round++ {
		limit.Trim(remaining)
	}
	if size <= limit.Max {
		return
	}
	// No principal stands out anymore.
	for _, c := range slices.SortedStableFunc(remaining, func(a, b quota.Claim) int { return cmp.Compare(b.Rank, a.Rank) }) {
		if size > limit.Max {
			c.Evict()
		}
	}
}

func (e *Entry) size() int64 { return 1 + int64(len(e.ID)+len(e.User))/256 }

// rank returns quota.Claim.Rank. Clients that nobody misses are evicted first: those that came only once, then the
// others, each starting with the one that left first. Of the rest, the newest goes first, so that a flood
// displaces only itself.
func (e *Entry) rank(now time.Duration) int64 {
	const tier = math.MaxInt64 / 4 // 73 years
	switch {
	case e.isUnexpected(now):
		return int64(e.First - now)
	case e.First != e.Since:
		return tier + int64(now-e.Ended)
	}
	return 2*tier + int64(now-e.Ended)
}
