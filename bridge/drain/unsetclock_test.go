package drain

import (
	"context"
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/drain/rebatch"
	"cistern/bridge/record"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// unsetClock is a log whose timestamps are three days early. Only the time of the boot "current" can become known.
type unsetClock struct {
	log          *fakeLog
	right, wrong int64 // the time of all records
	known        atomic.Bool
	counted      atomic.Int64
}

// newUnsetClock returns a log with one record from each of the boots.
func newUnsetClock(t *testing.T, boots ...string) *unsetClock {
	u := &unsetClock{log: &fakeLog{}, right: time.Now().UnixMilli(), wrong: time.Now().Add(-72 * time.Hour).UnixMilli()}
	for _, boot := range boots {
		builder := batch.NewBuilder(metadata.CodecNone)
		builder.MarkClockUnset()
		mark := batch.RecordHeader{Key: batch.HeaderClock, Value: batch.AppendClockMark(nil, boot, 0)}
		_, err := builder.Append(&batch.Record{Timestamp: u.wrong, Headers: []batch.RecordHeader{mark}})
		await.NoError(t, err)
		stored, err := builder.AppendTo(nil, batch.NoProducer)
		await.NoError(t, err)
		batch.Stamp(stored, u.log.hw, 0)
		u.log.batches = append(u.log.batches, stored)
		u.log.hw++
	}
	return u
}

func (u *unsetClock) start(t *testing.T, c Config) *testDrain {
	if c.Sink == nil {
		c.Sink = &fakeSink{traits: Traits{PreferredBytes: 1 << 20}}
	}
	c.Shaper = rebatch.New(rebatch.Config{BootAt: func(boot string) (int64, bool) { return u.right, boot == "current" && u.known.Load() }})
	c.OnRestamped = func(_ metadata.PartitionID, records int64) { u.counted.Add(records) }
	return startDrainWith(t, u.log, nil, ProducerSession{}, c)
}

// check checks that the whole log was sent in one batch, and either corrected, or marked and counted.
func (u *unsetClock) check(t *testing.T, sent []*sentBatch, corrected bool) {
	t.Helper()
	wantBases(t, "in the end", sent, 0)
	timestamp, counted := u.wrong, u.log.HighWatermark()
	if corrected {
		timestamp, counted = u.right, 0
	}
	for _, r := range recordsOf(t, sent[0].b) {
		marked := slices.ContainsFunc(r.Headers, func(h batch.RecordHeader) bool { return h.Key == record.HeaderUncorrected })
		if r.Timestamp != timestamp || marked == corrected {
			t.Errorf("got time %d, marked %v; want %d, %v", r.Timestamp, marked, timestamp, !corrected)
		}
	}
	if got := u.counted.Load(); got != counted {
		t.Errorf("%d records were counted, want %d", got, counted)
	}
}

func TestRecordsWaitForTheTime(t *testing.T) {
	const soon, never = 5*time.Second + time.Millisecond, time.Hour
	for name, tc := range map[string]struct {
		lane                  string
		expected, known, sent time.Duration
	}{
		"the time arrives":         {expected: never, known: soon, sent: soon},
		"the time does not arrive": {expected: soon, known: never, sent: soon},
		"it is always expected":    {expected: never, known: never, sent: maxClockWait},
		"alarms":                   {lane: metadata.AlarmLane, expected: never, known: soon},
	} {
		runInBubble(t, name, func(t *testing.T) {
			u, start := newUnsetClock(t, "current", "current"), time.Now()
			defer time.AfterFunc(tc.known, func() { u.known.Store(true) }).Stop()
			d := u.start(t, Config{LaneFor: func(string) string { return tc.lane }, ExpectsTime: func() bool { return time.Since(start) < tc.expected }})
			if tc.sent > 0 {
				time.Sleep(tc.sent - time.Millisecond)
				wantBases(t, "while waiting", d.sink.take())
				time.Sleep(clockPollInterval)
			}
			u.check(t, d.respondAll(), tc.known <= tc.sent)
		})
	}
}

func TestRecordsOfSetClockDoNotWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d := startDrainWith(t, newFakeLog(t, 0, 1), nil, ProducerSession{}, Config{ExpectsTime: func() bool { return true }})
		wantBases(t, "at once", d.sink.take(), 0)
	})
}

