package sim

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"cistern/cross/internal/guarantees"
	"cistern/segstore/forward"
	"cistern/segstore/replica"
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
// A batch is committed once it has been below the high watermark of any replica. An unclean election, or a leader
// whose disk does not honor fsync, can take committed batches out of the log. Only those batches may be committed a
// second time (guarantees.LeaderForgotProducer), and O and U still hold for the log that remains. If they were
// acknowledged, they must survive elsewhere; see checkTruncation and checkSurvival.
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
	lostAt       map[int64][]int64 // where each batch was until it was lost, by uid; a late response still has that offset

	wasCommitted map[position]bool // including the batches that have been lost since
	destroyed    map[position]int  // number of copies on disks that were replaced
	drained      map[int64]bool    // uids of the batches in orphaned logs, and of those that retention has deleted

	// These fields are used if a disk does not honor fsync. See recordDivergence.
	diverged   bool
	rolledBack map[position]bool // the batches that this disk has lost in power cuts
	excused    map[int64]bool    // uids of the committed ones that it lacked as the only in-sync replica; see excuseLostSyncs
	epoch      int32             // epoch of the last committed batch

	orphanedWhileEligible map[*gateway][]storedBatch // see excuseOrphaned
}

// position identifies a batch in a log. A batch that is appended again gets another epoch.
type position struct {
	uid   int64
	epoch int32
}

func (b *storedBatch) position() position { return position{b.uid, b.epoch} }

func (p position) is(b *storedBatch) bool { return p == b.position() }

type offsetEpoch struct {
	offset int64
	epoch  int32
}

