package replica

import (
	"errors"
	"math"
	"math/rand/v2"
	"reflect"
	"testing"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// header returns the header of a batch with n records.
func header(id int64, sequence int32, n int32) *batch.Header {
	return &batch.Header{LastOffsetDelta: n - 1, Count: n, Producer: batch.Producer{ID: id, Sequence: sequence}}
}

func TestProducersDetectDuplicates(t *testing.T) {
	p := NewProducers()
	for i := range int32(8) {
		p.Observe(header(7, 10*i, 10), int64(10*i)) // 0..79
	}
	for _, c := range []struct {
		name     string
		h        *batch.Header
		want     error
		base, at int64 // expected for a duplicate
	}{
		{"next batch", header(7, 80, 5), nil, 0, 0},
		{"last batch", header(7, 70, 10), &DuplicateError{}, 70, 80},
		{"oldest batch in the window", header(7, 20, 10), &DuplicateError{}, 20, 30},
		{"batch older than the window", header(7, 0, 10), &DuplicateError{}, -1, 30},
		{"end of a known batch", header(7, 65, 5), &DuplicateError{}, -1, 70},
		{"gap in the sequence", header(7, 81, 5), ErrOutOfOrderSequence, 0, 0},
		{"known and new records", header(7, 75, 10), ErrOutOfOrderSequence, 0, 0},
		{"unknown producer", header(8, 5, 1), ErrUnknownProducer, 0, 0},
		{"new producer", header(8, 0, 1), nil, 0, 0},
		{"no producer", header(-1, -1, 1), nil, 0, 0},
	} {
		err := p.checkSequence(c.h)
		var dup *DuplicateError
		switch {
		case errors.As(err, &dup):
			if _, ok := c.want.(*DuplicateError); !ok || dup.Base != c.base || dup.End != c.at {
				t.Errorf("%s: duplicate %+v, want %v with offset %d and end %d", c.name, dup, c.want, c.base, c.at)
			}
		case !errors.Is(err, c.want):
			t.Errorf("%s: %v, want %v", c.name, err, c.want)
		}
	}
}

func TestProducerSequencesWrap(t *testing.T) {
	p := NewProducers()
	p.Observe(header(7, math.MaxInt32-4, 10), 0) // ends with sequence 4
	if err := p.checkSequence(header(7, 5, 1)); err != nil {
		t.Errorf("next batch: %v", err)
	}
	var dup *DuplicateError
	if err := p.checkSequence(header(7, math.MaxInt32-4, 10)); !errors.As(err, &dup) || dup.Base != 0 {
		t.Errorf("retry: %v, want a duplicate at offset 0", err)
	}
	if err := p.checkSequence(header(7, 4, 1)); !errors.As(err, &dup) {
		t.Errorf("last record of the batch: %v, want a duplicate", err)
	}
	if err := p.checkSequence(header(7, math.MaxInt32-4, 11)); !errors.Is(err, ErrOutOfOrderSequence) {
		t.Errorf("known and new records: %v, want ErrOutOfOrderSequence", err)
	}
}

// After a rollback, the table equals one built from the shorter log.
func TestProducersRollback(t *testing.T) {
	for cut := range int64(40) {
		p, want := NewProducers(), NewProducers()
		for i := range int64(20) {
			h := header(1+i%4, int32(i/4)*2, 2)
			p.Observe(h, 2*i)
			if 2*i+2 <= cut {
				want.Observe(h, 2*i)
			}
		}
		p.Rollback(cut)
		for id := range int64(6) {
			for s := range int32(14) {
				got, exp := p.checkSequence(header(id, s, 2)), want.checkSequence(header(id, s, 2))
				if (got == nil) != (exp == nil) {
					t.Fatalf("rollback to %d, producer %d, sequence %d: %v, want %v", cut, id, s, got, exp)
				}
			}
		}
	}
}

// A rollback removes all known batches of a producer that has older ones. All of its batches are then
// rejected, even one with sequence 0.
func TestProducersRollbackBeyondTheWindow(t *testing.T) {
	p := NewProducers()
	for i := range int32(10) {
		p.Observe(header(7, i, 1), int64(i))
	}
	if p.IsIncomplete() {
		t.Fatal("IsIncomplete is true before the rollback")
	}
	p.Rollback(2)
	if !p.IsIncomplete() {
		t.Error("IsIncomplete is false after the rollback")
	}
	for s := range int32(4) {
		if err := p.checkSequence(header(7, s, 1)); !errors.Is(err, ErrNoLeader) {
			t.Fatalf("sequence %d: %v, want ErrNoLeader", s, err)
		}
	}
}

func TestProducersAreBounded(t *testing.T) {
	p := NewProducers()
	p.Observe(header(1000, 0, 1), 0)
	for i := range int64(MaxProducers) {
		p.Observe(header(i, 0, 1), i+1)
	}
	if len(p.byID) != MaxProducers || p.byID[1000] != nil || p.byID[0] == nil {
		t.Fatalf("%d producers, want %d without producer 1000, which appended first", len(p.byID), MaxProducers)
	}
}

func TestProducersCodec(t *testing.T) {
	p := NewProducers()
	for i := range int64(200) {
		p.Observe(header(1<<62|i%20, int32(i/20)*3, 3), 3*i)
	}
	p.Rollback(3 * 175)
	b := p.Encode()
	got, err := DecodeProducers(b)
	if err != nil || !reflect.DeepEqual(got.normalized(), p.normalized()) {
		t.Fatalf("decoded %d bytes, error %v:\n%v, want\n%v", len(b), err, got.normalized(), p.normalized())
	}
	for i := range b {
		DecodeProducers(b[:i]) // may return an error or a shorter table, but must not panic
	}
}

// normalized returns each producer's known batches in a comparable form.
func (ps *Producers) normalized() map[int64][]batchInfo {
	m := map[int64][]batchInfo{-1: {{end: ps.end}}}
	for id, p := range ps.byID {
		m[id] = append([]batchInfo{}, p.window[:p.n]...)
		if p.hasOlder {
			m[id] = append(m[id], batchInfo{})
		}
	}
	return m
}

// A full table does not fit in MaxProducersBytes, so only the producers that appended most recently are
// stored.
func TestProducersEncodeIsBounded(t *testing.T) {
	p := NewProducers()
	base := int64(0)
	for i := range int64(MaxProducers * ProducerWindow) {
		n := int32(1000)
		p.Observe(header(1<<62|i%MaxProducers, int32(i/MaxProducers)*n, n), base)
		base += int64(n)
	}
	b := p.Encode()
	got, err := DecodeProducers(b)
	await.NoError(t, err)
	if len(b) > MaxProducersBytes {
		t.Fatalf("got %d bytes, want at most %d", len(b), MaxProducersBytes)
	}
	if len(got.byID) < 30 {
		t.Fatalf("got %d producers, want at least 30", len(got.byID))
	}
	if got.End() != p.End() {
		t.Fatalf("got.End() = %v, want %v", got.End(), p.End())
	}
	if got.byID[1<<62|MaxProducers-1] == nil {
		t.Fatal("the producer that appended last is missing")
	}
}

// No matter how many producers a table has accumulated, the latest 30 of each kind are in its checkpoint and
// all their retries are recognized.
func TestCheckpointKeepsLatestProducersOfBothKinds(t *testing.T) {
	const latest = 30
	for _, perRound := range []struct{ gateways, clients int }{{1, 1}, {1, 10}, {10, 1}, {1, 0}, {0, 1}} {
		ps := NewProducers()
		ps.end = 1 << 40
		var gateways, clients []int64
		const records, firstSequence = 1000, 1 << 29
		write := func(id int64) int64 {
			for i := range int32(ProducerWindow) {
				ps.Observe(header(id, firstSequence+i*records, records), ps.End())
			}
			return id
		}
		for round := range 100 {
			for range perRound.gateways {
				gateways = append(gateways, write(gatewayIDBit|int64(len(gateways))))
			}
			for range perRound.clients {
				clients = append(clients, write(ClientProducerID("app", NewClientID(), 0)))
			}
			encoded := ps.Encode()
			stored, err := DecodeProducers(encoded)
			if err != nil || len(encoded) > MaxProducersBytes {
				t.Fatalf("%+v, round %d: %d bytes, error %v", perRound, round, len(encoded), err)
			}
			for _, ids := range [][]int64{gateways, clients} {
				for _, id := range ids[max(0, len(ids)-latest):] {
					for i := range int32(ProducerWindow) {
						if err := stored.checkSequence(header(id, firstSequence+i*records, records)); !isDuplicate(err) {
							t.Fatalf("%+v, round %d: retry of batch %d of producer %x: %v, want a duplicate", perRound, round, i, id, err)
						}
					}
				}
			}
			ps = stored // simulates a restart
		}
	}
}

func FuzzDecodeProducers(f *testing.F) {
	p := NewProducers()
	for i := range int64(20) {
		p.Observe(header(i%3, int32(i/3), 1), i)
	}
	f.Add(p.Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		p, err := DecodeProducers(b)
		if err != nil {
			return
		}
		p.Rollback(p.End() / 2)
		for id := range p.byID {
			p.checkSequence(header(id, 3, 2))
			p.Observe(header(id, 3, 2), p.End())
		}
		if _, err := DecodeProducers(p.Encode()); err != nil {
			t.Fatal(err)
		}
	})
}

