package drain

import (
	"slices"
	"testing"

	"cistern/bridge/status"
)

func TestLedgerKeepsCountsWhenItOverflows(t *testing.T) {
	var l ledger
	for range 2 { // the second time, the records are resent
		for at := int64(0); at < 1000; at += 10 {
			l.omit(status.OmittedDeadLettered, at, at+1)
			l.omit(status.OmittedSkipped, at+5, at+7)
		}
	}
	counts := map[status.OmissionReason]int64{}
	for _, o := range l.Omissions {
		counts[o.Reason] += o.Records
	}
	if len(l.Omissions) > maxOmissions || counts[status.OmittedDeadLettered] != 100 || counts[status.OmittedSkipped] != 200 {
		t.Errorf("got %v in %d ranges, want 100 dead-lettered and 200 skipped in at most %d", counts, len(l.Omissions), maxOmissions)
	}
}

// A count that is too high would let `cistern verify` excuse a lost record.
func TestLedgerCountsEachRecordOnce(t *testing.T) {
	skipOdd := func(l *ledger, from, to int64) {
		l.omitMasked(flowState{From: from, Cursor: Cursor{Mask: mask{To: 32, Bits: "\xaa\xaa\xaa\xaa"}}}, to)
	}
	for name, test := range map[string]struct {
		then        func(*ledger)
		to, records int64
	}{
		"the same range again":   {func(l *ledger) { skipOdd(l, 2, 16) }, 16, 9},
		"a longer range":         {func(l *ledger) { skipOdd(l, 2, 24) }, 24, 13},
		"across two omissions":   {func(l *ledger) { skipOdd(l, 24, 32); skipOdd(l, 8, 28) }, 32, 17},
		"an overlapping skip":    {func(l *ledger) { l.omit(status.OmittedSkipped, 15, 20) }, 20, 13},
		"a skip of everything":   {func(l *ledger) { l.omit(status.OmittedSkipped, 0, 20) }, 20, 20},
		"a truncation":           {func(l *ledger) { l.truncate(15) }, 15, 8},
		"a truncation is undone": {func(l *ledger) { was := l.Omissions[0]; l.truncate(10); l.add(was) }, 16, 9},
	} {
		var l ledger
		l.omit(status.OmittedSkipped, 0, 2)
		skipOdd(&l, 2, 16)
		test.then(&l)
		want := []status.Omission{{Reason: status.OmittedSkipped, To: test.to, Records: test.records}}
		if !slices.Equal(l.Omissions, want) {
			t.Errorf("%s: got %+v, want %+v", name, l.Omissions, want)
		}
	}
}

// Records that the upstream has lost, and that have expired at the site, were not dropped on purpose.
func TestLedgerDoesNotExcuseUpstreamLosses(t *testing.T) {
	l := ledger{Passed: 50}
	l.omit(status.OmittedDropped, 10, 60)
	if o := l.Omissions[0]; o.From != 50 || o.Records != 10 {
		t.Errorf("got %+v, want only the offsets 50 to 59", o)
	}
}

func TestSeedsOfStandaloneGateway(t *testing.T) {
	log, r := &siteLog{}, newCheckpoint(0)
	start := func(r *checkpoint) int64 {
		r.begin(ProducerSession{Epoch: log.epoch, Standalone: true}, log.view(-1))
		return r.Seeds.at(log.epoch)
	}
	var all []int64
	for epoch := range int32(maxSeeds) {
		log.epoch = epoch
		start(&r) // and stores nothing
		clone := r
		all = append(all, start(&r))
		if start(&clone) == all[epoch] || (clone.Seeds.Log == r.Seeds.Log) == (epoch == 0) {
			t.Fatalf("epoch %d: a clone has %+v and the original %+v, want different seeds, and one name unless the log is empty", epoch, clone.Seeds, r.Seeds)
		}
		log.append(t, 1, 0)
	}
	for epoch, want := range all {
		if got := r.Seeds.at(int32(epoch)); got != want {
			t.Errorf("the seed of epoch %d has changed", epoch)
		}
	}
	log.epoch++
	start(&r)
	if l, _ := Ledger(r.encode(), log.view(-1), 2, Cluster{}); len(l.Branches) != 1 || l.Branches[0].From != 1 {
		t.Errorf("got the branches %+v, want only the second, since the first has lost its seed", l.Branches)
	}
	log.commit()
	log.drop(log.end)
	log.epoch++
	if start(&r); len(r.Seeds.All) != expiredSeeds+1 || r.Seeds.Log != all[0] {
		t.Errorf("after all records have expired: got %+v, want %d seeds and the same name", r.Seeds, expiredSeeds+1)
	}
}
