package drain

import (
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/drain/pace"
	"cistern/bridge/status"
	"cistern/gossip/base/testsize"
)

// These tests run scripted scenarios against the model's broker. The model already checks that nothing is
// lost and that duplicates are reported. The scenarios add what it can't check: that common cases are exact,
// cheap and free of false alarms.

// scenario is a simulation whose steps are scripted by a test.
type scenario struct{ *simulation }

func newScenario(t *testing.T, standalone bool) scenario {
	s := newSimulation(t, 0, mutants{})
	s.plan, s.order = plan{standalone: standalone, shared: true, images: true, losses: true}, OrderStrict
	s.broker.quirks, s.broker.producerTTL = quirks{}, 24*time.Hour
	s.broker.brokerLimits = brokerLimits{stored: map[recordID]int64{}}
	t.Cleanup(s.endAll)
	return scenario{s}
}

// forEachTopology runs a scenario once for a standalone gateway and once for a site.
func forEachTopology(t *testing.T, name string, run func(*testing.T, scenario)) {
	for kind, standalone := range map[string]bool{"standalone": true, "site": false} {
		runInBubble(t, kind+", "+name, func(t *testing.T) { run(t, newScenario(t, standalone)) })
	}
}

// boot stops the running gateway and starts one with a new producer session.
func (s scenario) boot() {
	if n := s.current(); n != nil {
		s.end(n, false)
	}
	s.log.epoch++
	s.sleep(time.Second)
	s.startWithLimit(-1)
}

func (s scenario) publish(records int) {
	s.prepareRecords(records, time.Now().UnixMilli())
	s.log.append(s.t, records, time.Now().UnixMilli())
	s.log.commit()
	s.settle()
}

// drain publishes records and waits until they are acknowledged.
func (s scenario) drain(records int) {
	s.publish(records)
	for s.deliver() > 0 {
	}
}

func (s scenario) setUplink(up bool) {
	s.reject(1 << 30)
	if up {
		s.reject(0)
	}
	s.onBroker((*broker).disconnect)
}

// othersWrite appends batches from other sites.
func (s scenario) othersWrite(bytes int) {
	size := min(bytes, 1<<20)
	s.onBroker(func(br *broker) {
		for ; bytes > 0; bytes -= size {
			br.append(brokerBatch{id: -1, bytes: size, timestamp: time.Now().UnixMilli()}, 70_000)
		}
	})
	s.sleep(time.Second)
}

// backup returns a function that restores the broker to its current state.
func (s scenario) backup() (restore func()) {
	end := s.broker.end
	return func() { s.onBroker(func(br *broker) { br.truncate(end) }) }
}

// stopUntilExpired stops the gateway until the broker has expired its producers.
func (s scenario) stopUntilExpired() {
	s.end(s.current(), false)
	s.sleep(25 * time.Hour)
	s.stepExpire()
}

// finish drains the remaining records, then checks how many arrived twice and how many were reported.
func (s scenario) finish(duplicates, reported int) {
	s.t.Helper()
	err := s.drainRemaining()
	if err == nil {
		err = s.check()
	}
	if err != nil {
		s.t.Error(err)
	}
	if s.duplicates != duplicates || len(s.reported) != reported {
		s.t.Errorf("got %d duplicates and %d reported records, want %d and %d", s.duplicates, len(s.reported), duplicates, reported)
	}
}

const (
	withinShortScan = shortScanBytes / 2
	withinBudget    = MaxScanBytes / 8
	beyondBudget    = 2 * MaxScanBytes
)

// On a large, busy topic, restarts, crashes and outages shorter than a day cause no scans and no reports.
func TestOrdinaryLookupsReadNothing(t *testing.T) {
	forEachTopology(t, "", func(t *testing.T, s scenario) {
		s.othersWrite(beyondBudget)
		s.boot()
		s.drain(10)
		s.publish(5)
		s.cutAfter(s.current(), func() int { return 1 })
		s.end(s.current(), true)
		s.setUplink(false)
		for range 3 {
			s.boot()
			s.publish(10)
			s.othersWrite(beyondBudget)
		}
		s.boot()
		s.setUplink(true)
		s.finish(0, 0)
		if s.broker.fetched > 0 {
			t.Errorf("the lookups have read %d bytes, want none", s.broker.fetched)
		}
	})
}

