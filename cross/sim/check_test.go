package sim

import (
	"fmt"
	"slices"
	"strings"

	"cistern/cross/internal/guarantees"
	"cistern/segstore/forward"
)

// checker checks the invariants of the protocol during a run:
//
//	D  durable: every later leader has the acknowledged batches at their offsets
//	M  match: an offset and a leader epoch identify one batch
//	R  readers: committed batches never change, and there are no gaps
//	W  writer: only one process appends in a leader epoch
//	L  live: once the faults end, all replicas get in sync and all batches are acknowledged
//	A  available: while a minority stays dead, the others acknowledge new batches (stayDead)
//	O  order: batches from the same origin stay in order
//	U  unique: no batch is in the log twice
//
// A batch is committed once it has been below the high watermark of any replica. An unclean election loses
// committed batches, and the producers' sequence numbers with them, so O and U are not checked after one.
type checker struct {
	s             *Simulation
	committed     []position            // by offset
	offsets       map[int64]int64       // offsets of committed batches, by uid
	everCommitted map[int64]bool        // uids of all batches that were ever committed, including lost ones
	origins       map[int64]origin      // by uid
	acked         map[int64]bool        // uids of batches that were acknowledged to devices
	last          map[origin]int64      // highest committed uid of each origin
	written       map[offsetEpoch]int64 // uid of the batch at an offset and epoch, committed or not
	writer        map[int32]origin      // by epoch

	unclean      bool              // an unclean election has happened, and its leader has not taken over yet
	uncleanEpoch int32             // epoch of the last unclean leader that took over
	lostOffsets  int64             // number of committed offsets lost in unclean elections
	lostAt       map[int64][]int64 // where each batch was until an unclean election, by uid; a late response still has that offset

	// These fields are used if logs may diverge. See recordDivergence.
	diverged  bool
	orphaned  map[int64]bool                 // uids of the batches in orphaned logs
	mustExist map[int64]bool                 // uids that must be in the log or in an orphaned log
	excused   map[int64]guarantees.Exception // batches that may be lost, by uid
	epoch     int32                          // epoch of the last committed batch
}

// position is the batch at an offset.
type position struct {
	uid   int64 // 0 if unknown
	epoch int32
}

func (p position) is(b *storedBatch) bool { return p == position{b.uid, b.epoch} || p.uid == 0 }

type offsetEpoch struct {
	offset int64
	epoch  int32
}

func newChecker(s *Simulation) *checker {
	return &checker{s: s, offsets: map[int64]int64{}, everCommitted: map[int64]bool{}, origins: map[int64]origin{}, acked: map[int64]bool{},
		orphaned: map[int64]bool{}, mustExist: map[int64]bool{}, excused: map[int64]guarantees.Exception{},
		last: map[origin]int64{}, written: map[offsetEpoch]int64{}, writer: map[int32]origin{}, lostAt: map[int64][]int64{}}
}

func (c *checker) batchPublished(uid int64, by origin) { c.origins[uid] = by }

// batchResponded checks a response to a device. An acknowledged batch must be committed.
func (c *checker) batchResponded(g *gateway, it *forward.Item) {
	uid := it.Owner.(int64)
	if it.Err != nil {
		c.s.count("batches rejected")
		return
	}
	c.acked[uid] = true
	c.s.recordServed(uid)
	at, committed := c.offsets[uid]
	switch {
	case committed && it.Offset >= 0 && at != it.Offset && !slices.Contains(c.lostAt[uid], it.Offset):
		c.s.violate("D", "batch %d was acknowledged at offset %d, but is at %d", uid, it.Offset, at)
	case committed || c.everCommitted[uid]:
		c.s.count("acknowledged batches")
	default:
		c.s.violate("D", "batch %d was acknowledged at offset %d, but is not committed", uid, it.Offset)
	}
}

// batchAccepted is called when a leader acknowledges a batch to the ingress that sent it. A leader that has
// not yet learned of an unclean election may acknowledge batches that will be lost.
func (c *checker) batchAccepted(g *gateway, uid int64) {
	if c.unclean || g.part.LeaderEpoch() < c.uncleanEpoch {
		c.everCommitted[uid] = true
	}
}

// batchWritten checks a batch that is being written to a replica's log.
func (c *checker) batchWritten(g *gateway, b storedBatch, leads bool) {
	at := offsetEpoch{b.base, b.epoch}
	if uid, known := c.written[at]; known && uid != b.uid {
		c.s.violate("M", "%s writes batch %d at offset %d in epoch %d, but that is batch %d", g.name, b.uid, b.base, b.epoch, uid)
	}
	c.written[at] = b.uid
	if !leads {
		return
	}
	by := origin{g.n, g.process}
	if w, known := c.writer[b.epoch]; known && w != by {
		c.s.violate("W", "%s (process %d) appends in epoch %d, but gateway %d (process %d) did so before", g.name, g.process, b.epoch, w.gateway, w.process)
	}
	c.writer[b.epoch] = by
}

