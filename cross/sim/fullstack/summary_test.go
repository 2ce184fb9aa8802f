package fullstack

import (
	"bytes"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"cistern/agent/api"
	"cistern/agent/fleet"
	"cistern/agent/health/digest"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/logreader"
)

var saysUnavailable = regexp.MustCompile(`messages? (is|are|may be) unavailable\.`)

// checkSummary compares one gateway's health summary with the records on the disks of all running gateways.
func (s *site) checkSummary() {
	synctest.Wait()
	observer := s.anyGateway().running()
	if s.standalone {
		return
	}
	if observer == nil || observer.pause.isActive() || s.stream.Acks != metadata.AcksAll { // weaker acks don't guarantee any copies
		return
	}
	began := time.Now()
	own := observer.document()
	if !observer.isInformed(own) {
		s.count("summaries not checked because gossip or Raft lags")
		return
	}
	var others []*api.Document
	counted := digest.Durability(own)
	for _, g := range s.gateways {
		if p := observer.reach(g); p != nil && p != observer {
			d := p.document()
			if !p.isInformed(d) {
				s.count("summaries not checked because gossip or Raft lags")
				return
			}
			others = append(others, d)
			counted.Merge(digest.Durability(d))
		}
	}
	summary := fleet.SiteView(own, others).Summary.Text
	copies, seesAll, ok := s.countCopies(observer)
	if !ok { // an unreadable disk's copies can't be counted
		return
	}
	if time.Since(began) > 0 { // a read waited for a flush, so the summary and the copies are from different moments
		s.count("summaries not checked because of a flush")
		return
	}
	byCopies := map[int][]int{}
	for n, count := range s.undrained(copies) {
		byCopies[count] = append(byCopies[count], n)
	}
	fewest := slices.Min(append(slices.Collect(maps.Keys(byCopies)), s.stream.Replicas))
	saysSafe, saysAllThere := strings.Contains(summary, " safe"), strings.HasSuffix(summary, " is lost.")
	admitsWorse := saysUnavailable.MatchString(summary) || strings.Contains(summary, "be lost") || strings.Contains(summary, "not fully known")
	hidesOneCopy := s.stream.Replicas > 1 && int64(len(byCopies[1])) > counted.OneCopy
	seesAll = seesAll && own.Site.Formed // with a new disk and no metadata yet, it only says that the site is forming
	claimsAll := saysAllThere || (seesAll && !admitsWorse)
	switch {
	case saysSafe && fewest < s.stream.Replicas, claimsAll && fewest == 0:
		s.t.Errorf("gateway %s says %q, but the records %v have %d copies", observer.g.name, summary, byCopies[fewest], fewest)
	case seesAll && hidesOneCopy && !admitsWorse:
		s.t.Errorf("gateway %s says %q, but the records %v have only one copy", observer.g.name, summary, byCopies[1])
	}
	if s.t.Failed() {
		for _, d := range append(others, own) {
			s.log.Info("status after a failed check", "gateway", d.Gateway.Name, "streams", fmt.Sprintf("%+v", d.Streams))
		}
	}
	s.count(fmt.Sprint("summaries checked, fewest copies of a record: ", fewest))
	if saysSafe {
		s.count("summaries that say safe")
	}
}

var logsLoss = regexp.MustCompile(`there is no other replica|no other (replica|gateway) has|records lost before they were drained|whether they were drained`)

// checkLogLine fails the run if a gateway logs a loss, even one that it withdraws later. Faults leave an intact copy of
// every record, unless a disk has ignored fsync or the upstream has lost records.
func (s *site) checkLogLine(line []byte) {
	if !logsLoss.Match(line) {
		return
	}
	isFromDead := func(g *gateway) bool {
		isDead := g.process == nil || time.Since(g.process.startedAt) == 0
		return isDead && bytes.Contains(line, []byte(" gateway="+g.name+" "))
	}
	if slices.ContainsFunc(s.gateways, isFromDead) {
		return // the goroutine in which the power was cut runs on until it blocks, and all its reads fail
	}
	upstreamLostRecords := slices.ContainsFunc(s.ledger.records, func(r publishedRecord) bool { return r.lostUpstream })
	isAboutDrain := bytes.Contains(line, []byte("were drained"))
	if len(s.fsyncLosses) == 0 && !(isAboutDrain && upstreamLostRecords) {
		s.t.Errorf("a loss is logged without a cause: %s", line)
	}
}

// checkGreen is the reverse of checkSummary: once the site has settled, no gateway has a warning for longer
// than the given time.
func (s *site) checkGreen(within time.Duration) {
	limit := time.Now().Add(within)
	isTrueLoss := func(w api.ActiveWarning) bool {
		reportsLoss := w.Code == api.RecordsLost || w.Code == api.RecordsMaybeLost
		return reportsLoss && !s.hasDeliveredAll() // checkNoneLost decides whether that is excused
	}
	for ; ; time.Sleep(time.Second) {
		alarms := slices.DeleteFunc(s.alarms(), isTrueLoss)
		if len(alarms) == 0 {
			return
		}
		alarms = slices.DeleteFunc(alarms, s.mayOutlastSlowDisk)
		if len(alarms) > 0 && !time.Now().Before(limit) {
			s.t.Errorf("at %s, the site has settled, but warns: %s, %s", formatClock(time.Now()), alarms[0].Code, alarms[0].Detail)
			return
		}
	}
}