// A vehicle is offline for days and restarts several times meanwhile. Its topic is large, but not shared. The
// part of the backlog that it has already sent must not keep it from proving that the rest is absent.
func TestOldBacklogFromManyRestartsIsNotReported(t *testing.T) {
	forEachTopology(t, "", func(t *testing.T, s scenario) {
		s.othersWrite(beyondBudget)
		s.broker.inflation = MaxScanBytes
		s.setUplink(false)
		for range 5 {
			s.boot()
			s.publish(10)
			s.stopUntilExpired()
		}
		s.setUplink(true)
		s.boot()
		s.finish(0, 0)
	})
}

// A gateway crashes after sending far more than its stored cursor shows, and the broker lists no producers.
// The scan must read all of the gateway's own batches.
func TestOwnBatchesDoNotSpendTheBudget(t *testing.T) {
	forEachTopology(t, "", func(t *testing.T, s scenario) {
		s.broker.quirks.listsNothing, s.broker.inflation = true, MaxScanBytes
		s.boot()
		for range 10 {
			s.drain(10)
		}
		s.end(s.current(), true)
		s.siteState.lazy = nil
		s.boot()
		s.finish(0, 0)
	})
}

// The response to a batch is lost, and the gateway comes back only after the broker has expired its producer.
func TestBatchInFlightBeforeLongOutage(t *testing.T) {
	for _, c := range []struct {
		arrives       bool
		before, after int // bytes from other sites between the last acknowledgment and that batch, and after it
		reports       int
	}{
		{arrives: true, after: beyondBudget},
		{arrives: false, after: withinShortScan},
		{arrives: false, after: beyondBudget, reports: 5},
		{arrives: true, before: withinBudget},
		{arrives: true, before: beyondBudget},
	} {
		forEachTopology(t, fmt.Sprintf("%+v", c), func(t *testing.T, s scenario) {
			s.boot()
			s.drain(10)
			s.othersWrite(c.before)
			s.publish(5)
			s.reject(1 << 30)
			s.cutAfter(s.current(), func() int { return map[bool]int{true: 1}[c.arrives] })
			s.othersWrite(c.after)
			s.stopUntilExpired()
			s.boot()
			s.publish(20)
			s.finish(0, c.reports)
		})
	}
}

// An outage outlasts the producers on a busy topic. However often the gateway restarts, it reads little. Without a
// restart it knows that it has sent nothing.
func TestLongOutageReadsLittle(t *testing.T) {
	for restarts, reports := range []int{0, 10, 20, 30} {
		forEachTopology(t, fmt.Sprint(restarts, " restarts"), func(t *testing.T, s scenario) {
			s.broker.producerTTL = time.Minute
			s.boot()
			s.drain(10)
			if err := s.current().drainer.Pause(t.Context(), testPartition, true); err != nil {
				t.Fatal(err)
			}
			for i := range restarts + 1 {
				if i > 0 {
					s.boot()
				}
				s.publish(10)
				for range 100 {
					s.othersWrite(50 << 10)
				}
			}
			s.stepExpire()
			s.finish(0, reports)
			if limit := 2*shortScanBytes + 100<<10; s.broker.fetched > limit {
				t.Errorf("the lookups have read %d bytes, want at most %d", s.broker.fetched, limit)
			}
		})
	}
}

// The power fails for days, and the stored cursor is several batches behind. They lie far apart in a busy topic.
func TestSparseBatchesAreFoundByTime(t *testing.T) {
	forEachTopology(t, "", func(t *testing.T, s scenario) {
		s.boot()
		for range 5 {
			s.drain(10)
			s.othersWrite(beyondBudget)
		}
		s.end(s.current(), true)
		s.siteState.lazy = nil
		s.sleep(25 * time.Hour)
		s.stepExpire()
		s.boot()
		s.finish(0, 0)
	})
}

// The power fails for days, just after a batch was sent. Whatever the others' clocks say, it arrives only once. If they
// agree with the gateway's, the lookup does not read what they wrote during the outage.
func TestLastBatchBeforePowerCut(t *testing.T) {
	for _, ahead := range []time.Duration{0, 30 * time.Second, 72 * time.Hour, -72 * time.Hour} {
		forEachTopology(t, ahead.String(), func(t *testing.T, s scenario) {
			othersWrite := func(batches int) {
				s.onBroker(func(br *broker) {
					for range batches {
						br.append(brokerBatch{id: -1, bytes: 50 << 10, timestamp: time.Now().Add(ahead).UnixMilli()}, 100)
					}
				})
				s.sleep(time.Second)
			}
			s.boot()
			s.drain(10)
			othersWrite(30)
			s.drain(10)
			othersWrite(1)
			s.setUplink(false)
			s.publish(5)
			s.end(s.current(), true)
			s.siteState.lazy = nil
			s.sleep(25 * time.Hour)
			othersWrite(1000)
			s.stepExpire()
			s.setUplink(true)
			s.boot()
			s.sleep(time.Second)
			if n := s.broker.fetched; n == 0 || (ahead == 0 && n > 2<<20) {
				t.Errorf("the lookups have read %d bytes", s.broker.fetched)
			}
			s.finish(0, 5)
		})
	}
}

