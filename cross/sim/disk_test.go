package sim

import (
	"slices"

	"cistern/segstore/batch"
)

// disk is the data on a gateway's disk.
type disk struct {
	storeID       string
	starts        uint64 // number of processes started so far, which is the store's incarnation
	log           journal
	highWatermark int64  // as last stored
	producers     []byte // producer table as last stored; nil if it was never stored
	producersEnd  int64  // offset up to which producers is complete

	earlier []disk // earlier states, if the disk does not honor fsync; a power cut restores one of them
}

// saveState adds the current state to earlier.
func (d *disk) saveState() {
	was := *d
	was.earlier, was.log.before, was.log.steps = nil, nil, nil
	was.log.batches = slices.Clip(was.log.batches)
	d.earlier = append(d.earlier, was)
	if len(d.earlier) > maxLostCommits {
		d.earlier = slices.Delete(d.earlier, 0, 1)
	}
}

// emptyLog replaces the replica's log with an empty one.
func (d *disk) emptyLog() {
	d.log, d.highWatermark, d.producers, d.producersEnd, d.earlier = journal{}, 0, nil, 0, nil
}

// maxLostCommits is how many synced commits a disk that does not honor fsync can lose.
const maxLostCommits = 30

// loseCommits drops a random number of the most recent commits, even though they were synced.
func (d *disk) loseCommits(l *loop) {
	if n := len(d.earlier); n > 0 {
		was := d.earlier[l.random.IntN(n)]
		was.starts = d.starts
		*d = was
	}
}

// storedBatch is a batch on disk.
type storedBatch struct {
	base, next int64 // the first offset, and the offset after the last one
	epoch      int32
	uid        int64 // identifies the batch across all logs
	bytes      []byte
	rotten     bool // lost to bit rot
}

// journal is the partition's log. It implements replica.Log. If the power is cut during a commit, only part
// of that commit survives.
type journal struct {
	start   int64
	batches []storedBatch
	deleted []storedBatch // the batches below start, which only the checker reads, except for lastExpired
	resetAt int64         // offset of the last reset; the log knows no epochs below it
	end     int64         // log end offset as of the last sync
	before  *logState     // state before the commit in progress; nil if there is none
	steps   []logState    // state after each operation of that commit

	truncating bool // that commit is a truncation or reset
}

// logState is an earlier state of a log.
type logState struct {
	start   int64
	batches []storedBatch
	deleted []storedBatch
	resetAt int64
}

func (j *journal) StartOffset() int64    { return j.start }
func (j *journal) EndOffset() int64      { return j.end }
func (j *journal) UnsyncedOffset() int64 { return endOf(j.start, j.batches) }
func (j *journal) state() logState {
	return logState{j.start, slices.Clip(j.batches), j.deleted, j.resetAt}
}
func (j *journal) restore(s logState) {
	j.start, j.batches, j.deleted, j.resetAt = s.start, s.batches, s.deleted, s.resetAt
}
func (j *journal) find(offset int64) int {
	i, _ := slices.BinarySearchFunc(j.batches, offset, func(b storedBatch, o int64) int {
		switch {
		case b.next <= o:
			return -1
		case b.base > o:
			return 1
		}
		return 0
	})
	return i
}

// hasSynced reports whether the log has synced a batch, even if it has deleted it since.
func (j *journal) hasSynced(b *storedBatch) bool {
	if b.base < j.start {
		return slices.ContainsFunc(j.deleted, func(d storedBatch) bool { return b.position().is(&d) })
	}
	i := j.find(b.base)
	return b.next <= j.end && i < len(j.batches) && b.position().is(&j.batches[i])
}

// continueFrom gives a log that was just reset the history of a leader's log that starts at the same offset. There is
// nothing to fetch below that offset, even if an unclean election has changed those batches.
func (j *journal) continueFrom(leader *journal) {
	if j.LastEpoch() < 0 && j.start == leader.start {
		j.deleted = leader.deleted
	}
}

// history returns all batches from offset 0 on, including the deleted ones.
func (j *journal) history() []storedBatch { return slices.Concat(j.deleted, j.batches) }