// A bridge delivers no timestamps, so there is nothing to wait for or to warn about.
func TestUntimedUpstreamIgnoresTheClock(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newUnsetClock(t, "current")
		sent := u.start(t, Config{Sink: &fakeSink{traits: Traits{Untimed: true}}, ExpectsTime: func() bool { return true }}).respondAll()
		wantBases(t, "at once", sent, 0)
		if r := recordsOf(t, sent[0].b)[0]; len(r.Headers) != 1 || u.counted.Load() != 0 {
			t.Errorf("got headers %v and %d counted records, want only the clock mark and 0", r.Headers, u.counted.Load())
		}
	})
}

func TestTimeArrivesAtLimiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c Config
		c.Limiter, c.Now = nightLimiter(t)
		u := newUnsetClock(t, "current")
		d := u.start(t, c)
		wantBases(t, "outside the schedule", d.sink.take())
		u.known.Store(true)
		time.Sleep(3 * time.Hour)
		u.check(t, d.respondAll(), true)
	})
}

// The upstream may have stored a batch whose response was lost, and only recognizes it if it has the same records.
func TestUncorrectedBatchIsResentUnchanged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newUnsetClock(t, "previous", "current")
		d := u.start(t, Config{})
		first := d.sink.take()
		u.check(t, first, false)
		u.known.Store(true)
		fail(first, errors.New("timeout"))
		time.Sleep(time.Minute)
		u.check(t, d.respondAll(), false)
	})
}

// oneRecord is a Reader for a partition with a single record, which has the given timestamp.
type oneRecord struct {
	fakeReader
	timestamp int64
}

func (r oneRecord) OffsetForTime(_ context.Context, timestamp int64) (int64, error) {
	if timestamp > r.timestamp {
		return 1, nil
	}
	return 0, nil
}

// A lookup must find a record that was sent before the time of its boot was known.
func TestScanIncludesUncorrectedRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		u := newUnsetClock(t, "current")
		u.known.Store(true)
		d := u.start(t, Config{})
		d.respondAll()
		l := lookup{partition: d.partitions[testPartition], up: Upstream{Reader: oneRecord{timestamp: u.wrong}}, end: 1}
		if floor, _, err := l.scanFloor(t.Context(), 0); floor != 0 || err != nil {
			t.Errorf("the scan starts at offset %d (%v), want 0", floor, err)
		}
	})
}

// undatedLog is a log whose first batch proves to have expired at a certain time.
type undatedLog struct {
	*fakeLog
	datedAt time.Time
}

func (l undatedLog) Expire(int64) bool {
	if time.Now().Before(l.datedAt) {
		return true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.start = batch.EndOffset(l.batches[0])
	return false
}

func TestRecordsThatMayHaveExpiredWaitForTheTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		log := undatedLog{newFakeLog(t, 0, 2), time.Now().Add(5 * time.Second)}
		d := startDrainOf(t, log, newFakeState(nil), ProducerSession{}, Config{ExpectsTime: func() bool { return true }})
		time.Sleep(10 * time.Second)
		wantBases(t, "once the time is known", d.sink.take(), batch.EndOffset(log.batches[0]))
	})
}

func TestRecordsExpireAtLimiter(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c Config
		c.Limiter, c.Now = nightLimiter(t)
		log := newFakeLog(t, 0, 2)
		d := startDrainWith(t, log, nil, ProducerSession{}, c)
		wantBases(t, "outside the schedule", d.sink.take())
		undatedLog{fakeLog: log}.Expire(0)
		time.Sleep(3 * time.Hour)
		wantBases(t, "within the schedule", d.sink.take(), log.StartOffset())
	})
}