// A disk is restored from an image with a backlog that the original drained a day ago.
func TestImageRestoredAfterProducersExpired(t *testing.T) {
	for _, c := range []struct {
		wasOnline             bool // before the image
		before, during, after int  // bytes from other sites before the records were written, during the outage, and after it
		laterStarts           int  // restarts of the original during the outage
		duplicates, reports   int
	}{
		{},
		{before: beyondBudget, after: withinBudget},
		{after: beyondBudget},
		{during: beyondBudget, duplicates: 200, reports: 200},
		{laterStarts: 2 * maxRanges},
		{wasOnline: true, before: beyondBudget, after: withinBudget},
	} {
		forEachTopology(t, fmt.Sprintf("%+v", c), func(t *testing.T, s scenario) {
			if c.wasOnline {
				s.boot()
				s.drain(10)
			}
			s.othersWrite(c.before)
			s.setUplink(false)
			s.boot()
			s.publish(200)
			s.end(s.current(), false)
			s.stepImage()
			s.othersWrite(c.during)
			for range c.laterStarts {
				s.boot()
				s.publish(1)
			}
			s.setUplink(true)
			s.boot()
			s.drain(30)
			s.sleep(time.Minute)
			s.drain(1)
			s.othersWrite(c.after)
			s.stopUntilExpired()
			s.stepRestoreImage()
			s.finish(c.duplicates, c.reports)
		})
	}
}

// A restored image has a backlog from two sessions, which it can't find upstream. It crashes after resending
// part of the first.
func TestImageCrashesWhileResending(t *testing.T) {
	forEachTopology(t, "", func(t *testing.T, s scenario) {
		s.plan.window = 1
		s.setUplink(false)
		for range 2 {
			s.boot()
			for range 100 {
				s.publish(2)
			}
		}
		s.end(s.current(), false)
		s.stepImage()
		s.othersWrite(beyondBudget)
		s.setUplink(true)
		s.boot()
		s.drain(1)
		s.sleep(time.Minute)
		s.drain(1)
		s.stopUntilExpired()
		s.stepRestoreImage()
		for s.deliver() == 0 { // old records wait for their lease
			s.sleep(time.Second)
		}
		s.end(s.current(), true)
		s.boot()
		s.finish(400, 400)
	})
}

// startResend leaves a gateway partway through resending six unknown records of two sessions, which the upstream
// already has. The first batch is acknowledged and saved, the second is in flight, and five new records wait.
func (s scenario) startResend() {
	connect := func() {
		s.onBroker(func(*broker) { s.current().sink.preferredBytes = 1 }) // so that every gateway sends the same batches
		s.current().view.limit(-1)
		s.setUplink(true)
		for s.deliver() == 0 {
			s.sleep(time.Second)
		}
	}
	s.setUplink(false)
	s.boot()
	s.publish(2)
	s.publish(2)
	s.boot()
	s.publish(2)
	s.stepImage()
	s.othersWrite(beyondBudget)
	connect()
	s.drain(1)
	s.stopUntilExpired()
	s.setUplink(false)
	s.stepRestoreImage()
	s.publish(5)
	connect()
	s.sleep(SaveInterval)
}

// An image is taken during a resend. A new leader upstream still knows the next batch and does not store it again, so
// the image later finds nothing after its anchor. It must look for the newer records all the same.
func TestImageTakenWhileResending(t *testing.T) {
	forEachTopology(t, "", func(t *testing.T, s scenario) {
		s.startResend()
		s.stepImage()
		s.onBroker(func(br *broker) { br.truncate(br.end) })
		if err := s.drainRemaining(); err != nil {
			t.Fatal(err)
		}
		s.sleep(8 * 24 * time.Hour)
		s.stepExpire()
		s.onBroker(func(br *broker) { clear(br.entries) }) // leases expire after a week
		s.stepRestoreImage()
		s.finish(6, 6)
	})
}

