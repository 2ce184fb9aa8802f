package quorum

import (
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"cistern/gossip"
	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// diskState returns the state of a gateway's disk. When a disk hangs, FlushStalls is set before FlushSeconds
// rises.
func diskState(m gossip.Member) controller.Disk {
	switch {
	case m.Meta.FlushSeconds >= int(stuckFlush.Seconds()), m.Meta.DiskFailed, m.Meta.RaftFailing:
		return controller.DiskFailing
	case m.Meta.FlushSeconds > 0:
		return controller.DiskSlow
	case m.Meta.FlushStalls:
		return controller.DiskStalling
	}
	return controller.DiskHealthy
}

// An election takes electionFlushes, one after another: the candidate and then a voter write a term and a vote, with
// two flushes each. Flushes count up to maxElectionFlush, or a disk that has hung once could delay the next election by
// minutes. Raft waits up to twice its timeout, which covers disks that are about to count as stuck.
const (
	electionFlushes  = 8
	maxElectionFlush = stuckFlush / 4
)

// adaptTimeouts extends the election timeout, so that no election ends before its votes can arrive. It adds the time that
// the fastest majority needs for a connection, a vote and their flushes. Short round trips have no effect.
//
// Gossip reports only disks that count as slow, and an idle disk is not measured. So it also extends the timeout while most
// voters are up, but elect no leader.
func (k *Keeper) adaptTimeouts(members []gossip.Member) {
	q := k.Quorum
	voters := voterNames(q.Servers())
	var trips, flushes []time.Duration
	for _, m := range members {
		if present(m) && slices.Contains(voters, m.Name) {
			trips = append(trips, m.RoundTrip)
			flushes = append(flushes, time.Duration(m.Meta.FlushSeconds)*time.Second)
		}
	}
	hasMajority := len(trips) > len(voters)/2
	leader, _ := q.Leader()
	hasLeader := leader != "" && q.raft.State() != raft.Candidate
	if hasLeader || !hasMajority {
		k.electingSince = time.Time{}
	} else if k.electingSince.IsZero() {
		k.electingSince = time.Now()
	}
	if !hasMajority {
		return
	}
	slices.Sort(trips)
	slices.Sort(flushes)
	distance := (4 * trips[len(voters)/2]).Truncate(q.c.Profile.Election)
	q.distance.Store(int64(distance))
	flush := max(flushes[len(voters)/2], q.FlushTime())
	extra := distance + electionFlushes*min(flush, maxElectionFlush)
	if k.isElectionOverdue() {
		extra += q.c.Profile.Overdue
	}
	if c := q.raft.ReloadableConfig(); c.ElectionTimeout != q.c.Profile.Election+extra {
		c.ElectionTimeout = q.c.Profile.Election + extra
		if err := q.raft.ReloadConfig(c); err != nil {
			k.Logger.Warn("failed to adapt the raft timeouts", "error", err)
		}
	}
}

func (k *Keeper) isElectionOverdue() bool {
	return !k.electingSince.IsZero() && time.Since(k.electingSince) > k.Quorum.c.Profile.Overdue
}

// unableToReach returns the live gateways that cannot connect to the named gateway's site port.
func unableToReach(name string, members []gossip.Member) (names []string) {
	for _, m := range members {
		if present(m) && slices.Contains(m.Meta.Unreachable.List(), name) {
			names = append(names, m.Name)
		}
	}
	return names
}

// replaceLeader makes this gateway start an election when gossip declares the raft leader dead, when the
// leader's disk stalls, or when most voters cannot connect to the leader.
//
// Raft would notice an unresponsive leader only later, because heartbeats are rare, and it would never notice
// the other two faults. Heartbeats keep flowing while the whole site waits for each of the leader's flushes,
// and the leader cannot transfer leadership until its flush completes. Heartbeats also get through a link
// that drops large packets, and through a firewall that blocks only the connections used to forward
// proposals.
//
// A majority of the voters must be alive, including this gateway. If the leader is alive, a majority must
// also be free of its fault or have a less severe one. Otherwise no other leader would do better, and
// leadership would just keep rotating.
func (k *Keeper) replaceLeader(members []gossip.Member) {
	leader, self := k.Quorum.Leader()
	k.following.observe(leader)
	if leader != "" && k.isElectionOverdue() {
		// A heartbeat arrived just after Suspect had made this gateway a candidate. Raft then never forgets that leader,
		// and denies all other candidates its vote.
		k.Quorum.Suspect(leader)
		return
	}
	at := slices.IndexFunc(members, func(m gossip.Member) bool { return m.Name == leader })
	if self || at < 0 {
		return
	}
	voters := voterNames(k.Quorum.Servers())
	isStale := k.following.contradicts(members[at]) || isDeathUnwitnessed(members[at], members, voters)
	if isStale || !shouldReplace(k.Quorum.c.Name, members[at], members, voters) {
		return
	}
	next := challenge{leader, diskState(members[at]), k.Quorum.raft.CurrentTerm(), time.Now()}
	isReachable := present(members[at]) && len(unableToReach(leader, members)) == 0
	if isReachable && next.repeats(k.lastChallenge) {
		return
	}
	k.lastChallenge = next
	k.Quorum.Suspect(leader)
}

// challenge is an attempt to replace a raft leader.
type challenge struct {
	leader string
	disk   controller.Disk
	term   uint64
	at     time.Time
}

// challengeRetry is how long a leader that has won again is left alone. It wins while its log is the longest, and the
// others could never catch up if each new term were challenged at once.
const challengeRetry = 30 * time.Second

// repeats reports whether c is against a leader that has recently won the election after an earlier challenge, and whose
// disk has become no worse.
func (c challenge) repeats(earlier challenge) bool {
	hasWon := c.leader == earlier.leader && c.term > earlier.term
	return hasWon && c.disk <= earlier.disk && c.at.Sub(earlier.at) < challengeRetry
}

// electRetry is how long the keeper waits before it elects the same partition leader again. A leader that has just started
// hands over to a replica with more records, even one with a worse disk, and needs time to fetch them.
const electRetry = 5 * time.Second

// withoutRepeatedElections removes the elections that were made within electRetry, and have been undone.
func (k *Keeper) withoutRepeatedElections(img *metadata.Image, changes []metadata.Change) []metadata.Change {
	maps.DeleteFunc(k.elected, func(_ election, at time.Time) bool { return time.Since(at) >= electRetry })
	return slices.DeleteFunc(changes, func(c metadata.Change) bool {
		if c.Elect == nil || img.Partition(c.Elect.Partition).Leader == metadata.NoNode {
			return false
		}
		_, isRepeat := k.elected[election{c.Elect.Partition, c.Elect.Node}]
		return isRepeat
	})
}

type election struct {
	partition metadata.PartitionID
	leader    metadata.NodeID
}

// mildlySlow is the FlushSeconds up to which a leader's disk is no worse than one that stalls now and then.
const mildlySlow = 2

// hasBetterDisk reports whether m's disk is worth an election. Cards that are equally worn count as slow and as stalling
// by turns, and each election on them stops the site for many seconds.
func hasBetterDisk(m, leader gossip.Member) bool {
	if diskState(leader) == controller.DiskSlow && leader.Meta.FlushSeconds <= mildlySlow {
		return diskState(m) == controller.DiskHealthy
	}
	return diskState(m) < diskState(leader)
}

// shouldReplace reports whether the gateway named self should start an election to replace the raft leader.
func shouldReplace(self string, leader gossip.Member, members []gossip.Member, voters []string) bool {
	isMajority := func(names []string) bool {
		return 2*len(slices.DeleteFunc(names, func(name string) bool { return !slices.Contains(voters, name) })) > len(voters)
	}
	cutOff := func(m gossip.Member) bool { return isMajority(unableToReach(m.Name, members)) }
	slow := leader.State != gossip.Dead && !cutOff(leader)
	var able []string
	for _, m := range members {
		isBetter := !slow || hasBetterDisk(m, leader)
		if present(m) && !cutOff(m) && isBetter {
			able = append(able, m.Name)
		}
	}
	return slices.Contains(able, self) && slices.Contains(voters, self) && isMajority(able)
}