// lost reports whether the disk has lost the batch at offset.
func (j *journal) lost(offset int64) bool {
	i := j.find(offset)
	return i < len(j.batches) && j.batches[i].rotten
}

func endOf(start int64, batches []storedBatch) int64 {
	if n := len(batches); n > 0 {
		return batches[n-1].next
	}
	return start
}

func (j *journal) LastEpoch() int32 {
	if n := len(j.batches); n > 0 {
		return j.batches[n-1].epoch
	}
	return j.lastExpired()
}

// lastExpired returns the epoch of the batch before the log's start, or -1 if this log never had that batch. A
// segstore.Log remembers that epoch too.
func (j *journal) lastExpired() int32 {
	if j.start == j.resetAt {
		return -1
	}
	return j.deleted[len(j.deleted)-1].epoch
}

func (j *journal) EndOffsetForEpoch(epoch int32) (int32, int64) {
	for i := len(j.batches) - 1; i >= 0; i-- {
		if b := &j.batches[i]; b.epoch <= epoch {
			return b.epoch, b.next
		}
	}
	if last := j.lastExpired(); last >= 0 && last <= epoch {
		return last, j.start
	}
	return -1, -1
}

// begin starts a commit.
func (j *journal) begin() {
	was := j.state()
	j.before, j.steps, j.truncating = &was, j.steps[:0], false
}

// appendUnsynced appends a batch, without syncing it, and assigns its offset and leader epoch.
func (j *journal) appendUnsynced(b []byte, epoch int32) storedBatch {
	b = slices.Clone(b)
	batch.Stamp(b, j.UnsyncedOffset(), epoch)
	h, err := batch.ParseHeader(b)
	if err != nil {
		panic("sim: " + err.Error())
	}
	s := storedBatch{h.BaseOffset, h.NextOffset(), epoch, h.BaseTimestamp, b, false}
	j.batches = append(j.batches, s) // leaves earlier states intact, because truncate caps the capacity
	j.steps = append(j.steps, j.state())
	return s
}

// truncate adds a truncation to the commit. Like a reset, it becomes visible only when it is synced.
func (j *journal) truncate(to int64) {
	n := len(j.batches)
	for n > 0 && j.batches[n-1].next > to {
		n--
	}
	j.steps = append(j.steps, logState{j.start, j.batches[:n:n], j.deleted, j.resetAt})
	j.truncating = true
}

// reset empties the log. deleted holds the leader's batches below at.
func (j *journal) reset(at int64, deleted []storedBatch) {
	j.steps = append(j.steps, logState{start: at, deleted: deleted, resetAt: at})
	j.truncating = true
}

// synced completes a commit.
func (j *journal) synced() {
	if j.truncating {
		j.restore(j.steps[0])
	}
	j.before, j.end = nil, j.UnsyncedOffset()
}

// crash interrupts the commit in progress. Unless keep is true, a random part of it is lost.
func (j *journal) crash(l *loop, keep bool) (lost bool) {
	if j.before == nil {
		return false
	}
	end := j.UnsyncedOffset()
	if !keep {
		remaining := *j.before
		if n := l.random.IntN(len(j.steps) + 1); n > 0 {
			remaining = j.steps[n-1]
		}
		j.restore(remaining)
	}
	j.before, j.end = nil, j.UnsyncedOffset()
	return end != j.end
}

// expire deletes the batches that end at or below the offset to.
func (j *journal) expire(to int64) {
	i := 0
	for i < len(j.batches) && j.batches[i].next <= to {
		i++
	}
	if i > 0 {
		j.deleted = slices.Concat(j.deleted, j.batches[:i])
		j.start, j.batches = j.batches[i-1].next, j.batches[i:]
	}
}

// read returns at most n batches, starting at offset.
func (j *journal) read(offset int64, n int) (out []byte) {
	for i := j.find(offset); i < len(j.batches) && !j.batches[i].rotten && n > 0; i, n = i+1, n-1 {
		out = append(out, j.batches[i].bytes...)
	}
	return out
}