// B stores its producer table, its last record is replaced by a different one, and then it restarts. The
// table must match the log.
func TestStoredProducersAfterTruncation(t *testing.T) {
	site := newManualSite(t)
	send := func(n metadata.NodeID, id int64) {
		if err := site.tryAppend(n, metadata.AcksAll, batch.Producer{ID: id}); err != nil {
			t.Fatal(err)
		}
		site.sync(n)
	}
	site.elect(B, allGateways, allGateways...)
	site.replicate(1, B, A, C)
	send(B, 7) // only on B
	stored := site.gateways[B].Producers().Encode()
	site.elect(A, allGateways, allGateways...)
	send(A, 8)
	site.follow(A, B, C)
	known, err := DecodeProducers(stored)
	if err != nil {
		t.Fatal(err)
	}
	known.ClearIfStale(site.gateways[B].log)
	for _, h := range site.gateways[B].log.batches {
		known.Observe(&h, h.BaseOffset)
	}
	var dup *DuplicateError
	if err := known.checkSequence(header(8, 0, 1)); !errors.As(err, &dup) {
		t.Errorf("retry from producer 8: %v, want a duplicate", err)
	}
	if err := known.checkSequence(header(7, 0, 1)); err != nil {
		t.Errorf("retry of a truncated batch from producer 7: %v, want no error", err)
	}
}