// checkHighWatermark checks the batches that a replica's high watermark has newly passed.
func (c *checker) checkHighWatermark(g *gateway) {
	log, hw := &g.disk.log, g.part.HighWatermark()
	if (hw < log.start || hw > log.UnsyncedOffset()) && !g.resetting {
		c.s.violate("R", "%s: high watermark %d is outside of the log %s", g.name, hw, describeLog(log))
	}
	if g.part.LeaderEpoch() < c.uncleanEpoch || c.unclean {
		g.checked = hw // these batches will be lost
		return
	}
	if n := len(c.committed); c.diverged && n > 0 && log.LastEpoch() < c.committed[n-1].epoch {
		return // this log may have diverged earlier; it will be orphaned, or checked if the site continues with it
	}
	if c.diverged && log.LastEpoch() < c.epoch && !c.s.partitionState().InISR(g.id) {
		return // the same, while the site has committed only older batches since the logs diverged
	}
	for i := log.find(max(g.checked, log.start)); i < len(log.batches) && log.batches[i].next <= hw; i++ {
		c.checkCommitted(g, &log.batches[i])
	}
	g.checked = hw
}

// checkCommitted checks a batch below a replica's high watermark. It must either match the committed batch at
// its offset or directly follow the last committed batch.
func (c *checker) checkCommitted(g *gateway, b *storedBatch) {
	if b.base < int64(len(c.committed)) {
		p := c.committed[b.base]
		if c.s.MayDiverge && !p.is(b) {
			c.recordDivergence(b.base)
			c.checkCommitted(g, b)
			return
		}
		if !p.is(b) {
			c.s.violate("R", "%s has batch %d of epoch %d at offset %d, but batch %d of epoch %d was committed there", g.name, b.uid, b.epoch, b.base, p.uid, p.epoch)
		}
		return
	}
	if b.base > int64(len(c.committed)) {
		c.s.violate("R", "%s commits offset %d, but offset %d was not committed before", g.name, b.base, len(c.committed))
	}
	for range b.next - b.base {
		c.committed = append(c.committed, position{b.uid, b.epoch})
	}
	counted := c.diverged && c.everCommitted[b.uid] // its copies were counted when it was first committed, before the logs diverged
	// A follower's disk may be replaced between its acknowledgment and the commit, and an unclean election
	// commits whatever its leader has.
	mayLackCopies := c.s.disksLost || c.uncleanEpoch > 0 || counted
	if n := c.replicas(b); n < c.s.MinInsync && !mayLackCopies {
		c.s.violate("D", "%s commits offset %d, which is on %d disks, want %d", g.name, b.base, n, c.s.MinInsync)
	}
	exact := c.uncleanEpoch == 0 && !c.diverged // otherwise a leader has lost sequence numbers: guarantees.LeaderForgotProducer
	if at, isDuplicate := c.offsets[b.uid]; isDuplicate && exact {
		c.s.violate("U", "batch %d is at offsets %d and %d", b.uid, at, b.base)
	}
	by := c.origins[b.uid]
	if c.last[by] > b.uid && exact {
		c.s.violate("O", "batch %d of gateway %d comes after batch %d", b.uid, by.gateway, c.last[by])
	}
	c.offsets[b.uid], c.everCommitted[b.uid], c.last[by] = b.base, true, b.uid
	c.epoch = max(c.epoch, g.part.LeaderEpoch())
}

// replicas returns the number of disks that have a synced copy of the batch. The disk that does not honor
// fsync counts as long as it is in sync: it acknowledged the batch, and no other gateway knows yet that a
// power cut lost it.
func (c *checker) replicas(b *storedBatch) (n int) {
	for _, g := range c.s.gateways {
		log := &g.disk.log
		if g.ignoresFsync() && c.s.partitionState().InISR(c.s.nodeID(g)) {
			n++
		} else if i := log.find(b.base); (b.next <= log.end && i < len(log.batches) && log.batches[i].uid == b.uid) || log.start > b.base {
			n++
		}
	}
	return n
}

// leaderChanged checks that a new leader's log contains all committed batches. After an unclean election, the
// new leader's log instead defines which batches are committed.
func (c *checker) leaderChanged(g *gateway) {
	log, epoch := &g.disk.log, g.part.LeaderEpoch()
	c.s.trace("%s leads in epoch %d: hw %d, log %s", g.name, epoch, g.part.HighWatermark(), describeLog(log))
	if epoch < c.uncleanEpoch || epoch < c.epoch {
		return // its metadata is stale, and there is a newer leader
	}
	for c.uncleanEpoch > 0 && int64(len(c.committed)) < log.start {
		c.committed = append(c.committed, position{}) // unknown batches, which this replica has deleted
	}
	equalUpTo := log.start
	for i := range log.batches {
		b := &log.batches[i]
		if b.base >= int64(len(c.committed)) || !c.committed[b.base].is(b) {
			break
		}
		equalUpTo = b.next
	}
	g.checked = min(g.checked, equalUpTo)
	switch {
	case c.unclean && epoch >= c.s.partitionState().UncleanEpoch: // the winner of the unclean election, even if it has been fenced since
		c.loseFrom(equalUpTo)
		clear(c.committed[:min(log.start, int64(len(c.committed)))]) // unknown, because the new leader has deleted its batches below log.start
		c.unclean, c.uncleanEpoch = false, epoch
	case equalUpTo < int64(len(c.committed)) && !c.unclean && !c.s.IgnoreFsync: // a leader whose disk lost synced data hands over to a replica that has all batches
		c.s.violate("D", "%s leads in epoch %d with log %s, but offsets up to %d are committed", g.name, epoch, describeLog(log), len(c.committed))
	}
}