// A running gateway stores that records are unknown before it resends them. Without a quorum it has to wait.
func TestUnknownEndIsStoredBeforeResend(t *testing.T) {
	for cutOff, want := range map[bool]int64{false: 15, true: 0} {
		runInBubble(t, fmt.Sprint("cut off: ", cutOff), func(t *testing.T) {
			s := newScenario(t, false)
			s.boot()
			s.drain(10)
			s.publish(5)
			s.setUplink(false)
			s.othersWrite(beyondBudget)
			s.onBroker(func(br *broker) { clear(br.ids) })
			if cutOff {
				s.current().fence()
			}
			s.setUplink(true)
			s.sleep(MaxBackoff)
			if r, err := decodeCheckpoint(s.siteState.durable); err != nil || r.UnknownEnd != want {
				t.Errorf("got UnknownEnd %d and error %v, want %d", r.UnknownEnd, err, want)
			}
			if resent := s.deliver() > 0; resent == cutOff {
				t.Errorf("got resent %t, want %t", resent, !cutOff)
			}
		})
	}
}

// As in TestImageTakenWhileResending, but a gateway without a quorum is the first to find the records unknown. If it
// resent some, its successor would continue after them, and never learn that the rest is unknown.
func TestImageTakenAfterCutOffLookup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScenario(t, false)
		connect := func() {
			s.onBroker(func(*broker) { s.gateways[0].sink.preferredBytes = 1 }) // so that every gateway sends the same batches
			s.setUplink(true)
			s.sleep(MaxBackoff)
			s.deliver()
		}
		s.setUplink(false)
		s.boot()
		for range 4 {
			s.publish(2)
		}
		connect()
		s.sleep(SaveInterval)
		s.othersWrite(beyondBudget)
		s.reject(1 << 30)
		s.cutAfter(s.current(), func() int { return 3 })
		s.onBroker(func(br *broker) { clear(br.ids) })
		s.current().fence()
		connect()
		s.setUplink(false)
		s.endAll()

		s.boot()
		s.publish(5)
		connect()
		s.sleep(SaveInterval)
		s.stepImage()
		s.onBroker(func(br *broker) { br.truncate(br.end) })
		if err := s.drainRemaining(); err != nil {
			t.Fatal(err)
		}
		s.sleep(25 * time.Hour)
		s.stepExpire()
		s.stepRestoreImage()
		s.finish(6, 6)
	})
}

// A mere restart during a resend casts no doubt on the newer records, even on a busy topic.
func TestRestartWhileResending(t *testing.T) {
	forEachTopology(t, "", func(t *testing.T, s scenario) {
		s.startResend()
		s.setUplink(false)
		s.othersWrite(beyondBudget)
		s.boot()
		fetched := s.broker.fetched
		s.finish(6, 6)
		if n := s.broker.fetched - fetched; n > 0 {
			t.Errorf("the lookups have read %d bytes, want none", n)
		}
	})
}

// The upstream is restored from a backup. Since then, the gateway has had more sessions than it keeps
// producer IDs for.
func TestUpstreamRestoredAfterManySessions(t *testing.T) {
	testsize.SkipIfShort(t)
	for _, c := range []struct {
		before, after       int  // sessions before and after the backup, not counting the first
		crashes             bool // so that the next gateway gets the position from the broker
		others              int  // bytes from other sites before the backup
		duplicates, reports int
	}{
		{after: 2, crashes: true, others: beyondBudget},
		{after: 20},
		{after: 4 * MaxDrained, crashes: true, others: beyondBudget},
		{before: MaxDrained, after: 2},
		{before: 1, after: 2 * MaxDrained, duplicates: 10, reports: 30},
	} {
		forEachTopology(t, fmt.Sprintf("%+v", c), func(t *testing.T, s scenario) {
			sessions := func(n int) {
				for range n {
					if c.crashes {
						s.end(s.current(), true)
					}
					s.boot()
					s.drain(10)
				}
			}
			s.boot()
			s.drain(1000)
			sessions(c.before)
			s.othersWrite(c.others)
			restore := s.backup()
			sessions(c.after)
			restore()
			s.finish(c.duplicates, c.reports)
		})
	}
}

// The backup is so old that the broker has expired the producer, so the gateway has to scan for its last
// record.
func TestUpstreamRestoredFromOldBackup(t *testing.T) {
	for _, c := range []struct{ others, duplicates, reports int }{
		{others: withinBudget},
		{others: beyondBudget, duplicates: 100, reports: 110},
	} {
		forEachTopology(t, fmt.Sprintf("%+v", c), func(t *testing.T, s scenario) {
			s.boot()
			s.drain(100)
			s.othersWrite(c.others)
			restore := s.backup()
			s.drain(10)
			s.stopUntilExpired()
			restore()
			s.stepExpire()
			s.boot()
			s.finish(c.duplicates, c.reports)
		})
	}
}

