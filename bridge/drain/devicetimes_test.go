package drain

import (
	"testing"
	"time"

	"cistern/segstore/batch"
)

// withDeviceTimes is like forEachTopology, for a stream that takes its times from the payloads. The gateway has not started.
func withDeviceTimes(t *testing.T, name string, run func(*testing.T, scenario)) {
	forEachTopology(t, name, func(t *testing.T, s scenario) {
		s.useDeviceTimes(0)
		run(t, s)
	})
}

func TestBackdatedBatchesArriveOnce(t *testing.T) {
	for _, step := range deviceSteps {
		withDeviceTimes(t, step.name, func(_ *testing.T, s scenario) {
			s.boot()
			s.drain(10)
			step.do(s.simulation)
			s.finish(0, 0)
		})
	}
}

// Without the permission to read, the gateway relies on the broker's sequence check, unless a device may have defeated it.
func TestBackdatedBatchIsReportedWithoutRead(t *testing.T) {
	for _, next := range []string{"/t", ""} {
		withDeviceTimes(t, "the pointer after the crash is "+next, func(t *testing.T, s scenario) {
			s.broker.quirks.deniesRead = true
			s.boot()
			s.drain(10)
			s.log.devices.pointers = []string{next}
			s.stepCrashAfterBackdated()
			if err := s.drainRemaining(); err != nil {
				t.Fatal(err)
			}
			if err := s.check(); err != nil || len(s.reported) == 0 {
				t.Errorf("got %d reported records and the error %v, want some and none", len(s.reported), err)
			}
		})
	}
	withDeviceTimes(t, "prompt", func(_ *testing.T, s scenario) {
		s.broker.quirks.deniesRead = true
		s.boot()
		s.trickleFrom(9 * time.Second)
		s.cutAfter(s.current(), func() int { return 1 })
		s.finish(0, 0)
	})
}

// An image does not know how far its original has backdated records since.
func TestImageFindsBackdatedRecords(t *testing.T) {
	for name, behind := range map[string][2]time.Duration{"in its backlog": {expired, expired}, "after its backlog": {0, expired}} {
		withDeviceTimes(t, name, func(_ *testing.T, s scenario) {
			s.onBroker(func(br *broker) {
				br.append(brokerBatch{id: 1 << 40, bytes: 100, timestamp: time.Now().Add(-40 * time.Hour).UnixMilli()}, 1)
			})
			s.setUplink(false)
			s.boot()
			s.trickleFrom(behind[0])
			s.stepImage()
			s.setUplink(true)
			s.catchUp()
			s.trickleFrom(behind[1])
			s.catchUp()
			s.onBroker(func(br *broker) { br.forget(func(p *producer) bool { return p.recent[0].records != nil }) })
			s.stepRestoreImage()
			s.finish(0, 0)
		})
	}
}

// A device's time points to the start of the topic. The records of a gateway that has restarted twice during an outage are
// still known to be absent.
func TestRestartsDuringOutageRaiseNoAlarm(t *testing.T) {
	withDeviceTimes(t, "", func(_ *testing.T, s scenario) {
		s.broker.inflation = shortScanBytes / 4
		s.boot()
		for range 40 {
			s.drain(1)
		}
		s.setUplink(false)
		s.boot()
		s.trickleFrom(400 * day)
		s.boot()
		s.setUplink(true)
		s.finish(0, 0)
	})
}

func TestWrongClockHoldsNothingUp(t *testing.T) {
	withDeviceTimes(t, "", func(t *testing.T, s scenario) {
		s.boot()
		start := time.Now()
		for _, behind := range clockErrors {
			for _, behind := range []time.Duration{behind, 0} {
				s.trickleFrom(behind)
				s.deliver()
				if cursor, _ := s.current().drainer.Cursor(testPartition); cursor != s.log.hw {
					t.Fatalf("a clock is behind by %s: the cursor is at %d after one round trip, want %d", behind, cursor, s.log.hw)
				}
			}
		}
		if took := time.Since(start); took > time.Second || len(s.broker.entries) > 0 {
			t.Errorf("it took %s and %d leases, want no wait and none", took, len(s.broker.entries))
		}
		s.finish(0, 0)
	})
}

// mustFlow checks that a record with a correct time arrives after one round trip.
func (s scenario) mustFlow(when string) {
	s.t.Helper()
	s.trickleFrom(0)
	for s.deliver() > 0 {
	}
	if cursor, _ := s.current().drainer.Cursor(testPartition); cursor != s.log.hw {
		s.t.Errorf("%s: the cursor is at %d without a wait, want %d", when, cursor, s.log.hw)
	}
}