// mayOutlastSlowDisk reports whether a warning is about disks that have been slow until recently.
func (s *site) mayOutlastSlowDisk(w api.ActiveWarning) bool {
	wasHealthy := func(g *gateway) bool {
		isNamed := s.standalone || slices.Contains(w.About, g.name)
		return isNamed && time.Since(g.troubles.slowDisk) > slowDiskGreenWithin
	}
	return w.Code == api.DiskFailing && strings.HasPrefix(w.Detail, "A flush ") && !slices.ContainsFunc(s.gateways, wasHealthy)
}

func (s *site) hasDeliveredAll() bool {
	arrived := map[int]bool{}
	for _, r := range s.readStream() {
		arrived[indexOf(r.Value)] = true
	}
	for n, r := range s.ledger.records {
		if r.acked && !arrived[n] {
			return false
		}
	}
	return true
}

// alarms returns the warnings of all gateways.
func (s *site) alarms() (all []api.ActiveWarning) {
	for _, g := range s.gateways {
		p := g.running()
		if p == nil {
			continue
		}
		all = append(all, slices.DeleteFunc(p.document().Health, g.isWarranted)...)
	}
	return all
}

// isWarranted reports whether a warning is true although the site has settled.
func (g *gateway) isWarranted(w api.ActiveWarning) bool {
	s := g.s
	switch w.Code {
	case api.ClockWrong:
		return g.clockError != 0
	case api.StateLost: // drained records were deleted before a reader on site got to them
		isExpired := strings.Contains(w.Detail, logreader.ErrDeleted.Error())
		expiresEarly := s.stream.RetentionTime < time.Minute || s.diskBytes <= 2<<20
		isMain := strings.Contains(w.Detail, "partition="+s.stream.Name)
		isStrict := strings.Contains(w.Detail, "partition="+strictStream)
		return isExpired && (isStrict || (isMain && expiresEarly))
	case api.AnonymousListener, api.DevicesOffline: // the publishers have no passwords, and leave without a DISCONNECT
		return true
	case api.CommandsUndelivered: // checkCommands compares each receipt
		return s.hasCommands
	case api.ConfigInvalid: // only the local configs are changed
		return s.config.redirected && strings.Contains(w.Detail, "disagree about the options of "+s.stream.Name+".")
	}
	return w.Severity == api.Info
}

// countCopies returns, for each acknowledged record, the number of running gateways that have it. seesAll
// reports whether the observer can reach all running gateways. ok is false if a disk is unreadable, or a process paused.
func (s *site) countCopies(observer *process) (copies map[int]int, seesAll, ok bool) {
	copies, seesAll = map[int]int{}, true
	for n, r := range s.ledger.records {
		if r.acked {
			copies[n] = 0
		}
	}
	for _, g := range s.gateways {
		p := g.running()
		if p == nil {
			continue
		}
		seesAll = seesAll && observer.reach(g) != nil
		var stored map[int]bool
		if !p.inspect(func() { stored, ok = p.storedRecords() }) || !ok {
			return nil, false, false
		}
		for n := range stored {
			if _, acked := copies[n]; acked {
				copies[n]++
			}
		}
	}
	return copies, seesAll, true
}

// storedRecords returns the records in this gateway's replicas and orphaned logs. ok is false if
// a read fails.
func (p *process) storedRecords() (all map[int]bool, ok bool) {
	all = map[int]bool{}
	for _, log := range p.store.Logs() {
		if metadata.Origin(log.Partition().Stream) != p.s.stream.Name {
			continue
		}
		for at := log.StartOffset(); at < log.EndOffset(); {
			raw, err := log.ReadUnsynced(at, nil, 1<<20)
			if err != nil {
				return nil, false
			}
			at = batch.EndOffset(raw)
			for len(raw) > 0 {
				var one []byte
				_, one, raw, err = batch.Cut(raw)
				p.must(err)
				for r, err := range batch.Records(one, 1<<20) {
					p.must(err)
					all[indexOf(r.Value)] = true
				}
			}
		}
	}
	return all, true
}

// undrained returns copies without the records that the upstream has acknowledged or that a disk has silently
// lost.
func (s *site) undrained(copies map[int]int) map[int]int {
	for _, r := range s.readStream() {
		delete(copies, indexOf(r.Value))
	}
	maps.DeleteFunc(copies, func(n, _ int) bool {
		r := &s.ledger.records[n]
		return r.lostUpstream || (s.anyDiskLostWrites(r.span) && s.accept(lossUnnoticed))
	})
	return copies
}

// document returns the gateway's status, or nil if it dies first.
func (p *process) document() (d *api.Document) {
	p.do(func() { d = p.reporter.Status() })
	return d
}

// isInformed reports whether gossip has told a gateway which others it can reach, and Raft, if it can, what is
// committed. Its status can't be right before that.
func (p *process) isInformed(d *api.Document) bool {
	awaitsImage := p.hasQuorum() && p.site.Image().Index < p.s.image().Index
	if d == nil || awaitsImage {
		return false
	}
	trustsDeadLeader := d.Site.Quorum.HasQuorum && !p.hasQuorum()
	return !trustsDeadLeader && !slices.ContainsFunc(d.Site.Members, func(m api.Member) bool {
		isUp := m.State == api.MemberAlive || m.State == api.MemberSuspect
		return isUp != (p.reach(p.s.gatewayNamed(m.Name)) != nil)
	})
}

// checkInformed keeps a fault in gossip from switching checkSummary off.
func (s *site) checkInformed() {
	if s.standalone {
		return
	}
	for _, g := range s.gateways {
		p := g.running()
		s.await("gossip and Raft to inform "+g.name, func() bool { return p.isInformed(p.document()) })
	}
}