// After a restore, a producer without an ID has refilled the partition. The gateway must notice no matter
// which features the broker lacks, and reports records only if it can't identify its own batches.
func TestUpstreamRestoredAtLimitedBroker(t *testing.T) {
	for _, c := range []struct {
		quirks
		duplicates, reports int
	}{
		{quirks: quirks{cannotList: true}},
		{quirks: quirks{listsNothing: true}},
		{quirks: quirks{cannotList: true, dropsIDs: true}, reports: 310}, // the broker happens to recognize the repeated batch
		{quirks: quirks{deniesRead: true}, duplicates: 100, reports: 310},
	} {
		forEachTopology(t, fmt.Sprintf("%+v", c), func(t *testing.T, s scenario) {
			s.broker.quirks = c.quirks
			s.boot()
			s.drain(100)
			restore := s.backup()
			s.drain(200)
			restore()
			s.othersWrite(1)
			s.publish(10)
			s.finish(c.duplicates, c.reports)
		})
	}
}

// After a restore, a producer without an ID has refilled the partition. The gateway can't compare that record with its
// own, which is damaged on disk, so it has no proof that the broker still has its records.
func TestUpstreamRestoredWhileLastRecordIsDamaged(t *testing.T) {
	for _, q := range []quirks{{}, {listsNothing: true}, {cannotList: true}, {cannotList: true, dropsIDs: true}} {
		for _, onReplica := range []bool{true, false} {
			forEachTopology(t, fmt.Sprintf("%+v, on a replica: %t", q, onReplica), func(t *testing.T, s scenario) {
				s.broker.quirks = q
				s.boot()
				restore := s.backup()
				s.drain(10)
				s.drain(10)
				s.log.batches[1].lost, s.log.batches[1].onReplica = true, onReplica
				if !onReplica {
					s.noteGone(s.log.batches[1], s.savedOffset())
				}
				restore()
				s.othersWrite(1)
				s.publish(10)
				if err := errors.Join(s.drainRemaining(), s.check()); err != nil {
					t.Error(err)
				}
			})
		}
	}
}

// A broker without DescribeProducers still checks the sequence numbers of recent records, so a restart is not
// worth a long scan.
func TestRecentRecordsGetShortScan(t *testing.T) {
	forEachTopology(t, "", func(t *testing.T, s scenario) {
		s.broker.quirks.cannotList = true
		s.setUplink(false)
		s.boot()
		s.publish(100)
		s.othersWrite(beyondBudget)
		s.boot()
		s.finish(0, 0)
		if s.broker.fetched > shortScanBytes+1<<20 { // a fetch returns a whole batch
			t.Errorf("the lookups have read %d bytes, want about %d", s.broker.fetched, shortScanBytes)
		}
	})
}

// On a metered link, a scan waits for the schedule and leaves most of the daily budget for records.
func TestScanRespectsLimiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const daily = 16 << 20
		s := newScenario(t, true)
		s.setUplink(false)
		s.boot()
		s.publish(100)
		s.othersWrite(beyondBudget)
		s.stopUntilExpired()
		window, err := pace.ParseWindow("03:00-05:00")
		if err != nil {
			t.Fatal(err)
		}
		now := func() time.Time { return time.Now().UTC().AddDate(30, 0, 0) } // a clock that has been set
		s.limiter = pace.New(pace.Config{DailyBytes: daily, Schedule: []pace.Window{window}, Now: now, Uplink: func() (time.Time, bool) { return time.Now(), true }})
		defer s.limiter.Close()
		s.setUplink(true)
		s.boot()
		s.sleep(time.Hour)
		s.broker.mu.Lock()
		fetched := s.broker.fetched
		s.broker.mu.Unlock()
		if state := s.current().drainer.Status().Partitions[0].State; fetched > 0 || state != status.DrainPaced {
			t.Errorf("outside the schedule: got state %s after %d bytes, want %s and none", state, fetched, status.DrainPaced)
		}
		s.sleep(time.Hour)
		s.finish(0, 100)
		if s.broker.fetched > daily/3 {
			t.Errorf("the lookups have read %d bytes of a daily budget of %d", s.broker.fetched, daily)
		}
	})
}

// After a restore, compaction has removed what another site wrote in place of the last acknowledged batch.
func TestUpstreamRestoredAndCompacted(t *testing.T) {
	forEachTopology(t, "", func(t *testing.T, s scenario) {
		s.boot()
		s.drain(100)
		restore := s.backup()
		s.drain(200)
		s.stopUntilExpired()
		restore()
		s.stepExpire()
		s.othersWrite(2 << 20)
		s.broker.log[1].compacted = true
		s.boot()
		s.finish(0, 200)
	})
}

