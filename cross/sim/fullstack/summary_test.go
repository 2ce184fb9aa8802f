package fullstack

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"testing/synctest"
	"time"

	"cistern/agent/api"
	"cistern/agent/config"
	"cistern/agent/fleet"
	"cistern/agent/health/digest"
	"cistern/agent/health/warn"
	agentsite "cistern/agent/site"
	"cistern/agent/uplink"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

var saysUnavailable = regexp.MustCompile(`messages? (is|are|may be) unavailable\.`)

// checkSummary compares one gateway's health summary with the records on the disks of all running gateways.
// The health checks start fresh each time, so the summary cannot rely on warnings that have a grace period.
func (s *site) checkSummary() {
	synctest.Wait()
	observer := s.anyGateway().running()
	if s.standalone { // the document method only describes sites
		return
	}
	if observer == nil || observer.pause.isActive() || s.stream.Acks != metadata.AcksAll { // weaker acks don't guarantee any copies
		return
	}
	began := time.Now()
	own := observer.document()
	var others []*api.Document
	counted := digest.Durability(own)
	for _, g := range s.gateways {
		if p := observer.reach(g); p != nil && p != observer {
			others = append(others, p.document())
			counted.Merge(digest.Durability(others[len(others)-1]))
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
	admitsWorse := saysUnavailable.MatchString(summary) || strings.Contains(summary, "be lost")
	hidesOneCopy := s.stream.Replicas > 1 && int64(len(byCopies[1])) > counted.OneCopy
	seesAll = seesAll && own.Site.Formed // with a new disk and no metadata yet, it only says that the site is forming
	claimsAll := saysAllThere || seesAll && !admitsWorse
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

// checkGreen is the reverse of checkSummary: once the site has settled and all acknowledged records are upstream, no
// gateway has a warning.
func (s *site) checkGreen() {
	if s.standalone || s.stream.Acks != metadata.AcksAll || !s.hasDeliveredAll() {
		return
	}
	var alarms []api.ActiveWarning
	for range 15 {
		if alarms = s.alarms(); len(alarms) == 0 {
			s.count("sites that returned to green")
			return
		}
		time.Sleep(time.Second)
	}
	s.t.Errorf("all records are upstream, but the site warns: %+v", alarms)
}

func (s *site) hasDeliveredAll() bool {
	arrived := map[int]bool{}
	for _, r := range s.readStream() {
		arrived[indexOf(r.Value)] = true
	}
	s.ledger.mu.Lock()
	defer s.ledger.mu.Unlock()
	for n, r := range s.ledger.records {
		if r.acked && !arrived[n] {
			return false
		}
	}
	return true
}

// alarms returns the warnings of all gateways, including those that are still in their grace period.
func (s *site) alarms() (all []api.ActiveWarning) {
	for _, g := range s.gateways {
		p := g.running()
		if p == nil {
			continue
		}
		facts := &warn.Facts{Document: p.document()}
		for _, l := range p.store.Losses() {
			facts.Storage.Lost = append(facts.Storage.Lost, api.Loss(l))
		}
		var health warn.Health
		health.Update(facts)
		health.Now = func() time.Time { return time.Now().Add(api.ElectionGrace) }
		all = append(all, health.Update(facts)...)
	}
	return slices.DeleteFunc(all, func(w api.ActiveWarning) bool { return w.Severity == api.Info })
}

// countCopies returns, for each acknowledged record, the number of running gateways that have it. seesAll
// reports whether the observer can reach all running gateways. ok is false if a disk is currently unreadable.
func (s *site) countCopies(observer *process) (copies map[int]int, seesAll, ok bool) {
	copies, seesAll = map[int]int{}, true
	s.ledger.mu.Lock()
	for n, r := range s.ledger.records {
		if r.acked {
			copies[n] = 0
		}
	}
	s.ledger.mu.Unlock()
	for _, g := range s.gateways {
		p := g.running()
		if p == nil {
			continue
		}
		seesAll = seesAll && observer.reach(g) != nil
		stored, ok := p.storedRecords()
		if !ok {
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
				one, raw, err = batch.Next(raw)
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
	s.ledger.mu.Lock()
	defer s.ledger.mu.Unlock()
	maps.DeleteFunc(copies, func(n, _ int) bool {
		r := &s.ledger.records[n]
		return r.lostUpstream || s.anyDiskLostWrites(r.span) && s.accept(lossUnnoticed)
	})
	return copies
}

// document returns the part of the gateway's status that the summary uses to count copies. Gossip is assumed
// to be accurate and instantaneous.
func (p *process) document() *api.Document {
	d, image := &api.Document{Gateway: api.Gateway{Name: p.g.name}}, p.latestImage()
	waiting := p.forward.Status().Partitions
	upstream := uplink.New(uplink.Config{File: &config.Config{}, Store: p.store, Site: describedSite{image: image}, Replicas: p.replicas, Logger: p.log})
	upstream.Describe(d)
	d.Uplink.State = status.UplinkUp
	d.Site = &api.Site{Formed: image.Site != ""}
	d.Site.Quorum.HasQuorum = p.hasQuorum()
	for _, g := range p.s.gateways {
		m, _ := image.Member(g.name)
		member := api.Member{Name: g.name, ID: m.ID, Self: g == p.g, State: api.MemberAlive}
		if p.reach(g) == nil {
			member.State = api.MemberDead
		}
		d.Site.Members = append(d.Site.Members, member)
	}
	for _, g := range p.s.voters() {
		d.Site.Quorum.Voters = append(d.Site.Quorum.Voters, g.name)
	}
	partitions := agentsite.Partitions{Gateway: p.g.name, Store: p.store, Replicas: p.replicas, Expect: len(p.s.gateways), HasUplink: true}
	partitions.Describe(d, image, waiting)
	var health warn.Health
	health.Update(&warn.Facts{Document: d})
	d.Health = health.Active()
	return d
}

// describedSite implements the methods of uplink.Site that Describe calls.
type describedSite struct {
	uplink.Site
	image *metadata.Image
}

func (d describedSite) Image() *metadata.Image { return d.image }
func (d describedSite) IsOutside() bool        { return false }

func (d describedSite) Streams() (all []metadata.StreamConfig) {
	for _, s := range d.image.Streams {
		all = append(all, s.Config)
	}
	return all
}

func (describedSite) EffectiveConfig(c metadata.StreamConfig) metadata.StreamConfig { return c }
