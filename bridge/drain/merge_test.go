package drain

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// wantRanges checks the offsets at which the sent batches start and end.
func wantRanges(t *testing.T, when string, sent []*sentBatch, want ...Range) {
	t.Helper()
	var got []Range
	for _, s := range sent {
		got = append(got, Range{From: s.base, To: s.next})
	}
	if !slices.Equal(got, want) {
		t.Fatalf("%s: got batches %v, want %v", when, got, want)
	}
}

// Records are sent immediately while few batches are in flight. Later ones accumulate until the next
// acknowledgment.
func TestRecordsAccumulateWhileBatchesInFlight(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 1)
		b := startDrainWith(t, log, nil, ProducerSession{}, Config{Sink: mergingSink(8 << 10)})
		b.respondAll()
		var inFlight []*sentBatch
		for range 20 {
			log.append(t, 100)
			inFlight = append(inFlight, b.sink.take()...)
		}
		wantRanges(t, "without a response", inFlight, Range{From: 10, To: 11}, Range{From: 11, To: 12})
		b.respond(inFlight[:1])
		inFlight = append(inFlight[1:], b.sink.take()...)
		wantRanges(t, "after a response", inFlight, Range{From: 11, To: 12}, Range{From: 12, To: 30})

		var full []*sentBatch
		for i := 0; i < 1000 && len(full) == 0; i++ {
			log.append(t, 500)
			full = b.sink.take()
		}
		if len(full) != 1 || full[0].next-full[0].base < 10 {
			t.Errorf("got batches from %v, want one of at least 10 records: a full batch does not wait", bases(full))
		}
		b.respond(append(inFlight, full...))
		b.respondAll()
	})
}

// A failed batch is resent with the same records, even though more have arrived in the meantime.
func TestResentBatchesKeepTheirBoundaries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 3)
		b := startDrainWith(t, log, nil, ProducerSession{}, Config{Sink: mergingSink(64 << 10)})
		first := b.sink.take()
		log.grow(t, 3)
		fail(first, errCut)
		time.Sleep(time.Minute)
		wantRanges(t, "after the failure", b.respondAll(), Range{From: 0, To: 30}, Range{From: 30, To: 60})
	})
}

// A full batch is resent with the same records, even though the upstream now asks for a header that would not fit.
func TestResentBatchesKeepTheirHeaders(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sink := mergingSink(1 << 10)
		b := startDrainWith(t, newFakeLog(t, 0, 500), nil, ProducerSession{}, Config{Sink: sink})
		first := b.sink.take()
		traits := sink.Traits()
		traits.Times.Replaced = true
		sink.setTraits(traits)
		fail(first, errCut)
		time.Sleep(time.Minute)
		wantRanges(t, "after the failure", b.respondAll()[:1], Range{From: 0, To: first[0].next})
	})
}

// segmentedLog returns at most three batches per read, as the journal does at the end of a segment.
type segmentedLog struct{ *fakeLog }

func (l segmentedLog) Read(offset int64, buf []byte, maxBytes int) ([]byte, error) {
	run, err := l.fakeLog.Read(offset, nil, maxBytes)
	for i := 0; i < 3 && len(run) > 0 && err == nil; i++ {
		var b []byte
		_, b, run, err = batch.Cut(run)
		buf = append(buf, b...)
	}
	return buf, err
}

func TestOutBatchSpansSeveralReads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := startDrainOf(t, segmentedLog{newFakeLog(t, 0, 50)}, newFakeState(nil), ProducerSession{}, Config{Sink: mergingSink(64 << 10)})
		wantRanges(t, "of 17 reads", b.respondAll(), Range{From: 0, To: 500})
	})
}

// A merged batch needs the sender for old records if its first stored batch is old, no matter how new the
// last one is.
func TestOutBatchWithOldAndNewRecordsIsOld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := &fakeLog{fresh: true}
		log.grow(t, 1)
		time.Sleep(2 * OldAfter)
		log.grow(t, 1)
		sink := &fakeSink{traits: Traits{PreferredBytes: 64 << 10, ProducerExpiry: OldAfter}}
		b := startDrainWith(t, log, nil, ProducerSession{}, Config{Sink: sink})
		sent := b.sink.take()
		wantRanges(t, "at the start", sent, Range{From: 0, To: 20})
		if last := sink.opened[len(sink.opened)-1]; !last.Old {
			t.Errorf("the batch was sent after opening %+v, want a sender for old records", last)
		}
		b.respond(sent)
	})
}

// Records linger only once. Otherwise old records would never be sent, because their sender would be closed
// while they linger again.
func TestOldRecordsAreSentAfterLongLinger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const linger = 10 * OldLinger
		sink := &fakeSink{traits: Traits{PreferredBytes: 64 << 10, ProducerExpiry: OldAfter}}
		b := startDrainWith(t, newFakeLog(t, 0, 2), nil, ProducerSession{}, Config{Sink: sink, Linger: linger})
		time.Sleep(linger + time.Second)
		wantRanges(t, "after the wait", b.respondAll(), Range{From: 0, To: 20})
	})
}

func TestLoneSmallBatchIsCompressed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := newFakeLog(t, 0, 0)
		log.append(t, 200, 200, 200, 200, 200) // the same value five times
		b := startDrainWith(t, log, nil, ProducerSession{}, Config{Sink: mergingSink(8 << 10), CodecFor: func(string) metadata.Codec { return metadata.CodecSnappy }})
		sent := b.sink.take()
		wantRanges(t, "at the start", sent, Range{From: 0, To: 5})
		if h, err := batch.ParseHeader(sent[0].b); err != nil || h.Codec() != metadata.CodecSnappy {
			t.Errorf("got codec %s, want snappy; error: %v", h.Codec(), err)
		}
		b.respond(sent)
	})
}
