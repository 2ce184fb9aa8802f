package fullstack

import (
	"slices"
	"time"
)

// This file has the time limits that depend on a run's disks and links. They are written down here, and not taken from the
// product's constants, so that they notice when one of those changes.

const (
	// greenWithin is how long a warning may outlast its cause: see docs/guides/monitor.md.
	greenWithin = 15 * time.Second
	// slowDiskGreenWithin is the same for a slow disk, which has to stay fast for a while.
	slowDiskGreenWithin = 3 * time.Minute
	// willsWithin is how long a will may wait for its client to reconnect, and then for a retry.
	willsWithin = 30 * time.Second
	// defaultLinger is how long the drain may hold back a trickle of records.
	defaultLinger = time.Second
)

// flushes is how long n flushes in a row can take. Each takes a random time up to the longest, so that many take
// little more than half of the worst case.
func (o options) flushes(n int) time.Duration {
	return time.Duration(min(n, 3+n*2/3)) * slices.Max(o.flushTimes)
}

// roundTrips is the same for messages and their responses.
func (o options) roundTrips(n int) time.Duration {
	return time.Duration(min(2*n, 3+2*n*2/3)) * o.delay
}

// commitTime is how long a healthy site can take to acknowledge a record. The record may find the previous commit in progress
// at its gateway, its leader and a follower.
func (o options) commitTime() time.Duration {
	const ingestWindow = 100 * time.Millisecond
	budget := time.Duration(0)
	if o.budgets != nil {
		budget = maxCommitWait
	}
	return ingestWindow + budget + o.flushes(6) + o.roundTrips(6)
}

// failoverTime is what the disks and links add to the detection of a failure: an election of the Raft leader, a change of the
// metadata, new connections, and the first commit. See "Slow disks" in docs/reference/failures.md. Slow disks often need a second
// election, or move the leaderships twice.
func (o options) failoverTime() time.Duration {
	steps := 24
	if o.hasSlowDisk() {
		steps *= 2
	}
	d := o.flushes(steps) + o.roundTrips(steps)
	if o.gateways > 3 { // gossip probes each one less often, and waits for others to confirm a suspicion
		d += time.Second
	}
	return d
}

// restartTime is the same for a site that has restarted. It needs up to 60 flushes in a row: 16 for a split vote, 14 for an election in a
// new generation, and the rest for seven changes.
func (o options) restartTime() time.Duration { return o.flushes(60) + o.roundTrips(60) }
