package verify

import (
	"cmp"
	"maps"
	"math"
	"slices"
	"strconv"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/api"
	"cistern/bridge/record"
	"cistern/bridge/status"
)

// maxBranches bounds memory, whatever the records claim.
const maxBranches = 1 << 20

// log holds what is known about the records with one log name. Its branches normally follow one another. They overlap
// if the log has forked, because a disk was cloned or restored, or after an unclean election.
type log struct {
	name     string
	accounts []*account
	branches map[string]*branch // by name

	// The lowest offset whose record is not before the time range, and the highest one that is not after it.
	firstSince, lastUntil int64
}

// account combines the ledgers of a site's replicas of one log. Orphaned copies have an account of their own.
type account struct {
	*status.Ledger // the most advanced one
	site, siteID   string
	isCurrent      bool // some ledger is not stale

	replayedIn map[status.Omission]int64 // the records in its range that only a replay has sent
}

// branch holds what is known about the records with one ID prefix.
type branch struct {
	log    *log
	prefix string

	// According to the ledgers.
	listedBy map[*account]int64 // with the offset up to which it has drained the branch
	listing

	// According to Kafka.
	site                string // from record.HeaderSite
	originals, replayed offsetSet

	// The same, within the time range.
	records, replays int64
	earliest         int64 // timestamp
	duplicates       tally
	late, lateInLog  tally // after a higher offset of the branch, and of any branch
}

func (v *verifier) log(name string) *log {
	if v.logs[name] == nil {
		v.logs[name] = &log{name: name, branches: map[string]*branch{}, firstSince: math.MaxInt64, lastUntil: -1}
	}
	return v.logs[name]
}

func (l *log) branch(name string) *branch {
	if l.branches[name] == nil {
		l.branches[name] = &branch{log: l, prefix: l.name + "/" + name, listing: listing{from: math.MaxInt64}, earliest: math.MaxInt64,
			listedBy: map[*account]int64{}, originals: newOffsetSet(), replayed: newOffsetSet()}
	}
	return l.branches[name]
}

func (l *log) addLedger(r *api.Report, ledger *status.Ledger) {
	i := slices.IndexFunc(l.accounts, func(a *account) bool {
		return a.site == r.Site && a.siteID == r.ID && a.Orphaned == ledger.Orphaned
	})
	if i < 0 {
		i = len(l.accounts)
		l.accounts = append(l.accounts, &account{Ledger: ledger, site: r.Site, siteID: r.ID, replayedIn: map[status.Omission]int64{}})
	}
	a := l.accounts[i]
	if cmp.Or(cmp.Compare(ledger.Drained, a.Drained), cmp.Compare(len(ledger.Destinations), len(a.Destinations))) > 0 {
		a.Ledger = ledger
	}
	a.isCurrent = a.isCurrent || !ledger.Stale
	for _, listed := range ledger.Branches {
		b := l.branch(listed.Name)
		b.listedBy[a] = max(b.listedBy[a], listed.To)
	}
}

// account returns the account that is responsible for b, or nil if no report lists its log. A gateway may have changed
// its site since it stored the records, so their header only decides between several copies of the log.
func (b *branch) account() *account {
	candidates := prefer(b.log.accounts, func(a *account) bool { return b.listedBy[a] > 0 })
	candidates = prefer(candidates, func(a *account) bool { return a.site == b.site })
	if len(candidates) == 0 {
		return nil
	}
	return slices.MaxFunc(candidates, func(x, y *account) int {
		return cmp.Or(cmp.Compare(b.listedBy[x], b.listedBy[y]), cmp.Compare(x.Drained, y.Drained))
	})
}

// prefer returns the accounts that fit, or all if none does.
func prefer(all []*account, fits func(*account) bool) []*account {
	if !slices.ContainsFunc(all, fits) {
		return all
	}
	return slices.DeleteFunc(slices.Clone(all), func(a *account) bool { return !fits(a) })
}

// add adds a record. It ignores those of other producers.
func (v *verifier) add(p *pass, r *kgo.Record) {
	var id, site []byte
	isReplayed := false
	e := edge{time: r.Timestamp.UnixMilli(), topic: p.topic}
	for _, h := range r.Headers { // the last one counts: a record that was mirrored from another site has two IDs
		switch h.Key {
		case record.HeaderID:
			id = h.Value
		case record.HeaderSite:
			site = h.Value
		case record.HeaderReplayed:
			isReplayed = true
		case record.HeaderTime:
			if original, err := strconv.ParseInt(record.UnsafeString(h.Value), 10, 64); err == nil {
				e.time = original
			}
		}
	}
	prefix, offset, ok := record.CutID(id)
	if !ok || !v.selectBranch(p, prefix) {
		return
	}
	b := p.branch
	inRange := v.since <= e.time && e.time < v.until
	if b.site == "" {
		b.site = string(site)
	}
	if v.since <= e.time {
		b.log.firstSince = min(b.log.firstSince, offset)
	}
	if e.time < v.until {
		b.log.lastUntil = max(b.log.lastUntil, offset)
	}
	if !isReplayed {
		p.addOriginal(offset, e, inRange)
		return
	}
	b.replayed.add(offset, e)
	if inRange {
		b.replays++
	}
}

// selectBranch points p at the branch with an ID prefix. It returns false if that is invalid.
func (v *verifier) selectBranch(p *pass, prefix []byte) bool {
	if p.branch != nil && p.branch.prefix == string(prefix) {
		return true
	}
	b := v.branches[string(prefix)]
	if b == nil {
		logName, name, ok := record.ParseIDPrefix(string(prefix))
		if !ok {
			return false
		}
		b = v.log(logName).branch(name)
		v.branches[b.prefix] = b
	}
	p.branch = b
	p.inBranch = p.highestOf(b.prefix)
	p.inLog = p.highestOf(b.log.name)
	return true
}

