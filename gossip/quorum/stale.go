package quorum

import (
	"slices"
	"time"

	"cistern/gossip"
)

// A gateway that is cut off sees the others dead. When the network heals, Raft may be back before gossip, and gossip
// learns of the members one at a time. Acting on that view would depose or fence a healthy gateway.

// healGrace is how long gossip may take to see all members again: it tries to join a dead one every 4 s at least.
const healGrace = 5 * time.Second

// following says since when this gateway has known the raft leader without interruption.
type following struct {
	leader string
	since  time.Time
}

func (f *following) observe(leader string) {
	if leader != f.leader {
		*f = following{leader, time.Now()}
	}
}

// contradicts reports whether raft has just found the leader, although gossip had declared it dead before.
func (f *following) contradicts(leader gossip.Member) bool {
	return leader.State == gossip.Dead && leader.Since.Before(f.since) && time.Since(f.since) < healGrace
}

// isDeathUnwitnessed reports whether m may only seem dead because this gateway was cut off. That is ruled out if it has seen
// a majority of the voters since before the death, or for healGrace.
func isDeathUnwitnessed(m gossip.Member, members []gossip.Member, voters []string) bool {
	witnesses := 0
	for _, w := range members {
		isSteady := !w.Since.After(m.Since) || time.Since(w.Since) >= healGrace
		if w.State == gossip.Alive && isSteady && slices.Contains(voters, w.Name) {
			witnesses++
		}
	}
	return m.State == gossip.Dead && witnesses <= len(voters)/2
}
