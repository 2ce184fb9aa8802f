package sim

import (
	"errors"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/replica"
)

const (
	fetchWait    = 300 * time.Millisecond // how long the leader holds a fetch when it has no new batches
	fetchTimeout = time.Second            // how long the follower waits before it sends another request
	fetchBatches = 50                     // maximum number of batches in a response
)

// fetch fetches from the leader in a loop.
func (g *gateway) fetch() {
	g.fetches++
	id := g.fetches
	again := func() {
		if id == g.fetches {
			g.fetch()
		}
	}
	if g.part == nil {
		g.later(50*time.Millisecond, again)
		return
	}
	leader, r, ok := g.part.NextFetch()
	to := g.s.byID(leader)
	if !ok || to == nil {
		g.later(20*time.Millisecond, again)
		return
	}
	node, incarnation, process := g.id, g.incarnation, g.process
	g.later(fetchTimeout, again)
	g.s.request(g, to, func() {
		to.serve(node, incarnation, r, g.s.now+fetchWait, func(a replica.FetchedPartition) {
			deleted := to.disk.log.deleted
			g.s.reply(to, g, process, func() {
				g.handleFetched(r, a, deleted, again)
			})
		})
	})
}

// serve responds to a fetch request as soon as there are new batches or other changes, or after fetchWait.
func (g *gateway) serve(node metadata.NodeID, incarnation uint64, r replica.FetchPartition, until time.Duration, reply func(replica.FetchedPartition)) {
	if g.part == nil {
		reply(replica.FetchedPartition{Partition: partition, Err: replica.ErrUnknownPartition})
		return
	}
	a, read, fx := g.part.Fetch(g.s.now, node, incarnation, &r)
	if a.Err == nil && r.LastEpoch < 0 {
		g.s.byID(node).disk.log.continueFrom(&g.disk.log)
	}
	g.applyEffects(fx)
	if read && g.disk.log.lost(r.Offset) {
		a.Records = g.s.findBatch(r.Offset)
	} else if read {
		a.Records = g.disk.log.read(r.Offset, fetchBatches)
	}
	if read || a.Err != nil || a.Diverging != nil || a.HighWatermark > r.HighWatermark || g.s.now >= until {
		reply(a)
		return
	}
	g.later(30*time.Millisecond, func() { g.serve(node, incarnation, r, until, reply) })
}

// handleFetched handles a fetch response and calls again once its batches are on disk. deleted holds the
// leader's batches below a.LogStart.
func (g *gateway) handleFetched(request replica.FetchPartition, a replica.FetchedPartition, deleted []storedBatch, again func()) {
	if g.part == nil {
		return
	}
	step := g.part.Fetched(g.s.now, request, &a)
	g.checked = min(g.checked, g.part.HighWatermark())
	g.applyEffects(step.Effects)
	if errors.Is(step.Err, replica.ErrDiverged) {
		if g.orphanLog(step.Err) {
			return
		}
	} else if step.Err == nil {
		g.divergedSince = 0
	}
	switch {
	case step.Truncate || step.Reset:
		g.s.trace("%s truncates: %+v of %s", g.name, step, describeLog(&g.disk.log))
		g.submit(entry{truncation: &step, deleted: deleted, done: func(_, _ int64, _ error) { again() }})
	case step.Records != nil:
		g.appendFetched(&step, again)
	case step.Err != nil:
		g.later(50*time.Millisecond, again)
	default:
		again()
	}
}

// appendFetched appends the fetched batches to the log.
func (g *gateway) appendFetched(step *replica.FollowerStep, again func()) {
	var entries []entry
	for rest := step.Records; len(rest) > 0; {
		_, one, more, err := batch.Cut(rest)
		if err != nil {
			panic("sim: " + err.Error())
		}
		entries = append(entries, entry{bytes: one, epoch: step.LeaderEpoch})
		rest = more
	}
	entries[len(entries)-1].done = func(_, _ int64, _ error) { again() }
	g.submit(entries...)
}

// divergedTimeout is how long a gateway waits for a leader that has all of the gateway's batches.
const divergedTimeout = 3 * time.Second

// orphanLog orphans a gateway's log and gives it an empty one, if the log may hold committed batches that the
// leader lacks. As in replica.Manager, the old log is kept and drained, and the site is not told. It returns
// false until divergedTimeout has passed.
func (g *gateway) orphanLog(reason error) bool {
	s := g.s
	if !s.check.mayHaveDiverged(&g.disk.log) {
		s.violate("D", "%s: %v", g.name, reason)
		return true
	}
	if g.divergedSince == 0 {
		g.divergedSince = s.now
	}
	if s.now-g.divergedSince < divergedTimeout {
		return false
	}
	s.count("orphaned logs")
	s.trace("%s orphans its log: %v", g.name, reason)
	s.check.recordOrphaned(g)
	g.crash(false) // the simplest way to drop all references to the old log
	g.disk.emptyLog()
	g.boot()
	return true
}