func (p *pass) highestOf(name string) *int64 {
	if p.highest[name] == nil {
		p.highest[name] = new(int64)
	}
	return p.highest[name]
}

// addOriginal adds a record of p.branch that does not come from a replay.
func (p *pass) addOriginal(offset int64, e edge, inRange bool) {
	b := p.branch
	isLate := offset < *p.inBranch
	isLateInLog := offset < *p.inLog
	*p.inBranch = max(*p.inBranch, offset)
	*p.inLog = max(*p.inLog, offset)
	if isLate {
		e.topic = nil
	}
	isNew := b.originals.add(offset, e)
	if !inRange {
		return
	}
	if !isNew {
		b.duplicates.add(offset, e)
		return
	}
	b.records++
	b.earliest = min(b.earliest, e.time)
	if isLateInLog && b.log.isOrdered(offset) {
		b.lateInLog.add(offset, e)
		if isLate {
			b.late.add(offset, e)
		}
	}
}

// isOrdered reports whether the record at offset is known to have been sent in order.
func (l *log) isOrdered(offset int64) (ordered bool) {
	for _, a := range l.accounts {
		for _, d := range a.Destinations {
			if !d.Overlaps(offset, offset+1) {
				continue
			}
			if d.LiveFirst || a.isDeadLetter(offset) {
				return false
			}
			ordered = true
		}
	}
	return ordered
}

func (a *account) isDeadLetter(offset int64) bool {
	return slices.ContainsFunc(a.Omissions, func(o status.Omission) bool {
		return o.Reason == status.OmittedDeadLettered && o.Overlap(offset, offset+1) > 0
	})
}

// start and end return the range of offsets that b is known to have. start is the higher one if only a replay has sent any.
func (b *branch) start() int64 { return min(b.from, b.originals[0].to) }
func (b *branch) end() int64   { return max(b.to, b.originals[len(b.originals)-1].from) }

func (b *branch) hasSuccessor() bool {
	return slices.ContainsFunc(b.log.sorted(), func(next *branch) bool { return next.start() == b.end() })
}

// sorted returns the branches in the order of their offsets.
func (l *log) sorted() []*branch {
	return slices.SortedFunc(maps.Values(l.branches), func(a, b *branch) int {
		return cmp.Or(cmp.Compare(a.start(), b.start()), cmp.Compare(a.end(), b.end()), cmp.Compare(a.prefix, b.prefix))
	})
}

// gap is a span of records that Kafka lacks, unless a replay has sent them.
type gap struct {
	span
	account  *account  // may be nil
	branches []*branch // those to which the records may belong
}

// isAbandoned reports whether the account of g has other records at its offsets, so that its ledger does not apply.
func (l *log) isAbandoned(g *gap) bool {
	return len(g.branches) == 1 && slices.ContainsFunc(l.sorted(), func(other *branch) bool {
		return other != g.branches[0] && other.from < g.to && g.from < other.listedBy[g.account]
	})
}

// gaps returns the gaps within the branches, between them, and after the last one. A gap without records marks a fork
// whose position is unknown, so that the other branch may hide a gap.
func (l *log) gaps() (all []gap) {
	branches := l.sorted()
	ends, starts := map[int64]edge{0: noneBefore}, map[int64]edge{} // of branches, with the nearest record
	covered := int64(0)
	for _, b := range branches {
		start := b.start()
		end := b.end()
		a := b.account()
		if start > end {
			continue
		}
		before, isLinked := ends[start]
		after := b.originals[0].after
		switch {
		case start > covered:
			before = ends[covered]
			all = append(all, gap{span{from: covered, to: start, records: start - covered, before: before, after: after}, a, branches})
		case !isLinked:
			before = noneBefore
			if !b.isStartKnown {
				all = append(all, gap{span{from: start, to: start, before: before, after: after}, a, nil})
			}
		}
		own := slices.Clone(b.originals)
		head, tail := &own[0], &own[len(own)-1]
		head.before = before
		*head = head.within(start, end)
		*tail = tail.within(start, end)
		for _, s := range own {
			if s.records > 0 {
				all = append(all, gap{s, a, []*branch{b}})
			}
		}
		starts[start] = after
		ends[end] = tail.before
		covered = max(covered, end)
	}
	for _, a := range l.accounts { // a replica that has never had any of the records knows no branches
		if a.Drained > covered {
			all = append(all, gap{span{from: covered, to: a.Drained, records: a.Drained - covered, before: ends[covered], after: noneAfter}, a, branches})
			ends[a.Drained] = ends[covered]
			covered = a.Drained
		}
	}
	dateGaps(all, starts)
	return all
}

// dateGaps gives the gaps at the ends of branches the time of the next record, or else that of the last drained one.
// starts holds the first record of each branch, by the offset at which the branch starts.
func dateGaps(gaps []gap, starts map[int64]edge) {
	for i := range slices.Backward(gaps) {
		g := &gaps[i]
		switch next, ok := starts[g.to]; {
		case g.after != noneAfter:
		case ok && next != noneAfter:
			g.after = next
		case g.account != nil && !g.account.Last.IsZero():
			g.after.time = g.account.Last.UnixMilli()
		}
		starts[g.from] = g.after
		if g.after.time < g.before.time { // at least one of the clocks was wrong
			g.before.time, g.after.time = g.after.time, g.before.time
			if g.after.time-g.before.time > api.MaxClockError.Milliseconds() {
				g.before.time = noneBefore.time
			}
		}
	}
}

// hasForked reports whether any of the branches overlap.
func hasForked(sorted []*branch) bool {
	for i := 1; i < len(sorted); i++ {
		if sorted[i].start() < sorted[i-1].end() {
			return true
		}
	}
	return false
}
