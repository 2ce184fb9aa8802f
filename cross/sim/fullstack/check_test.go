package fullstack

import (
	"bytes"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/bridge/status"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/batch"
)

// checkDrained checks that retention can't free records that a drainer still has to send.
func (s *site) checkDrained() {
	for _, g := range s.gateways {
		if p := g.running(); p != nil && !s.t.Failed() {
			p.inspect(p.checkDrained)
		}
	}
}

func (p *process) checkDrained() {
	for _, id := range p.s.partitions() {
		_, isDrainer := p.site.Replicas.Drains(id)
		cursor, running := p.upstream.Drain.Cursor(id)
		if log := p.store.Log(id); isDrainer && running && log.Released() > max(cursor, log.StartOffset()) {
			p.s.t.Errorf("gateway %s, %s: the released offset is %d, but the drain's cursor is %d", p.g.name, id, log.Released(), cursor)
		}
	}
}

// settleTime is how long the site must stay idle. An idle drain notices within this time that the upstream
// has lost records.
const settleTime = 12 * time.Second

// settle waits until the site has been idle for settleTime. If that takes too long, it returns the reason the
// site is still busy.
func (s *site) settle() (err error) {
	for limit, idleSince := time.Now().Add(s.settleWithin), time.Now(); time.Since(idleSince) < settleTime; time.Sleep(time.Second) {
		s.repair()
		synctest.Wait()
		s.checkDrained()
		if err = s.busyErr(); err != nil {
			idleSince = time.Now()
		}
		if err != nil && time.Now().After(limit) {
			return err
		}
	}
	return nil
}

// busyErr returns an error unless all replicas have all records and know that they have been drained.
func (s *site) busyErr() error {
	image := s.image()
	if err := s.outOfSyncErr(); err != nil {
		return err
	}
	errs := []error{s.pendingCommandsErr()}
	for _, g := range s.gateways {
		p := g.serving()
		if p == nil {
			return fmt.Errorf("gateway %s is down", g.name)
		}
		for _, f := range p.site.Forward.Status().Partitions {
			if f.Held > 0 {
				errs = append(errs, fmt.Errorf("gateway %s still has batches to forward: %+v", g.name, f))
			}
		}
		for _, d := range p.upstream.Drain.Status().Partitions {
			if d.Lag > 0 || d.State != status.DrainIdle {
				errs = append(errs, fmt.Errorf("gateway %s is still draining %s: %s, lag %d: %s", g.name, d.Partition, d.State, d.Lag, d.Reason))
			}
		}
		m, _ := image.Member(g.name)
		for _, id := range s.partitions() {
			if log := p.store.Log(id); image.Partition(id).IsReplica(m.ID) && (log == nil || log.Released() != log.EndOffset()) {
				errs = append(errs, fmt.Errorf("gateway %s has records of %s that it does not consider drained", g.name, id))
			}
		}
	}
	return errors.Join(append(errs, s.leftoverOrphansErr())...)
}

func indexOf(value []byte) int {
	n, _ := strconv.Atoi(string(value))
	return n
}

// check compares the upstream and the table with the ledger.
func (s *site) check() {
	arrived := s.readStream()
	s.checkExactlyOnceInOrder(arrived)
	s.checkNoneLost(arrived)
	s.checkBacklogFirst(arrived)
	s.checkTable()
	for _, g := range s.gateways {
		if lost := g.running().store.Losses(); len(lost) > 0 {
			s.t.Errorf("gateway %s reports lost records: %+v", g.name, lost)
		}
	}
}

// checkDrilledRecords is like check, for a run that has only had a drill.
func (s *site) checkDrilledRecords() {
	time.Sleep(defaultLinger + time.Second) // for the last messages
	arrived := s.readStream()
	s.checkExactlyOnceInOrder(arrived)
	s.checkNoneLost(arrived)
}

// checkReplicas reads all replicas, as a scrub does. Once any damage has been repaired, their batches must be
// identical byte for byte, regardless of what each one has repacked.
func (s *site) checkReplicas() {
	image := s.image()
	for _, id := range s.partitions() {
		var replicas []*process
		start := int64(0)
		for _, n := range image.Partition(id).Replicas {
			p := s.gatewayOf(image.Members[n]).running()
			replicas = append(replicas, p)
			start = max(start, p.store.Log(id).StartOffset())
		}
		first := s.scrub(replicas[0], id, start)
		for _, p := range replicas[1:] {
			if other := s.scrub(p, id, start); first != nil && other != nil && !bytes.Equal(first, other) {
				s.t.Errorf("%s: gateways %s and %s have different batches starting at offset %d", id, replicas[0].g.name, p.g.name, start)
			}
		}
	}
	for _, g := range s.gateways {
		if g.running().store.Stats().RepackedSegments > 0 {
			s.count("gateways with repacked segments at the end")
		}
	}
}

