package kept

import (
	"context"
	"slices"
	"sort"
	"time"
	"unique"

	"cistern/bridge/drain"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// index lists the committed dead letters of the local replica.
type index struct {
	log         *segstore.Log // nil if there is none
	truncations uint64        // of log, when reading began
	end         int64         // offset up to which log has been read

	letters  []*letter // by offset
	bytes    int64
	byBranch map[string][]drain.Range // sorted
}

// letter is the part of a dead letter's note that stays in memory. It never changes.
type letter struct {
	offset    int64 // in the queue
	origin    metadata.PartitionID
	branch    string
	records   drain.Range // in the branch
	reason    string
	time      time.Time
	bytes     int
	isDamaged bool
}

func (l *letter) count() int64 { return l.records.To - l.records.From }

// current locks the index, and brings it up to date as far as the log can be read.
func (l *Letters) current() (x *index, unlock func()) {
	l.lock <- struct{}{}
	x = &l.index
	unlock = func() { <-l.lock }
	log := l.log(0)
	if log == nil {
		*x = index{}
		return x, unlock
	}
	if log != x.log || log.Truncations() != x.truncations {
		*x = index{log: log, truncations: log.Truncations(), end: log.StartOffset(), byBranch: map[string][]drain.Range{}}
	}
	if x.end >= log.HighWatermark() {
		return x, unlock
	}
	reader := l.reader(log, x.end)
	for r, gap := range reader.Until(context.Background(), log.HighWatermark()) {
		if gap == nil { // the store reports what it has lost
			x.add(r)
		}
	}
	x.end = reader.Next
	return x, unlock
}

// add adds a record of the log, unless it repeats a letter. Two drainers may both have added that, or it was imported.
func (x *index) add(r *batch.Record) {
	n := noteOf(r)
	if x.has(&n) {
		return
	}
	n.Origin.Stream = intern(n.Origin.Stream)
	x.insert(&letter{offset: r.Offset, origin: n.Origin, branch: intern(n.Branch), records: drain.Range{From: n.First, To: n.Next},
		reason: intern(n.Reason), time: n.Time, bytes: len(r.Value), isDamaged: n.IsDamaged})
}

func intern(s string) string { return unique.Make(s).Value() }

func (x *index) insert(one *letter) {
	x.letters = append(x.letters, one)
	x.bytes += int64(one.bytes)
	ranges := x.byBranch[one.branch]
	x.byBranch[one.branch] = slices.Insert(ranges, search(ranges, one.records.To), one.records)
}

// keepOnly replaces the letters.
func (x *index) keepOnly(letters []*letter) {
	x.letters = nil
	x.bytes = 0
	x.byBranch = map[string][]drain.Range{}
	for _, one := range letters {
		x.insert(one)
	}
}

// has reports whether one letter has all records of a note.
func (x *index) has(n *note) bool {
	r := x.next(n.Branch, n.First)
	return r.From <= n.First && n.Next <= r.To
}

// next returns the first records of a branch that end after an offset, or the zero value.
func (x *index) next(branch string, offset int64) drain.Range {
	ranges := x.byBranch[branch]
	if i := search(ranges, offset); i < len(ranges) {
		return ranges[i]
	}
	return drain.Range{}
}

// search returns the index of the first range that ends after an offset.
func search(ranges []drain.Range, offset int64) int {
	return sort.Search(len(ranges), func(i int) bool { return ranges[i].To > offset })
}
