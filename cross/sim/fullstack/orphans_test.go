package fullstack

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/gossip/metadata"
	"cistern/segstore/ingest/ingesttest"
)

const (
	standaloneOrigin  = "standalone " // origin prefix of the records that predate the site
	backlogReplicated = "backlogs from before the site that were replicated before the faults"
)

// seedBacklog runs a gateway as a standalone one, until it has acknowledged some records.
func (g *gateway) seedBacklog() {
	s := g.s
	s.config.standalone = true
	g.boot()
	s.config.standalone = false
	s.await("the standalone gateway", func() bool { return g.serving() != nil })
	for range 1 + s.pick(20) {
		g.serve(func(p *process) {
			id := s.anyPartition()
			r, n := s.ledger.add(standaloneOrigin+g.name, id)
			p.must(ingesttest.Append(p.ctx, p.ingest, id, *r))
			s.recordAck(n, metadata.AcksAll)
		})
	}
	g.shutDown()
	s.count("backlogs from before the site")
}

// joinWithBacklog makes the last gateway join with a backlog, during an uplink outage that lasts into the
// fault phase. It returns the step to run after the site has started, which either waits until the backlog is
// replicated or kills the gateway while the backlog is being adopted.
func (s *site) joinWithBacklog() (next func()) {
	g := s.gateways[len(s.gateways)-1]
	endOutage, endOwnOutage := s.cutUplinks(s.gateways[:len(s.gateways)-1]...), s.cutUplinks(g)
	g.seedBacklog()
	return func() {
		if s.pick(2) == 0 || s.hasSlowDisk() { // a slow disk may stay out of the ISR
			time.Sleep(s.upTo(time.Second))
			g.crash(true)
			g.boot()
		} else {
			s.await("copies of the backlog", s.isBacklogReplicated)
			s.count(backlogReplicated)
		}
		outage := s.upTo(s.faultTime / 2)
		time.AfterFunc(outage, endOutage)
		time.AfterFunc(outage+3*time.Second, endOwnOutage) // so that the others have a chance to drain newer records first
	}
}

func (s *site) isBacklogReplicated() bool {
	for name, stream := range s.image().Streams {
		lacksCopies := func(p metadata.PartitionState) bool { return len(p.ISR) < s.stream.Replicas }
		if metadata.IsAdopted(name) && metadata.Origin(name) == s.stream.Name {
			return !slices.ContainsFunc(stream.Partitions, lacksCopies)
		}
	}
	return false
}

// hasUnknownOrphan reports whether a running gateway has an orphaned stream that the site has not adopted.
func (s *site) hasUnknownOrphan(g *gateway) bool {
	return slices.ContainsFunc(g.running().store.Streams(), func(c metadata.StreamConfig) bool {
		return metadata.IsOrphan(c.Name) && s.image().Streams[c.Name] == nil
	})
}

// checkBacklogFirst checks that a replicated backlog that predates the site arrives upstream before the
// site's own records.
func (s *site) checkBacklogFirst(arrived []*kgo.Record) {
	if !s.hasCounted(backlogReplicated) {
		return
	}
	hasNewer := map[string]bool{}
	for _, r := range arrived {
		n, target := indexOf(r.Value), fmt.Sprint(r.Topic, "/", r.Partition)
		switch from := &s.ledger.records[n]; {
		case !strings.HasPrefix(from.origin, standaloneOrigin):
			hasNewer[target] = true
		case hasNewer[target] && !(from.lostUpstream && s.accept(backlogResentLate)):
			s.t.Errorf("record %d from before the site is in partition %d at offset %d, after newer records", n, r.Partition, r.Offset)
			return
		}
	}
}

// leftoverOrphansErr returns an error while a gateway has an adopted stream that the site has deleted, or
// whose records have expired on all gateways. An idle gateway keeps expired records until their segment is
// sealed.
func (s *site) leftoverOrphansErr() error {
	var errs []error
	retained := false
	for _, g := range s.gateways {
		for _, log := range g.running().store.Logs() {
			id := log.Partition()
			if !metadata.IsAdopted(id.Stream) {
				continue
			}
			state := s.image().Partition(id)
			if state != nil && s.awaitsRetentionTime(s.image().Streams[id.Stream]) {
				s.count("checks at which an adopted stream awaits its retention time")
				continue
			}
			retained = retained || (state != nil && log.StartOffset() < log.EndOffset())
			errs = append(errs, fmt.Errorf("gateway %s still has %s, from offset %d to %d; the site has %+v", g.name, id, log.StartOffset(), log.EndOffset(), state))
		}
	}
	if retained {
		return nil
	}
	return errors.Join(errs...)
}

// awaitsRetentionTime reports whether an adopted stream outlasts the run even if it is empty. A leader knows that it is
// empty only if it has a replica of each partition. Otherwise it waits for the retention time.
func (o options) awaitsRetentionTime(stream *metadata.StreamState) bool {
	for _, led := range stream.Partitions {
		lacksLeader := func(p metadata.PartitionState) bool { return !p.IsReplica(led.Leader) }
		if !slices.ContainsFunc(stream.Partitions, lacksLeader) {
			return false
		}
	}
	return stream.Config.RetentionTime > o.settleWithin
}

func TestEmptyStreamMayStayOnlyIfNoLeaderKnows(t *testing.T) {
	for _, test := range []struct {
		secondLeader metadata.NodeID
		retention    time.Duration
		want         bool
	}{{3, time.Hour, true}, {2, time.Hour, false}, {3, time.Second, false}} {
		stream := &metadata.StreamState{Config: metadata.StreamConfig{RetentionTime: test.retention}, Partitions: []metadata.PartitionState{
			{Leader: 1, Replicas: []metadata.NodeID{1, 2}},
			{Leader: test.secondLeader, Replicas: []metadata.NodeID{2, 3}},
		}}
		if got := (options{settleWithin: time.Minute}).awaitsRetentionTime(stream); got != test.want {
			t.Errorf("%+v: got %t", test, got)
		}
	}
}
