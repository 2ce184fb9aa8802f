package site

import (
	"cmp"
	"encoding/json"
	"fmt"
	"maps"
	"slices"

	"cistern/cross/internal/rig"
	"cistern/gossip/metadata"
)

// Findings are the faults of a site after a test.
type Findings struct {
	Mismatch   Finding // in-sync replicas have different batches at the same offset
	Reused     Finding // two batches had the same offset and leader epoch
	Uneven     Finding // in-sync replicas have different log end offsets
	Lost       Finding // acknowledged messages missing from an in-sync replica or the upstream
	Doubled    Finding // messages that are stored twice
	Invented   Finding // records that were never published, or were changed
	Disorder   Finding // messages after a newer one, if both were acknowledged or sent to the same gateway
	Unreadable Finding // damaged segments and missing replicas

	// Overtaken counts unacknowledged messages stored after newer ones that were sent to another gateway.
	// This is allowed.
	Overtaken int64
	Records   int64 // in one replica of each partition
	Truncated int   // truncations in all journals
}

// Finding is one kind of fault.
type Finding struct {
	Count   int64
	Example string
}

func (f *Finding) add(format string, args ...any) {
	f.Count++
	if f.Count == 1 {
		f.Example = fmt.Sprintf(format, args...)
	}
}

// Problems describes all faults. It returns nil if there are none.
func (f *Findings) Problems() (all []string) {
	for _, kind := range []struct {
		name string
		*Finding
	}{
		{"replicas differ", &f.Mismatch}, {"two batches with one offset and epoch", &f.Reused}, {"different log end offsets", &f.Uneven},
		{"lost", &f.Lost}, {"stored twice", &f.Doubled}, {"invented", &f.Invented}, {"out of order", &f.Disorder}, {"unreadable", &f.Unreadable},
	} {
		if kind.Count > 0 {
			all = append(all, fmt.Sprintf("%s: %d, for example %s", kind.name, kind.Count, kind.Example))
		}
	}
	return all
}

// Examine compares journals with each other and with the acknowledged messages. insync holds the names of
// each partition's in-sync replicas. No record may be in flight.
func Examine(journals []*Journal, insync map[metadata.PartitionID][]string, l *rig.Ledger) (*Findings, error) {
	f := &Findings{}
	byName := map[string]*Journal{}
	for _, j := range journals {
		byName[j.Name] = j
		f.Truncated += j.Truncated
		for _, d := range j.Damage {
			f.Unreadable.add("%s: %s", j.Name, d)
		}
	}
	f.checkReused(journals)
	replicas, insync := 0, maps.Clone(insync)
	for id, names := range insync {
		if len(names) == 0 {
			f.Unreadable.add("%s: no replica is in sync", id)
			delete(insync, id)
		}
		replicas = max(replicas, len(names))
		f.compareReplicas(id, names, byName)
	}
	for n := range replicas {
		if err := f.compareWithLedger(n, insync, byName, l); err != nil {
			return nil, err
		}
	}
	return f, nil
}

// checkReused checks all batches that were ever written, including truncated ones.
func (f *Findings) checkReused(journals []*Journal) {
	type position struct {
		id     metadata.PartitionID
		offset int64
		epoch  int32
	}
	seen := map[position]uint64{}
	for _, j := range journals {
		for id, log := range j.Logs {
			if metadata.IsReserved(id.Stream) {
				continue // some of these logs are local to each gateway
			}
			for _, b := range log.OnDisk {
				for offset := b.Base; offset < b.Next; offset++ {
					at := position{id, offset, b.Epoch}
					if sum, ok := seen[at]; ok && sum != b.Sum {
						f.Reused.add("%s, offset %d in epoch %d at %s", id, offset, b.Epoch, j.Name)
					}
					seen[at] = b.Sum
				}
			}
		}
	}
}

// compareReplicas compares each replica of a partition with the first one.
func (f *Findings) compareReplicas(id metadata.PartitionID, names []string, byName map[string]*Journal) {
	var first *Log
	for _, name := range names {
		log := byName[name].log(id)
		if log.Start > 0 {
			f.Unreadable.add("%s at %s begins at offset %d, want 0: this test frees no segments", id, name, log.Start)
		}
		if first == nil {
			first = log
			continue
		}
		if log.Next != first.Next {
			f.Uneven.add("%s: log end offset %d at %s, %d at %s", id, first.Next, names[0], log.Next, name)
		}
		for i, b := range log.Batches[:min(len(log.Batches), len(first.Batches))] {
			if a := first.Batches[i]; a.Base != b.Base || a.Sum != b.Sum {
				f.Mismatch.add("%s: offset %d in epoch %d at %s, offset %d in epoch %d at %s", id, a.Base, a.Epoch, names[0], b.Base, b.Epoch, name)
				break
			}
		}
	}
}