// After an unclean election has replaced committed records, the stored producer table is discarded.
func TestStoredProducersAfterUncleanElection(t *testing.T) {
	site := newManualSite(t)
	site.elect(B, []metadata.NodeID{B, A}, allGateways...)
	for id := range int64(3) {
		if err := site.tryAppend(B, metadata.AcksAll, batch.Producer{ID: id}); err != nil {
			t.Fatal(err)
		}
	}
	site.sync(B)
	site.follow(B, A)
	stored, err := DecodeProducers(site.gateways[B].Producers().Encode())
	if err != nil || stored.End() != 3 {
		t.Fatalf("stored table: %+v, %v; want end 3", stored, err)
	}
	site.state.Unclean++
	site.elect(C, []metadata.NodeID{C}, B, C)
	for range 5 {
		site.gateways[C].log.appendBatch(oneRecord(1, noProducer), site.state.LeaderEpoch)
	}
	site.sync(C)
	site.gateways[B].hw = 0 // its stored high watermark is older than its table
	site.follow(C, B)
	if stored.ClearIfStale(site.gateways[B].log); stored.End() != 0 || len(stored.byID) != 0 {
		t.Fatal("the table still has the producers of replaced records")
	}
}

// Batches that were unreadable are inserted later, in any order. The result equals a table built from all
// batches in order, and a producer's last sequence number never decreases.
func TestProducersInsert(t *testing.T) {
	for seed := range uint64(200) {
		r := rand.New(rand.NewPCG(seed, 1))
		want, got := NewProducers(), NewProducers()
		var lost []int
		var all []*batch.Header
		next := map[int64]int32{}
		for i := range 60 {
			id := int64(r.IntN(5)) - 1 // -1 means no producer
			all = append(all, header(id, next[id], 2))
			next[id] += 2
			want.Observe(all[i], int64(2*i))
			if r.IntN(3) == 0 {
				lost = append(lost, i)
			} else {
				got.Observe(all[i], int64(2*i))
			}
		}
		r.Shuffle(len(lost), func(i, j int) { lost[i], lost[j] = lost[j], lost[i] })
		for _, i := range lost {
			before := map[int64]int64{}
			for id, p := range got.byID {
				before[id] = p.lastEnd()
			}
			got.Insert(all[i], int64(2*i))
			got.Insert(all[i], int64(2*i))
			for id, end := range before {
				if now := got.byID[id].lastEnd(); now < end {
					t.Fatalf("the last batch of producer %d ends at %d, want at least %d", id, now, end)
				}
			}
		}
		if got.End() != want.End() || len(got.byID) != len(want.byID) {
			t.Fatalf("end %d and %d producers, want %d and %d", got.End(), len(got.byID), want.End(), len(want.byID))
		}
		for id, exp := range want.byID {
			g := got.byID[id]
			if g.n != exp.n || g.window != exp.window || (exp.hasOlder && !g.hasOlder) {
				t.Fatalf("seed %d, producer %d: %+v, want %+v", seed, id, g, exp)
			}
		}
	}
}