func TestOldTimesHaveNoLastingCost(t *testing.T) {
	withDeviceTimes(t, "a burst", func(_ *testing.T, s scenario) {
		s.boot()
		s.current().sink.preferredBytes = 1
		for range 5 {
			s.publishFrom(expired)
		}
		s.mustFlow("after a burst")
		s.finish(0, 0)
	})
	withDeviceTimes(t, "restarts during an outage", func(t *testing.T, s scenario) {
		s.setUplink(false)
		for range 3 {
			s.boot()
			s.trickleFrom(expired)
		}
		s.boot()
		s.setUplink(true)
		s.finish(0, 0)
		if n := len(s.broker.entries); n > 0 {
			t.Errorf("got %d leases, want none", n)
		}
	})
	runInBubble(t, "the drain moves within a producer session", func(t *testing.T) {
		s := newScenario(t, false)
		s.useDeviceTimes(0)
		s.boot()
		s.trickleFrom(expired)
		s.deliver()
		for epoch := int32(-1); epoch != s.log.epoch; { // most starts begin a new session
			s.mustFlow("before the move")
			s.trickleFrom(expired)
			s.endAll()
			epoch = s.log.epoch
			s.startWithLimit(-1)
			s.catchUp()
			s.sleep(contestedFor)
		}
		s.mustFlow("after the move")
		s.finish(0, 0)
	})
	withDeviceTimes(t, "without the permission to read", func(_ *testing.T, s scenario) {
		s.broker.quirks.deniesRead = true
		s.boot()
		s.trickleFrom(expired)
		for range 5 {
			s.mustFlow("later")
			s.sleep(backdatingTTL / 3)
		}
		s.trickleFrom(0)
		s.cutAfter(s.current(), func() int { return 1 })
		s.finish(0, 0)
	})
}

// Each change of the bound costs a synced write, which wears an SD card.
func TestSteadyDevicesLeaveTheBoundAlone(t *testing.T) {
	for _, behind := range []time.Duration{0, 100 * time.Millisecond, 6 * time.Hour} {
		withDeviceTimes(t, behind.String(), func(t *testing.T, s scenario) {
			s.boot()
			s.trickleFrom(expired)
			bounds := map[backdating]bool{}
			for range 40 {
				s.deliver()
				s.sleep(backdatingTTL / 8)
				s.trickleFrom(behind)
				stored, err := decodeCheckpoint(s.siteState.durable)
				if err != nil {
					t.Fatal(err)
				}
				bounds[stored.Backdating] = true
			}
			if len(bounds) != 2 {
				t.Errorf("got the bounds %+v, want that of the first record, and one lower", bounds)
			}
		})
	}
}

// Kafka counts retention from the timestamp, so a device must not be able to claim one that is about to expire.
func TestDeviceTimeLeavesRoomBeforeRetention(t *testing.T) {
	const retention = 7 * day
	for behind, isKept := range map[time.Duration]bool{6 * time.Hour: true, 6 * day: true, retention - time.Minute: false, 400 * day: false} {
		withDeviceTimes(t, behind.String(), func(t *testing.T, s scenario) {
			s.broker.brokerLimits.age = retention
			s.broker.brokerLimits.reported = true
			s.boot()
			s.trickleFrom(behind)
			s.deliver()
			want := time.Duration(0)
			if isKept {
				want = behind
			}
			if age := time.Since(time.UnixMilli(s.broker.log[0].timestamp)).Round(time.Second); age != want {
				t.Errorf("the record is %s old in Kafka, want %s", age, want)
			}
			s.finish(0, 0)
		})
	}
}

func TestIgnoredTimesAreCounted(t *testing.T) {
	withDeviceTimes(t, "", func(t *testing.T, s scenario) {
		s.boot()
		drainer := s.current().drainer
		s.trickleFrom(0)
		s.deliver()
		good := s.log.hw
		s.trickleFrom(-2 * day)
		s.cutAfter(s.current(), func() int { return 0 }) // a batch that is sent again counts once
		s.catchUp()
		want := s.log.hw - good
		bad, _ := batch.RecordAt(s.log.batches[1].b, good)
		got := drainer.IgnoredTimes()
		if len(got) != 1 || got[0].Records != want || got[0].Example.Topic != string(bad.Key) {
			t.Fatalf("got %+v, want %d records, and the topic %s", got, want, bad.Key)
		}
		s.sleep(IgnoredTimesTTL)
		if got := drainer.IgnoredTimes(); len(got) > 0 {
			t.Errorf("after a day: got %+v, want none", got)
		}
		if total := drainer.Status().Partitions[0].TimeIgnored; total != want {
			t.Errorf("the total is %d, want %d", total, want)
		}
	})
}