// A skip covers records, not offsets. After an unclean election, other records have some of those offsets.
func TestSkipDoesNotSurviveUncleanElection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScenario(t, false)
		s.setUplink(false)
		s.boot()
		s.publish(5)
		s.publish(5)
		s.boot()
		s.skipTo(10)
		s.endAll()
		s.electUnclean(5)
		s.publish(8)
		s.boot()
		if err := errors.Join(s.drainRemaining(), s.check()); err != nil {
			t.Error(err)
		}
	})
}

// The last batch before a crash arrives after the next lookup. A gap within that batch must not cause the rest of it
// to be sent under a new producer ID.
func TestGapNeedsLookupAfterLateRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScenario(t, false)
		s.boot()
		s.drain(5)
		s.publish(5)
		s.publish(5)
		s.endAll()
		s.startWithLimit(5) // its attempt has nothing to send yet
		s.deliver()
		s.sleep(2 * QuietTime)
		s.log.drop(10)
		s.current().view.limit(-1)
		s.settle()
		if err := errors.Join(s.drainRemaining(), s.check()); err != nil {
			t.Error(err)
		}
	})
}

// The status has to tell a cursor that is merely old from one that the upstream has set back.
func TestStaleAndRewoundCursors(t *testing.T) {
	forEachTopology(t, "", func(t *testing.T, s scenario) {
		want := func(when string, bound, rewound bool) {
			t.Helper()
			g := s.current()
			if b, r := g.drainer.Status().Partitions[0].LagIsBound, IsRewound(g.Get("")); b != bound || r != rewound {
				t.Errorf("%s: got LagIsBound %t and IsRewound %t, want %t and %t", when, b, r, bound, rewound)
			}
		}
		restore := s.backup()
		s.boot()
		s.drain(10)
		s.end(s.current(), true)
		s.setUplink(false)
		s.boot()
		want("after a crash", true, false)
		s.setUplink(true)
		s.sleep(MaxBackoff)
		want("after the lookup", false, false)
		restore()
		s.boot()
		want("while resending", false, true)
	})
}

// The broker does not know the producer, but a new leader lists it, so the flow keeps its ID. Then that one forgets it too.
func TestProducerIsForgottenRepeatedly(t *testing.T) {
	for times := 1; times <= 3; times++ {
		runInBubble(t, fmt.Sprint(times, " new leaders"), func(t *testing.T) {
			s := newScenario(t, true)
			s.broker.quirks.rejectsUnknown = true
			forget := func() {
				s.onBroker(func(br *broker) { clear(br.ids) })
				for s.deliver() == 0 {
					s.sleep(time.Second)
				}
			}
			s.boot()
			s.drain(10)
			s.publish(5)
			for range times {
				forget()
				s.onBroker(func(br *broker) { br.truncate(br.end) })
				s.current().drainer.RetryNow()
				s.settle()
			}
			forget()
			if p := s.current().drainer.Status().Partitions[0]; times == 1 && p.State != status.DrainRetrying {
				t.Errorf("got state %s before a new producer ID was tried, want %s", p.State, status.DrainRetrying)
			}
			s.finish(0, 0)
		})
	}
}

// loseResponses lets the batches in flight arrive and breaks the connection. After meanwhile, the gateway takes its
// position from the producer list, and goes offline.
func (s scenario) loseResponses(meanwhile func()) {
	s.reject(1 << 30)
	s.cutAfter(s.current(), func() int { return MaxInFlight })
	meanwhile()
	s.reject(0)
	s.sleep(MaxBackoff)
	s.end(s.current(), false)
}

