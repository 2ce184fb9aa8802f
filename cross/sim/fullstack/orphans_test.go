package fullstack

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/ingest"
	"cistern/segstore/ingest/ingesttest"
	"cistern/segstore/replica"
)

const (
	standaloneOrigin  = "standalone " // origin prefix of the records that predate the site
	backlogReplicated = "backlogs from before the site that were replicated before the faults"
)

// seedBacklog gives a gateway that has not started yet an orphaned log of acknowledged records, as if it had
// been running standalone.
func (g *gateway) seedBacklog() {
	s := g.s
	store, err := segstore.Open(segstore.Config{Dir: "store", FS: g.disk, MaxBytes: s.diskBytes, SegmentBytes: s.segmentBytes()})
	if err == nil {
		err = store.PutStream(s.stream)
	}
	if err != nil {
		s.t.Fatal(err)
	}
	records := ingest.New(ingest.Config{Store: store, Logger: s.log})
	for range 1 + s.pick(20) {
		id := s.anyPartition()
		r, n := s.ledger.add(standaloneOrigin+g.name, id)
		err = cmp.Or(err, ingesttest.Append(s.t.Context(), records, id, *r))
		s.ledger.records[n].acked, s.ledger.records[n].to = true, time.Now()
	}
	records.Close()
	_, orphanErr := replica.FreeStreamName(store, s.stream.Name)
	if err = cmp.Or(err, orphanErr, store.Close()); err != nil {
		s.t.Fatal(err)
	}
	s.count("backlogs from before the site")
}

// joinWithBacklog makes the last gateway join with a backlog, during an uplink outage that lasts into the
// fault phase. It returns the step to run after the site has started, which either waits until the backlog is
// replicated or kills the gateway while the backlog is being adopted.
func (s *site) joinWithBacklog() (next func()) {
	g := s.gateways[len(s.gateways)-1]
	g.seedBacklog()
	endOutage, endOwnOutage := s.cutUplinks(s.gateways[:len(s.gateways)-1]...), s.cutUplinks(g)
	return func() {
		if s.pick(2) == 0 {
			time.Sleep(s.upTo(time.Second))
			g.crash(true)
			g.boot()
		} else {
			for !s.isBacklogReplicated() {
				time.Sleep(faultStep)
			}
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
		if metadata.IsAdopted(name) {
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
// site's own records. The caller must hold the ledger's lock.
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
			retained = retained || state != nil && log.StartOffset() < log.EndOffset()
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
