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

// maxBranches bounds memory, whatever the records and reports claim. Tests lower it.
var maxBranches = 1 << 20

// log holds what is known about the records with one log name. Its branches normally follow one another. They overlap
// if the log has forked, because a disk was cloned or restored, or after an unclean election.
type log struct {
	name     string
	branches map[string]*branch // by name
	replayed offsetSet          // of all branches

	accounts []*account
	// furthest holds the account that has drained the most, for each site and under "" for all of them.
	furthest map[string]*account
	// The offsets that any account has sent, and those that any may have sent out of order.
	sent, unordered ranges

	// The lowest offset whose record is not before the time range, and the highest one that is not after it.
	firstSince, lastUntil int64
	// precededAt is the highest timestamp of a record that no record in the time range precedes, or 0. If a topic has been
	// read back to that, then so has every copy of the later ones, whatever their devices have claimed.
	precededAt int64
}

// account combines the ledgers of a site's replicas of one log. Orphaned copies have an account of their own.
type account struct {
	*status.Ledger // the most advanced one
	site           string
	isCurrent      bool // some ledger is not stale

	listed     ranges                    // the offsets of its branches
	replayedIn map[status.Omission]int64 // the records in its range that only a replay has sent
}

// accountID identifies an account.
type accountID struct {
	log, site, siteID string
	isOrphaned        bool
}

// branch holds what is known about the records with one ID prefix.
type branch struct {
	log    *log
	prefix string

	// According to the ledgers.
	listedBy map[*account]int64 // with the offset up to which it has drained the branch
	listers  []*account         // the keys of listedBy, in a fixed order
	listing

	// According to Kafka.
	site                string // from record.HeaderSite
	originals, replayed offsetSet

	// The same, within the time range.
	records, replays int64
	earliest, latest int64 // timestamps
	duplicates       tally
	late, lateInLog  tally // after a higher offset of the branch, and of any branch
}

func (v *verifier) log(name string) *log {
	if v.logs[name] == nil {
		v.logs[name] = &log{name: name, branches: map[string]*branch{}, replayed: newOffsetSet(), firstSince: math.MaxInt64, lastUntil: -1}
	}
	return v.logs[name]
}

func (l *log) branch(name string) *branch {
	if l.branches[name] == nil {
		l.branches[name] = &branch{log: l, prefix: l.name + "/" + name, listing: listing{from: math.MaxInt64}, earliest: math.MaxInt64,
			originals: newOffsetSet(), replayed: newOffsetSet()}
	}
	return l.branches[name]
}

func (v *verifier) addLedger(r *api.Report, ledger *status.Ledger) {
	l := v.log(ledger.Log)
	id := accountID{l.name, r.Site, r.ID, ledger.Orphaned}
	a := v.accounts[id]
	if a == nil {
		a = &account{Ledger: ledger, site: r.Site, replayedIn: map[status.Omission]int64{}}
		v.accounts[id] = a
		l.accounts = append(l.accounts, a)
	}
	if cmp.Or(cmp.Compare(ledger.Drained, a.Drained), cmp.Compare(len(ledger.Destinations), len(a.Destinations))) > 0 {
		a.Ledger = ledger
	}
	a.isCurrent = a.isCurrent || !ledger.Stale
	for _, listed := range ledger.Branches {
		b := l.branch(listed.Name)
		if b.listedBy == nil {
			b.listedBy = map[*account]int64{}
		}
		if b.listedBy[a] == 0 && listed.To > 0 {
			b.listers = append(b.listers, a)
		}
		b.listedBy[a] = max(b.listedBy[a], listed.To)
	}
}

// index prepares the lookups in the ledgers, once all of them are added.
func (l *log) index() {
	l.furthest = map[string]*account{}
	for _, a := range l.accounts {
		for _, site := range []string{a.site, ""} {
			if best := l.furthest[site]; best == nil || a.Drained > best.Drained {
				l.furthest[site] = a
			}
		}
		for _, d := range a.Destinations {
			to := cmp.Or(d.To, math.MaxInt64)
			l.sent.add(d.From, to)
			if d.LiveFirst {
				l.unordered.add(d.From, to)
			}
			for _, o := range a.Omissions {
				if o.Reason == status.OmittedDeadLettered {
					l.unordered.add(max(o.From, d.From), min(o.To, to))
				}
			}
		}
	}
	for _, b := range l.branches {
		for _, a := range b.listers {
			a.listed.add(b.from, b.listedBy[a])
		}
	}
}

// account returns the account that is responsible for b, or nil if no report lists its log. A gateway may have changed
// its site since it stored the records, so their header only decides between several copies of the log.
func (b *branch) account() *account {
	if len(b.listers) == 0 {
		return cmp.Or(b.log.furthest[b.site], b.log.furthest[""])
	}
	candidates := slices.DeleteFunc(slices.Clone(b.listers), func(a *account) bool { return a.site != b.site })
	if len(candidates) == 0 {
		candidates = b.listers
	}
	return slices.MaxFunc(candidates, func(x, y *account) int {
		return cmp.Or(cmp.Compare(b.listedBy[x], b.listedBy[y]), cmp.Compare(x.Drained, y.Drained))
	})
}