// A broker that hides its log end lists a batch and loses it in a failover. Retention has passed the offset at which
// the flow started, but there are signs that it has not deleted that batch.
func TestListedBatchIsLost(t *testing.T) {
	for name, c := range map[string]struct{ othersAhead, offline time.Duration }{
		"the producer can't have expired": {othersAhead: time.Minute},
		"older records remain":            {othersAhead: -time.Minute, offline: 25 * time.Hour},
	} {
		forEachTopology(t, name, func(t *testing.T, s scenario) {
			s.broker.quirks.hidesLogEnd = true
			s.boot()
			s.publish(5)
			s.onBroker(func(br *broker) {
				for range 2 {
					br.append(brokerBatch{id: -1, bytes: 100, timestamp: time.Now().Add(c.othersAhead).UnixMilli()}, 10)
				}
				br.start, br.lagging = 10, true
			})
			s.loseResponses(func() {})
			s.onBroker(func(br *broker) { br.truncate(br.hw) })
			s.sleep(c.offline)
			s.finish(0, 5)
		})
	}
	forEachTopology(t, "there was no room below the high watermark", func(t *testing.T, s scenario) {
		s.broker.quirks.hidesLogEnd = true
		s.boot()
		s.drain(10)
		s.publish(5)
		s.publish(5)
		s.loseResponses(func() { s.onBroker(func(br *broker) { br.hw = 15 }) })
		s.onBroker(func(br *broker) { br.truncate(br.hw) })
		s.othersWrite(1)
		s.sleep(8 * 24 * time.Hour)
		s.stepExpire()
		s.onBroker(func(br *broker) { br.start = br.end })
		s.finish(15, 20)
	})
	forEachTopology(t, "a lease repeats the listed position", func(t *testing.T, s scenario) {
		s.broker.quirks.hidesLogEnd, s.broker.lagging = true, true
		s.broker.producerTTL = time.Minute
		s.setUplink(false)
		s.boot()
		s.onBroker(func(*broker) { s.current().sink.preferredBytes = 1 })
		s.publish(5)
		s.publish(5)
		s.sleep(time.Minute)
		s.setUplink(true)
		s.sleep(2 * MaxBackoff) // includes the wait for the lease
		s.cutAfter(s.current(), func() int { return 1 })
		s.sleep(time.Minute)
		s.endAll()
		s.onBroker(func(br *broker) { br.truncate(br.hw) })
		s.othersWrite(1)
		s.onBroker(func(br *broker) { br.start = br.end })
		s.finish(0, 10)
	})
}

// A quiet partition's last position came from Apache Kafka's producer list. Wherever retention stops, nothing is resent.
func TestListedBatchIsDeletedByRetention(t *testing.T) {
	const week = 7 * 24 * time.Hour
	for _, c := range []struct {
		retention time.Duration
		others    int // batches of other sites before the listed one, and again after it
		deleted   int // batches
	}{
		{week, 0, 1}, {week, 0, 2}, {time.Hour, 0, 2},
		{week, 2, 2}, {week, 2, 3}, {week, 2, 4}, {week, 2, 5}, {week, 2, 6}, {time.Hour, 2, 6},
	} {
		forEachTopology(t, fmt.Sprintf("%+v", c), func(t *testing.T, s scenario) {
			s.boot()
			s.drain(10)
			s.othersWrite(c.others << 20)
			s.publish(5)
			s.loseResponses(func() { s.othersWrite(c.others << 20) })
			s.sleep(c.retention)
			s.onBroker(func(br *broker) {
				br.start = br.log[c.deleted-1].end
				clear(br.ids)
			})
			s.finish(0, 0)
		})
	}
	forEachTopology(t, "the batch remains, far into a busy topic", func(t *testing.T, s scenario) {
		s.boot()
		s.drain(10)
		s.othersWrite(beyondBudget)
		s.publish(5)
		s.loseResponses(func() {})
		s.sleep(25 * time.Hour)
		s.stepExpire()
		s.onBroker(func(br *broker) { br.start = br.log[1].end })
		s.finish(0, 0)
	})
}

// Two batches from before a crash arrive after the next lookup. The acknowledgment of the first one's retry does not
// show that the second is absent.
func TestLateBatchesStayInDoubt(t *testing.T) {
	forEachTopology(t, "", func(t *testing.T, s scenario) {
		s.boot()
		s.drain(5)
		s.publish(5)
		s.publish(5)
		s.endAll()
		s.startWithLimit(10)
		s.deliver()
		if err := s.current().drainer.Pause(t.Context(), testPartition, true); err != nil { // so that a lookup comes next
			t.Fatal(err)
		}
		s.plan.earlyExpiry = true
		s.stepBrokerRestart()
		s.finish(0, 0)
	})
}

// A broker that hides its log end lists the unreplicated batches of more producer sessions than a checkpoint has ranges,
// and then loses them all. None of those ranges can vouch for another.
func TestManyListedBatchesAreLost(t *testing.T) {
	forEachTopology(t, "", func(t *testing.T, s scenario) {
		s.broker.quirks.hidesLogEnd = true
		s.broker.lagging = true
		for range MaxDrained + 3 {
			s.boot()
			s.publish(1)
			s.deliver()
			s.endAll()
		}
		s.onBroker(func(br *broker) { br.truncate(br.hw) })
		s.finish(0, 0)
	})
}