var empty Log

func (j *Journal) log(id metadata.PartitionID) *Log {
	if j != nil && j.Logs[id] != nil {
		return j.Logs[id]
	}
	return &empty
}

// compareWithLedger compares replica n of each partition with the ledger.
func (f *Findings) compareWithLedger(n int, insync map[metadata.PartitionID][]string, byName map[string]*Journal, l *rig.Ledger) error {
	order := newOrderChecker(l, f)
	v, err := l.Compare(func(visit func(string, []byte)) error {
		for id, names := range insync {
			name := names[n%len(names)]
			for _, b := range byName[name].log(id).Batches {
				for _, r := range b.Records {
					visit(r.Topic, r.Payload)
				}
			}
		}
		return nil
	})
	if err != nil {
		return err
	}
	f.addResult(fmt.Sprintf("replica %d", n), v)
	if n > 0 {
		return nil // compareReplicas reports differences to the first replica
	}
	f.Records = v.Arrived
	for id, names := range insync {
		for _, b := range byName[names[0]].log(id).Batches {
			for _, r := range b.Records {
				order.add(id.String(), r)
			}
		}
	}
	return nil
}

func (f *Findings) addResult(where string, v rig.Result) {
	for _, kind := range []struct {
		*Finding
		n int64
	}{{&f.Lost, v.Lost}, {&f.Doubled, v.Duplicated}, {&f.Invented, v.Invented}} {
		if kind.n > 0 {
			kind.Finding.add("%s: %s", where, v.Example)
			kind.Count += kind.n - 1
		}
	}
}

// AddUpstream compares the upstream's records with the ledger.
func (f *Findings) AddUpstream(records []Record, l *rig.Ledger) error {
	v, err := l.Compare(func(visit func(string, []byte)) error {
		for _, r := range records {
			visit(r.Topic, r.Payload)
		}
		return nil
	})
	if err != nil {
		return err
	}
	f.addResult("upstream", v)
	order := newOrderChecker(l, &Findings{}) // overtaken messages were counted in the journals
	for _, r := range records {
		order.add("upstream", r)
	}
	f.Disorder.Count += order.f.Disorder.Count
	f.Disorder.Example = cmp.Or(f.Disorder.Example, order.f.Disorder.Example)
	return nil
}

// orderChecker checks the ordering of each topic's messages. All acknowledged messages must be in order, and so must
// all messages sent to the same gateway. An unacknowledged message may come after newer ones that were sent
// to another gateway.
type orderChecker struct {
	f           *Findings
	acked       map[string][]int64  // by topic, sorted
	newestBy    map[[2]string]int64 // by topic and gateway
	newest      map[string]int64    // by topic
	newestAcked map[string]int64    // by topic
}

func newOrderChecker(l *rig.Ledger, f *Findings) *orderChecker {
	o := &orderChecker{f: f, acked: map[string][]int64{}, newestBy: map[[2]string]int64{}, newest: map[string]int64{}, newestAcked: map[string]int64{}}
	l.EachAcked(func(topic string, seq int64) { o.acked[topic] = append(o.acked[topic], seq) })
	return o
}

func (o *orderChecker) add(where string, r Record) {
	var m struct {
		Seq int64  `json:"seq"`
		By  string `json:"by"`
	}
	if err := json.Unmarshal(r.Payload, &m); err != nil {
		return // counted as invented
	}
	path := [2]string{r.Topic, m.By}
	_, acked := slices.BinarySearch(o.acked[r.Topic], m.Seq)
	switch {
	case m.Seq < o.newestBy[path]:
		o.f.Disorder.add("%s: %s number %d after %d, both sent to %s", where, r.Topic, m.Seq, o.newestBy[path], m.By)
	case acked && m.Seq < o.newestAcked[r.Topic]:
		o.f.Disorder.add("%s: %s number %d after %d, both acknowledged", where, r.Topic, m.Seq, o.newestAcked[r.Topic])
	case m.Seq < o.newest[r.Topic]:
		o.f.Overtaken++
	}
	o.newestBy[path] = max(o.newestBy[path], m.Seq)
	o.newest[r.Topic] = max(o.newest[r.Topic], m.Seq)
	if acked {
		o.newestAcked[r.Topic] = max(o.newestAcked[r.Topic], m.Seq)
	}
}