// add adds a record. It ignores those of other producers.
func (v *verifier) add(p *pass, r *kgo.Record) {
	var id, site, original, arrival []byte
	isReplayed := false
	for _, h := range r.Headers { // the last one counts: a record that was mirrored from another site has two IDs
		switch h.Key {
		case record.HeaderID:
			id = h.Value
		case record.HeaderSite:
			site = h.Value
		case record.HeaderReplayed:
			isReplayed = true
		case record.HeaderTime:
			original = h.Value
		case record.HeaderArrival:
			arrival = h.Value
		}
	}
	timestamp := parseTime(original, r.Timestamp.UnixMilli())
	e := edge{time: parseTime(arrival, timestamp), topic: p.topic}
	prefix, offset, ok := record.CutID(id)
	if !ok || !v.selectBranch(p, prefix) {
		return
	}
	b := p.branch
	inRange := v.since <= e.time && e.time < v.until
	if inRange && v.isReadingBack && arrival != nil {
		v.isRangeSplit = true
	}
	if b.site == "" {
		b.site = string(site[:min(len(site), api.MaxNameBytes)])
	}
	if v.since <= e.time {
		b.log.firstSince = min(b.log.firstSince, offset)
	}
	if e.time < v.until {
		b.log.lastUntil = max(b.log.lastUntil, offset)
	}
	if !isReplayed {
		if e.time < v.since || offset == 0 {
			b.log.precededAt = max(b.log.precededAt, min(timestamp, e.time))
		}
		p.addOriginal(offset, e, inRange)
		return
	}
	b.replayed.add(offset, e)
	b.log.replayed.add(offset, e)
	if inRange {
		b.replays++
	}
}

// parseTime returns the Unix milliseconds in a header, or otherwise if it has none.
func parseTime(header []byte, otherwise int64) int64 {
	if header == nil {
		return otherwise
	}
	if ms, err := strconv.ParseInt(record.UnsafeString(header), 10, 64); err == nil {
		return ms
	}
	return otherwise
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
	b.latest = max(b.latest, e.time)
	if isLateInLog && b.log.isOrdered(offset) {
		b.lateInLog.add(offset, e)
		if isLate {
			b.late.add(offset, e)
		}
	}
}

// isOrdered reports whether the record at offset is known to have been sent in order.
func (l *log) isOrdered(offset int64) bool {
	return l.sent.overlapping(offset, offset+1) > 0 && l.unordered.overlapping(offset, offset+1) == 0
}

func (a *account) isDeadLetter(offset int64) bool {
	return slices.ContainsFunc(a.Omissions, func(o status.Omission) bool {
		return o.Reason == status.OmittedDeadLettered && o.Overlap(offset, offset+1) > 0
	})
}

// start and end return the range of offsets that b is known to have. start is the higher one if only a replay has sent any.
func (b *branch) start() int64 { return min(b.from, b.originals[0].to) }
func (b *branch) end() int64   { return max(b.to, b.originals[len(b.originals)-1].from) }

// hasSuccessor reports whether any of the sorted branches starts where b ends.
func (b *branch) hasSuccessor(sorted []*branch) bool {
	_, found := slices.BinarySearchFunc(sorted, b.end(), func(next *branch, end int64) int { return cmp.Compare(next.start(), end) })
	return found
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
	account *account
	branch  *branch // nil if the records may belong to any
}

// isAbandoned reports whether the account of g has other records at its offsets, so that its ledger does not apply.
func (g *gap) isAbandoned() bool {
	if g.branch == nil {
		return false
	}
	var own ranges
	own.add(g.branch.from, g.branch.listedBy[g.account])
	return g.account.listed.overlapping(g.from, g.to) > own.overlapping(g.from, g.to)
}

// gaps returns each account's gaps within the branches, between them, and after the last one. A gap without records
// marks a fork whose position is unknown, so that the other branch may hide a gap. branches comes from l.sorted.
func (l *log) gaps(branches []*branch) map[*account][]gap {
	if len(l.accounts) == 0 {
		return nil
	}
	var all []gap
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
			all = append(all, gap{span{from: covered, to: start, records: start - covered, before: before, after: after}, a, nil})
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
				all = append(all, gap{s, a, b})
			}
		}
		starts[start] = after
		ends[end] = tail.before
		covered = max(covered, end)
	}
	for _, a := range l.accounts { // a replica that has never had any of the records knows no branches
		if a.Drained > covered {
			all = append(all, gap{span{from: covered, to: a.Drained, records: a.Drained - covered, before: ends[covered], after: noneAfter}, a, nil})
			ends[a.Drained] = ends[covered]
			covered = a.Drained
		}
	}
	dateGaps(all, starts)
	byAccount := map[*account][]gap{}
	for _, g := range all {
		byAccount[g.account] = append(byAccount[g.account], g)
	}
	return byAccount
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
		case !g.account.Last.IsZero():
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