// A new leader looks up its position, and then waits a day for the high watermark. Meanwhile the previous one sends the
// backlog, and the broker forgets its producer. The records get new timestamps, so their age does not reveal that.
func TestLookupOutlastsProducer(t *testing.T) {
	for _, q := range []quirks{{}, {listsNothing: true}} { // it waits after the lookup, or within it
		runInBubble(t, fmt.Sprintf("%+v", q), func(t *testing.T) {
			s := newScenario(t, false)
			s.broker.quirks = q
			s.broker.brokerLimits.age, s.broker.brokerLimits.reported = time.Hour, true
			s.boot()
			s.drain(10)
			s.publish(10)
			previous := s.current()
			previous.fence()
			s.log.epoch++
			s.startWithLimit(10)
			s.deliver()
			s.end(previous, true)
			s.sleep(25 * time.Hour)
			s.stepExpire()
			s.current().view.limit(-1)
			s.deliver()
			s.finish(0, 0)
		})
	}
}

// A topic is recreated after a record was dead-lettered. That record is not the topic's loss, so it is not queued again,
// and the records after it keep the producer ID that an image of the disk derives.
func TestTopicRecreatedAfterDeadLetter(t *testing.T) {
	for _, c := range []struct {
		rejected  []int64
		isDrained bool // the records' producer session has ended by then
	}{
		{rejected: []int64{5}},
		{rejected: []int64{5}, isDrained: true},
		{rejected: []int64{0, 4, 5, 9}},
		{rejected: []int64{0, 4, 5, 9}, isDrained: true},
	} {
		forEachTopology(t, fmt.Sprintf("%+v", c), func(t *testing.T, s scenario) {
			for _, offset := range c.rejected {
				r := recordID{s.log.history, offset}
				s.broker.poison[r], s.missing[r] = "INVALID_RECORD", true
			}
			drainAll := func() {
				if err := s.drainRemaining(); err != nil {
					t.Fatal(err)
				}
			}
			s.setUplink(false)
			s.boot()
			s.publish(10)
			s.stepImage()
			s.setUplink(true)
			for range 30 {
				s.sleep(MaxBackoff)
				s.deliver()
			}
			if c.isDrained {
				s.boot()
			}
			s.onBroker(func(br *broker) { br.topics++; br.truncate(0) })
			s.publish(1)
			drainAll()
			if r, _ := decodeCheckpoint(s.siteState.durable); r.Counts.DeadLettered.Records != int64(len(c.rejected)) {
				t.Errorf("got %d dead letters, want %d", r.Counts.DeadLettered.Records, len(c.rejected))
			}
			s.stepRestoreImage()
			s.finish(0, 0)
		})
	}
}

// A gateway resends unknown records, and the broker acknowledges them as duplicates of a batch that lies before the cursor's
// upstream offset. Retention deletes them before the position is saved. The next scan misses them, but they are not lost.
func TestDeletedRecordsWereUnknown(t *testing.T) {
	forEachTopology(t, "", func(t *testing.T, s scenario) {
		s.broker.quirks.deniesRead, s.log.keepsUndrained = true, true
		s.boot()
		s.publish(10)
		s.cutAfter(s.current(), func() int { return 1 })
		for _, s.topic = range []int{1, 0} { // the flow returns with its producer ID, since the other topic has stored nothing
			s.endAll()
			s.onBroker((*broker).disconnect)
			s.startWithLimit(-1)
			s.sleep(QuietTime + MaxBackoff)
		}
		s.deliver()
		s.stepRetention()
		if s.log.start != 10 {
			t.Fatalf("the log starts at offset %d, want 10", s.log.start)
		}
		s.endAll()
		s.siteState.lazy = nil
		s.publish(5)
		s.boot()
		if err := s.drainRemaining(); err != nil {
			t.Fatal(err)
		}
		if r, _ := decodeCheckpoint(s.siteState.durable); r.Counts.Gaps.Records > 0 {
			t.Errorf("%d records count as missed, want none", r.Counts.Gaps.Records)
		}
	})
}

// Records that retention has deleted before they were sent are counted, even if the topic is recreated meanwhile.
func TestTopicRecreatedAfterGap(t *testing.T) {
	forEachTopology(t, "", func(t *testing.T, s scenario) {
		s.boot()
		s.drain(10)
		s.setUplink(false)
		s.publish(10)
		s.publish(10)
		s.dropBelow(20)
		s.lose(true)
		s.finishWith(func(offset int64, _ string) bool { return offset >= 20 })
	})
}

// A recreated topic does not receive the records that an operator has skipped.
func TestTopicRecreatedAfterSkip(t *testing.T) {
	forEachTopology(t, "", func(t *testing.T, s scenario) {
		s.boot()
		s.drain(10)
		s.setUplink(false)
		s.publish(20)
		s.skipTo(20)
		if err := s.drainRemaining(); err != nil {
			t.Fatal(err)
		}
		s.lose(true)
		s.finishWith(func(offset int64, _ string) bool { return offset < 10 || offset >= 20 })
	})
}