// scrub returns a replica's batches starting at the given offset, or nil if some of them have expired in the
// meantime.
func (s *site) scrub(p *process, id metadata.PartitionID, at int64) (all []byte) {
	log := p.store.Log(id)
	for limit := time.Now().Add(time.Minute); at < log.HighWatermark(); {
		more, err := log.Read(at, nil, 1<<20)
		lost, isLost := errors.AsType[*segstore.CorruptError](err)
		switch {
		case errors.Is(err, segstore.ErrOffsetOutOfRange):
			return nil
		case isLost && s.hasCounted(bitRot) && time.Now().Before(limit):
			s.count("repairs by scrubbing")
			p.site.Replicas.Repairer().Repair(id, lost.FirstOffset, lost.LastOffset)
			time.Sleep(time.Second)
		case err != nil:
			s.t.Errorf("gateway %s: %v", p.g.name, err)
			return nil
		default:
			all, at = append(all, more...), batch.EndOffset(more)
		}
	}
	return all
}

// checkExactlyOnceInOrder checks that no record arrived upstream twice, or after a later record from the same origin.
func (s *site) checkExactlyOnceInOrder(arrived []*kgo.Record) {
	type sequence struct {
		source
		topic string // Kafka has no order across topics
	}
	seen, last := map[int]*kgo.Record{}, map[sequence]int{}
	for _, r := range arrived {
		n := indexOf(r.Value)
		from := sequence{s.ledger.records[n].source, r.Topic}
		switch first := seen[n]; {
		case first != nil && !s.accept(s.duplicateExcuse(n)):
			s.t.Errorf("record %d appears twice in partition %d, at offsets %d and %d, from producers %d and %d: %+v", n, r.Partition, first.Offset, r.Offset, first.ProducerID, r.ProducerID, s.ledger.records[n])
			return
		case first == nil && n < last[from] && !s.accept(s.reorderExcuse(n)):
			s.t.Errorf("record %d arrived after record %d, at offset %d: %+v", n, last[from], r.Offset, s.ledger.records[n])
			return
		}
		seen[n], last[from] = r, max(n, last[from])
	}
}

// checkNoneLost checks that every acknowledged record is upstream.
func (s *site) checkNoneLost(arrived []*kgo.Record) {
	present, onDisk := map[int]bool{}, s.recordsOnAllReplicas()
	for _, r := range arrived {
		present[indexOf(r.Value)] = true
	}
	var missing []int
	for n, r := range s.ledger.records {
		if !r.acked {
			continue
		}
		s.count("acknowledged records")
		if !present[n] && !s.accept(s.lossExcuse(n, onDisk[n])) {
			missing = append(missing, n)
		}
	}
	if len(missing) > 0 {
		s.t.Errorf("%d acknowledged records are missing upstream, starting with %+v: %v", len(missing), s.ledger.records[missing[0]], missing)
	}
}

// recordsOnAllReplicas returns the records that no gateway has freed.
func (s *site) recordsOnAllReplicas() map[int]bool {
	found := map[int]bool{}
	for _, id := range s.partitions() {
		at := int64(0)
		for _, g := range s.gateways {
			if log := g.running().store.Log(id); log != nil {
				at = max(at, log.StartOffset())
			}
		}
		image := s.image()
		log := s.gatewayOf(image.Members[image.Partition(id).Leader]).running().store.Log(id)
		for at < log.HighWatermark() {
			one, err := log.Read(at, nil, 1)
			if err != nil {
				s.t.Fatal(err)
			}
			for r, err := range batch.Records(one, 1<<20) {
				if err != nil {
					s.t.Fatal(err)
				}
				found[indexOf(r.Value)], at = true, r.Offset+1
			}
		}
	}
	return found
}

// checkTable checks that all gateways have the same values, and that none is older than an acknowledged
// value.
func (s *site) checkTable() {
	first := maps.Collect(s.gateways[0].running().table.Range(""))
	for _, g := range s.gateways[1:] {
		if values := maps.Collect(g.running().table.Range("")); !maps.EqualFunc(first, values, slices.Equal) {
			s.t.Errorf("gateway %s has the table %s, but the first gateway has %s", g.name, values, first)
		}
	}
	for key, puts := range s.ledger.values {
		got := indexOf(first[key])
		for _, p := range puts {
			if p.value > got && !s.accept(s.lostValueExcuse(p)) {
				s.t.Errorf("key %s has the value %d, but %d was acknowledged at %s", key, got, p.value, formatClock(p.to))
			}
		}
	}
}
