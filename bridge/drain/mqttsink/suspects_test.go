package mqttsink

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/drain"
	"cistern/gossip/metadata"
)

var (
	partition      = metadata.PartitionID{Stream: "s"}
	otherPartition = metadata.PartitionID{Stream: "s", Partition: 1}
)

// A record that fails on its own counts as rejected after PoisonFailures and PoisonTime, if the broker
// accepts other records in between. If the broker accepts none, it only counts as rejected after PoisonTimeout.
func TestRejectedAfterFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := suspects{minTime: PoisonTime}
		addFailure := func(offset int64) bool {
			time.Sleep(10 * time.Second)
			_, rejected := errors.AsType[*drain.Error](s.addFailure(partition, offset, false, "REASON", errors.New("no reason")))
			return rejected
		}
		rejectedAfter := func(offset int64, between func()) time.Duration {
			began := time.Now()
			for !addFailure(offset) {
				between()
			}
			if !addFailure(offset) {
				t.Error("the record no longer counts as rejected after the drain resent it")
			}
			return time.Since(began)
		}
		for i := range int64(3 * PoisonFailures) {
			s.arrived(otherPartition, i, true)
			if addFailure(i) {
				t.Errorf("record %d counts as rejected after one failure", i)
			}
		}
		for range 3 {
			for range PoisonFailures - 1 {
				s.arrived(otherPartition, 1, true)
				if addFailure(100) {
					t.Errorf("the record counts as rejected after fewer than %d failures", PoisonFailures)
				}
			}
			s.arrived(partition, 100, true)
		}
		s.arrived(otherPartition, 1, true)
		if after := rejectedAfter(200, func() {}); after < PoisonTimeout {
			t.Errorf("the broker accepted no record: rejected after %s, want at least %s", after, PoisonTimeout)
		}
		if after := rejectedAfter(201, func() { s.arrived(partition, 202, false) }); after < PoisonTime || after > 2*PoisonTime+20*time.Second {
			t.Errorf("the broker accepted other records: rejected after %s, want about %s", after, PoisonTime)
		}
	})
}

// Records that were in flight when two consecutive connections closed are sent one at a time until all have
// arrived. Records of other flows, and later records, are still pipelined.
func TestSuspects(t *testing.T) {
	var s suspects
	s.add(partition, 10, 20, false)
	if got, _ := s.mode(partition, 10); got != pipelined {
		t.Errorf("after one connection closed: got mode %d, want %d", got, pipelined)
	}
	s.add(partition, 13, 25, false)
	s.add(otherPartition, 0, 9, true)
	for _, c := range []struct {
		partition metadata.PartitionID
		offset    int64
		want      sendMode
	}{{partition, 9, pipelined}, {partition, 13, isolated}, {partition, 25, isolated}, {partition, 26, pipelined}, {otherPartition, 9, isolated}, {otherPartition, 13, pipelined}} {
		if got, _ := s.mode(c.partition, c.offset); got != c.want {
			t.Errorf("%v, offset %d: got mode %d, want %d", c.partition, c.offset, got, c.want)
		}
	}
	for offset := range int64(26) {
		s.arrived(partition, offset, true)
	}
	if len(s.all) != 1 {
		t.Errorf("%d suspects, want only that of the other partition", len(s.all))
	}
	for i := range int64(2 * maxSuspects) {
		s.add(partition, 100+i, 100+i, false)
	}
	if len(s.all) > maxSuspects {
		t.Errorf("%d suspects, want at most %d", len(s.all), maxSuspects)
	}
}

// After each failure of the suspect, a later record is sent first as a probe. Each probe uses a different
// record, until the broker accepts one. While it accepts none, every other probe is on a topic that has not failed.
func TestProbe(t *testing.T) {
	var s suspects
	const otherTopic = 9
	expect := func(want ...sendMode) {
		t.Helper()
		got, _ := s.mode(partition, 5)
		for i := range int64(len(want)) {
			if i > 0 {
				got, _ = s.modeAfterHeld(partition, 5, 5+i, 5+i != otherTopic)
			}
			if got != want[i] {
				t.Errorf("offset %d: got mode %d, want %d", 5+i, got, want[i])
			}
		}
	}
	failThenExpect := func(want ...sendMode) {
		t.Helper()
		s.addFailure(partition, 5, false, "REASON", errors.New("no reason"))
		expect(want...)
		expect(delayed)
	}
	failThenExpect(held, probe)
	failThenExpect(held, held, held, held, probe)
	failThenExpect(held, held, probe)
	s.arrived(partition, 7, false)
	failThenExpect(held, held, held) // no further record is available
	failThenExpect(held, held, held)
	failThenExpect(held, probe)
	s.arrived(partition, 5, true)
	expect(pipelined)
}
