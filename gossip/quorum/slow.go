package quorum

import (
	"slices"
	"time"

	"cistern/gossip"
	"cistern/gossip/controller"
)

// diskOf returns the state of a gateway's disk. If a disk hangs, FlushSeconds rises later than FlushStalls.
func diskOf(m gossip.Member) controller.Disk {
	switch {
	case m.Meta.FlushSeconds > 0, m.Meta.FlashLatched, m.Meta.RaftFails:
		return controller.DiskFails
	case m.Meta.FlushStalls:
		return controller.DiskStalls
	}
	return controller.DiskWorks
}

// adaptTimeouts gives an election the time for a connection and a vote, if most voters are distant. Small
// round trips change nothing.
func (k *Keeper) adaptTimeouts(members []gossip.Member) {
	q := k.Quorum
	voters := votersOf(q.Servers())
	var trips []time.Duration
	for _, m := range members {
		if present(m) && slices.Contains(voters, m.Name) {
			trips = append(trips, m.RoundTrip)
		}
	}
	if len(trips) <= len(voters)/2 {
		return
	}
	slices.Sort(trips)
	extra := (4 * trips[len(voters)/2]).Truncate(q.c.Profile.Election)
	if c := q.raft.ReloadableConfig(); c.ElectionTimeout != q.c.Profile.Election+extra {
		c.ElectionTimeout = q.c.Profile.Election + extra
		if err := q.raft.ReloadConfig(c); err != nil {
			k.Logger.Warn("raft's timeouts can't be adapted to the round trip", "error", err)
		}
	}
}

// failingAt returns the gateways that are alive and can't connect to the site port of the named one.
func failingAt(name string, members []gossip.Member) (names []string) {
	for _, m := range members {
		if present(m) && slices.Contains(m.Meta.Unreached.List(), name) {
			names = append(names, m.Name)
		}
	}
	return names
}

// replaceLeader has this gateway stand for election when gossip calls the raft leader dead, when the leader's card
// stalls, or when most voters can't connect to it. Raft notices a silent leader later, because heartbeats are rare. It
// never notices the other two faults. Heartbeats continue while the whole site waits for each flush of the leader, which
// can't transfer its leadership before that flush has ended. They also pass a link that loses large packets, and a
// firewall that only stops the connections over which others propose changes.
//
// A majority of the voters must be alive, this gateway among them. If the leader is alive, a majority must also
// be free of its fault, or have a lesser one. Otherwise no leader would do better, and leadership would pass from one to the next.
func (k *Keeper) replaceLeader(members []gossip.Member) {
	leader, self := k.Quorum.Leader()
	at := slices.IndexFunc(members, func(m gossip.Member) bool { return m.Name == leader })
	if self || at < 0 {
		return
	}
	if shouldReplace(k.Quorum.c.Name, members[at], members, votersOf(k.Quorum.Servers())) {
		k.Quorum.Suspect(leader)
	}
}

// shouldReplace reports whether the gateway self should stand for election in place of the raft leader.
func shouldReplace(self string, leader gossip.Member, members []gossip.Member, voters []string) bool {
	isMajority := func(names []string) bool {
		return 2*len(slices.DeleteFunc(names, func(name string) bool { return !slices.Contains(voters, name) })) > len(voters)
	}
	isCutOff := func(m gossip.Member) bool { return isMajority(failingAt(m.Name, members)) }
	isSlow := leader.State != gossip.Dead && !isCutOff(leader)
	var able []string
	for _, m := range members {
		isBetter := !isSlow || diskOf(m) < diskOf(leader)
		if present(m) && !isCutOff(m) && isBetter {
			able = append(able, m.Name)
		}
	}
	return slices.Contains(able, self) && slices.Contains(voters, self) && isMajority(able)
}