// loseFrom removes the committed batches that were lost in an unclean election.
func (c *checker) loseFrom(from int64) {
	if from >= int64(len(c.committed)) {
		return
	}
	for o := from; o < int64(len(c.committed)); o++ {
		if uid := c.committed[o].uid; c.offsets[uid] == o {
			delete(c.offsets, uid)
			c.lostAt[uid] = append(c.lostAt[uid], o)
		}
	}
	c.lostOffsets += int64(len(c.committed)) - from
	c.committed = c.committed[:from]
}

// recordDivergence is called when a leader that lost the tail of its log has appended different batches in
// its place. The batches that were committed there must still exist in another log.
func (c *checker) recordDivergence(from int64) {
	c.s.count("diverged logs")
	c.s.trace("the committed batches diverge at offset %d", from)
	c.diverged = true
	for _, p := range c.committed[from:] {
		delete(c.offsets, p.uid)
		c.mustExist[p.uid] = true
	}
	c.committed = c.committed[:from]
}

// excuseLostSyncs excuses the committed batches that are missing from the disk that does not honor fsync while it is
// the only in-sync replica.
func (c *checker) excuseLostSyncs() {
	g, p := c.s.gateways[0], c.s.partitionState()
	if !g.ignoresFsync() || len(p.ISR) != 1 || !p.InISR(c.s.nodeID(g)) {
		return
	}
	log := &g.disk.log
	from := log.EndOffset()
	for i := range log.batches {
		// If the disk has lost a truncation too, it has older batches in place of the committed ones.
		if b := &log.batches[i]; b.base < int64(len(c.committed)) && !c.committed[b.base].is(b) {
			from = min(from, b.base)
		}
	}
	for _, lost := range c.committed[min(from, int64(len(c.committed))):] {
		c.excused[lost.uid] = guarantees.OnlyDiskLied
	}
}

// recordOrphaned records the uids of the batches in an orphaned log, from which they are drained.
func (c *checker) recordOrphaned(log *journal) {
	for i := range log.batches {
		c.orphaned[log.batches[i].uid] = true
	}
}

// resendOffset returns the offset of the first batch that may be resent, because it has not been
// acknowledged to its device.
func (c *checker) resendOffset() int64 {
	for offset, p := range c.committed {
		by := c.origins[p.uid]
		if !c.acked[p.uid] && c.s.gateways[by.gateway].process == by.process {
			return int64(offset)
		}
	}
	return int64(len(c.committed))
}

// finish checks all replicas at the end of a run.
func (c *checker) finish() {
	for uid := range c.acked {
		if !c.everCommitted[uid] {
			c.s.violate("D", "batch %d was acknowledged, but is not in the log", uid)
		}
	}
	for uid := range c.mustExist {
		switch _, committed := c.offsets[uid]; {
		case !c.acked[uid] || committed || c.orphaned[uid]:
		case c.excused[uid] != "":
			c.s.count("batches lost: " + string(c.excused[uid]))
		default:
			c.s.violate("D", "batch %d was acknowledged, but is neither in the log nor in an orphaned log", uid)
		}
	}
	for _, g := range c.s.gateways {
		if g.part == nil || !c.s.partitionState().IsReplica(g.id) {
			continue
		}
		log := &g.disk.log
		if hw := g.part.HighWatermark(); hw != int64(len(c.committed)) || log.end != hw {
			c.s.violate("L", "%s: high watermark %d, log %s, want %d for both", g.name, hw, describeLog(log), len(c.committed))
		}
		for i := range log.batches {
			if b := &log.batches[i]; b.base >= int64(len(c.committed)) || !c.committed[b.base].is(b) {
				c.s.violate("M", "%s has batch %d of epoch %d at offset %d, which is not the committed one", g.name, b.uid, b.epoch, b.base)
			}
		}
	}
}

// Violation is an invariant that did not hold.
type Violation struct {
	Invariant string
	At        string // simulated time
	Text      string
}

func (v *Violation) String() string { return fmt.Sprintf("%s at %s: %s", v.Invariant, v.At, v.Text) }

// violate records the first violation, which ends the run.
func (s *Simulation) violate(invariant, format string, args ...any) {
	if s.Violation == nil {
		s.Violation = &Violation{invariant, s.now.String(), strings.TrimSpace(fmt.Sprintf(format, args...))}
		s.trace("VIOLATION %s", s.Violation)
	}
}