// Insert ignores a batch if its producer would have been evicted by now. It also ignores one whose producer's
// later batches are unknown, because it would be mistaken for the last one.
func TestProducersInsertIgnoresOldBatches(t *testing.T) {
	p := NewProducers()
	for i := range int64(MaxProducers) {
		p.Observe(header(100+i, 0, 1), 10+i)
	}
	p.Insert(header(7, 0, 1), 5)
	if p.byID[7] != nil || len(p.byID) != MaxProducers {
		t.Error("a producer that would have been evicted is in the table")
	}
	p.Insert(header(7, 0, 1), 200)
	if p.byID[7] == nil || len(p.byID) != MaxProducers {
		t.Error("the producer that appended last is not in the table")
	}
	p = NewProducers()
	for i := range int32(10) {
		p.Observe(header(7, i, 1), int64(i))
	}
	p.Rollback(3)
	p.Insert(header(7, 1, 1), 1)
	if err := p.checkSequence(header(7, 2, 1)); !errors.Is(err, ErrNoLeader) {
		t.Errorf("retry: %v, want ErrNoLeader", err)
	}
}

// Only a gateway can skip sequence numbers, and only forward. The skipped batches are then duplicates.
func TestAfterGap(t *testing.T) {
	const gateway = 1 << 62
	p := NewProducers()
	afterGap := func(id int64, sequence, records int32) *batch.Header {
		h := header(id, sequence, records)
		h.LeaderEpoch = AfterGap
		return h
	}
	for _, sequence := range []int32{5, 20, 1<<30 - 2} {
		if err := p.checkSequence(header(gateway, sequence, 2)); err == nil || isDuplicate(err) {
			t.Errorf("sequence %d without the mark: %v, want a gap", sequence, err)
		}
		h := afterGap(gateway, sequence, 2)
		if err := p.checkSequence(h); err != nil {
			t.Fatal(err)
		}
		p.Observe(h, p.End())
		for _, late := range []*batch.Header{h, header(gateway, sequence-3, 1), afterGap(gateway, sequence-1, 1)} {
			if err := p.checkSequence(late); !isDuplicate(err) {
				t.Errorf("sequence %d after %d: %v, want a duplicate", late.Sequence, sequence, err)
			}
		}
		if err := p.checkSequence(afterGap(gateway, sequence, 3)); !errors.Is(err, ErrOutOfOrderSequence) {
			t.Errorf("the same batch with a record that was withdrawn later: %v, want ErrOutOfOrderSequence", err)
		}
	}
	if err := p.checkSequence(afterGap(ClientProducerID("mes", 1, 0), 5, 1)); !errors.Is(err, ErrUnknownProducer) {
		t.Errorf("a Kafka client: %v, want ErrUnknownProducer", err)
	}
}