func newChecker(s *Simulation) *checker {
	return &checker{s: s, offsets: map[int64]int64{}, everCommitted: map[int64]bool{}, origins: map[int64]origin{}, acked: map[int64]bool{},
		wasCommitted: map[position]bool{}, destroyed: map[position]int{}, drained: map[int64]bool{},
		rolledBack: map[position]bool{}, excused: map[int64]bool{}, orphanedWhileEligible: map[*gateway][]storedBatch{},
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
func (c *checker) batchAccepted(g *gateway, uid, offset int64) {
	if c.unclean || g.part.LeaderEpoch() < c.uncleanEpoch {
		c.everCommitted[uid] = true
		c.lostAt[uid] = append(c.lostAt[uid], offset)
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
		if c.s.MayDiverge && c.rolledBack[p] && !p.is(b) {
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
	// If the batch was committed before it was lost, its copies were counted then.
	if n := c.replicas(b); n < c.s.MinInsync && !c.wasCommitted[b.position()] {
		c.s.violate("D", "%s commits offset %d, which is on %d disks, want %d", g.name, b.base, n, c.s.MinInsync)
	}
	c.commit(b)
	c.epoch = max(c.epoch, g.part.LeaderEpoch())
}

// commit appends a batch to the committed ones, and checks U and O.
func (c *checker) commit(b *storedBatch) {
	if at, isDuplicate := c.offsets[b.uid]; isDuplicate {
		c.s.violate("U", "batch %d is at offsets %d and %d", b.uid, at, b.base)
	}
	by := c.origins[b.uid]
	if c.last[by] > b.uid {
		c.s.violate("O", "batch %d of gateway %d comes after batch %d", b.uid, by.gateway, c.last[by])
	}
	if len(c.lostAt[b.uid]) > 0 && !c.wasCommitted[b.position()] {
		c.s.count("batches committed again: " + string(guarantees.LeaderForgotProducer))
	}
	for range b.next - b.base {
		c.committed = append(c.committed, b.position())
	}
	c.offsets[b.uid], c.last[by] = b.base, b.uid
	c.everCommitted[b.uid], c.wasCommitted[b.position()] = true, true
}

// replicas returns the number of disks that have a synced copy of the batch. The disk that does not honor
// fsync counts as long as it is in sync: it acknowledged the batch, and no other gateway knows yet that a
// power cut lost it. So does a disk that was replaced after it had stored the batch.
func (c *checker) replicas(b *storedBatch) int {
	n := c.destroyed[b.position()]
	for _, g := range c.s.gateways {
		log := &g.disk.log
		if g.ignoresFsync() && c.s.partitionState().InISR(c.s.nodeID(g)) {
			n++
		} else if log.hasSynced(b) {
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
	equalUpTo := c.matchUpTo(log)
	g.checked = min(g.checked, equalUpTo)
	c.excuseOrphaned(g, equalUpTo)
	isRequired := func(p position) bool {
		mayHandOver := g.ignoresFsync() && c.rolledBack[p] // to a replica that has the batch
		return !mayHandOver && !c.excused[p.uid]
	}
	switch {
	case c.unclean && epoch >= c.s.partitionState().UncleanEpoch: // the winner of the unclean election, even if it has been fenced since
		c.adoptLog(log, equalUpTo)
		c.unclean, c.uncleanEpoch = false, epoch
	case !c.unclean && slices.ContainsFunc(c.committedFrom(equalUpTo), isRequired):
		c.s.violate("D", "%s leads in epoch %d with log %s, but offsets up to %d are committed", g.name, epoch, describeLog(log), len(c.committed))
	}
}

// matchUpTo returns the offset up to which a log has the committed batches, or had them before it deleted them.
func (c *checker) matchUpTo(log *journal) (end int64) {
	for _, b := range log.history() {
		if b.base >= int64(len(c.committed)) || !c.committed[b.base].is(&b) {
			break
		}
		end = b.next
	}
	return end
}

func (c *checker) committedFrom(offset int64) []position {
	return c.committed[min(offset, int64(len(c.committed))):]
}

// adoptLog continues with the log that has won an unclean election. The batches that it has deleted count as
// committed, even if an earlier unclean election had lost them.
func (c *checker) adoptLog(log *journal, equalUpTo int64) {
	c.lostOffsets += int64(len(c.committedFrom(equalUpTo)))
	c.loseFrom(equalUpTo)
	for i := range log.deleted {
		if b := &log.deleted[i]; b.base >= equalUpTo {
			c.commit(b)
		}
	}
}

// loseFrom removes the committed batches from an offset on.
func (c *checker) loseFrom(from int64) {
	for _, p := range c.committedFrom(from) {
		if at, ok := c.offsets[p.uid]; ok {
			delete(c.offsets, p.uid)
			c.lostAt[p.uid] = append(c.lostAt[p.uid], at)
		}
	}
	c.committed = c.committed[:from]
	clear(c.last)
	for _, p := range c.committed {
		c.last[c.origins[p.uid]] = p.uid
	}
}

// recordDivergence is called when a leader that lost the tail of its log has appended different batches in
// its place. The batches that were committed there must still exist in another log.
func (c *checker) recordDivergence(from int64) {
	c.s.count("diverged logs")
	c.s.trace("the committed batches diverge at offset %d", from)
	c.diverged = true
	c.loseFrom(from)
}

// mayHaveDiverged reports whether a log has a reason to differ from its leader's: it predates an unclean election,
// or has a batch that the disk that does not honor fsync has lost.
func (c *checker) mayHaveDiverged(log *journal) bool {
	if log.LastEpoch() < c.s.partitionState().UncleanEpoch {
		return true
	}
	wasRolledBack := func(b storedBatch) bool { return c.rolledBack[b.position()] }
	return c.s.MayDiverge && slices.ContainsFunc(log.history(), wasRolledBack)
}

// checkTruncation checks that a replica discards no batch that was ever committed. It may be the last copy.
func (c *checker) checkTruncation(g *gateway, step *replica.FollowerStep) {
	for i := range g.disk.log.batches {
		b := &g.disk.log.batches[i]
		isDiscarded := step.Reset || b.next > step.Offset
		mayBeDiscarded := !c.wasCommitted[b.position()] || c.drained[b.uid] || c.excused[b.uid]
		if isDiscarded && !mayBeDiscarded {
			c.s.violate("D", "%s truncates the committed batch %d at offset %d", g.name, b.uid, b.base)
		}
	}
}

// recordRollback records the batches that a disk that does not honor fsync has lost in a power cut.
func (c *checker) recordRollback(before, after *journal) {
	remains := map[position]bool{}
	for _, b := range after.history() {
		remains[b.position()] = true
	}
	for _, b := range before.history() {
		if !remains[b.position()] {
			c.rolledBack[b.position()] = true
		}
	}
	c.excuseLostSyncs()
}

// excuseLostSyncs excuses the committed batches that are missing from the disk that does not honor fsync while it is
// the only in-sync replica. See guarantees.OnlyDiskLied.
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
	for _, lost := range c.committedFrom(from) {
		if c.rolledBack[lost] {
			c.excused[lost.uid] = true
		}
	}
}

// recordOrphaned is called when a replica orphans its log.
func (c *checker) recordOrphaned(g *gateway) {
	log, p := &g.disk.log, c.s.partitionState()
	c.recordDrained(log.batches)
	if slices.Contains(p.ELR, g.id) && g.s.IgnoreFsync {
		c.orphanedWhileEligible[g] = log.history()
	}
}

// excuseOrphaned lets a new leader lack the batches from an offset on that it has orphaned itself. This is a known
// issue (see CHANGELOG.md): a replica that finds batches missing from a leader whose disk does not honor fsync stays
// eligible while it copies that leader's log. The batches are not lost, since the orphaned log is drained.
func (c *checker) excuseOrphaned(g *gateway, from int64) {
	for _, b := range c.orphanedWhileEligible[g] {
		if b.base >= from {
			c.rolledBack[b.position()], c.excused[b.uid] = true, true
		}
	}
}

// recordDrained records batches that have reached the upstream, or will: retention deletes only drained batches,
// and orphaned logs are drained.
func (c *checker) recordDrained(batches []storedBatch) {
	for i := range batches {
		c.drained[batches[i].uid] = true
	}
}

// recordDestroyed records the batches on a disk that is being replaced.
func (c *checker) recordDestroyed(log *journal) {
	for _, b := range log.history() {
		c.destroyed[b.position()]++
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

// checkSurvival checks that every acknowledged batch is in the log or is drained from elsewhere.
func (c *checker) checkSurvival() {
	for _, g := range c.s.gateways {
		// replica.Manager orphans such a log.
		if p := c.s.partitionState(); !p.IsReplica(g.id) && replica.PredatesUncleanElection(&g.disk.log, p) {
			c.recordDrained(g.disk.log.batches)
		}
	}
	wasDestroyed := map[int64]bool{}
	for p := range c.destroyed {
		wasDestroyed[p.uid] = true
	}
	for _, uid := range slices.Sorted(maps.Keys(c.acked)) {
		switch _, committed := c.offsets[uid]; {
		case committed || c.drained[uid]:
		case c.excused[uid]:
			c.s.count("batches lost: " + string(guarantees.OnlyDiskLied))
		case wasDestroyed[uid]: // checkTruncation has seen to the other copies
			c.s.count("batches lost: " + string(guarantees.AllCopiesDestroyed))
		default:
			c.s.violate("D", "batch %d was acknowledged, but is neither in the log nor in an orphaned log", uid)
		}
	}
}

// finish checks all replicas at the end of a run.
func (c *checker) finish() {
	c.checkSurvival()
	for _, g := range c.s.gateways {
		if g.part == nil || !c.s.partitionState().IsReplica(g.id) {
			continue
		}
		log := &g.disk.log
		if hw := g.part.HighWatermark(); hw != int64(len(c.committed)) || log.end != hw {
			c.s.violate("L", "%s: high watermark %d, log %s, want %d for both", g.name, hw, describeLog(log), len(c.committed))
		}
		if at := c.matchUpTo(log); at < log.UnsyncedOffset() {
			c.s.violate("M", "%s with log %s never had the committed batch at offset %d", g.name, describeLog(log), at)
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
