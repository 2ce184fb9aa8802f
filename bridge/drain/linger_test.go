package drain

import (
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/metadata"
)

// startLingering starts a drain with a linger of one second, and checks that the records 0 to 9 leave at once.
func startLingering(t *testing.T, c Config) (b *testDrain, first []*sentBatch) {
	t.Helper()
	log := &fakeLog{fresh: true}
	log.grow(t, 1)
	if c.Sink == nil {
		c.Sink = mergingSink(64 << 10)
	}
	c.Linger = time.Second
	b = startDrainWith(t, log, nil, ProducerSession{}, c)
	first = b.sink.take()
	wantBases(t, "at the start", first, 0)
	return b, first
}

func TestLingerIsIntervalBetweenRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, first := startLingering(t, Config{})
		b.respond(first)
		for range 2 {
			time.Sleep(400 * time.Millisecond)
			b.log.grow(t, 1)
			wantBases(t, "while it waits", b.sink.take())
		}
		if n := b.Status().BufferBytes; n != 0 {
			t.Errorf("while it waits: %d bytes in use, want 0", n)
		}
		time.Sleep(200 * time.Millisecond)
		wantRanges(t, "a second after the first request", b.respondAll(), Range{From: 10, To: 30})
		time.Sleep(time.Second)
		b.log.grow(t, 1)
		wantBases(t, "after a pause", b.respondAll(), 30)
	})
}

// Records that wait for a long linger must not go on waiting for it after it has been lowered.
func TestSetLinger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, first := startLingering(t, Config{})
		b.respond(first)
		b.SetLinger(10 * time.Minute)
		b.log.grow(t, 1)
		wantBases(t, "the first record after the change", b.respondAll(), 10)
		b.log.grow(t, 1)
		time.Sleep(time.Minute)
		b.SetLinger(10 * time.Minute)
		wantBases(t, "with the longer linger, and after a reload that changes nothing", b.sink.take())

		b.SetLinger(2 * time.Second)
		wantBases(t, "after lowering it", b.respondAll(), 20)
		b.log.grow(t, 1)
		wantBases(t, "within the new interval", b.sink.take())
		time.Sleep(2 * time.Second)
		wantBases(t, "after the new interval", b.respondAll(), 30)
	})
}

func TestRecordsThatDoNotLinger(t *testing.T) {
	for name, test := range map[string]struct {
		config Config
		bytes  int
	}{
		"alarm":           {Config{LaneFor: func(string) string { return metadata.AlarmLane }}, 10},
		"MQTT upstream":   {Config{Sink: &fakeSink{traits: Traits{Unbatched: true, PreferredBytes: 64 << 10}}}, 10},
		"worth a request": {Config{}, worthBytes},
		"full":            {Config{Sink: mergingSink(1 << 10)}, worthBytes / 2},
	} {
		runInBubble(t, name, func(t *testing.T) {
			b, first := startLingering(t, test.config)
			b.respond(first)
			if test.bytes == worthBytes { // also behind a record that is waiting
				b.log.append(t, 10)
				synctest.Wait()
			}
			b.log.append(t, test.bytes)
			wantBases(t, "at once", b.respondAll(), 10)
		})
	}
	if MayLinger(metadata.ReceiptsStream, "") {
		t.Error("receipts may linger")
	}
}

// A record that arrives while the log is being read must not end the wait for more.
func TestLingerWhileReading(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, first := startLingering(t, Config{})
		b.respond(first)
		synctest.Wait()
		b.log.onRead = func() { b.log.add(t, 1); b.log.notify() }
		b.log.grow(t, 1)
		wantBases(t, "while it waits", b.sink.take())
		time.Sleep(time.Second)
		wantRanges(t, "after the wait", b.respondAll(), Range{From: 10, To: 21})
	})
}

func TestStopSendsLingeringRecords(t *testing.T) {
	for name, acked := range map[string]int{"idle": 1, "behind the first batch": 0} {
		runInBubble(t, name, func(t *testing.T) {
			b, first := startLingering(t, Config{})
			b.respond(first[:acked])
			b.log.grow(t, 2)
			wantBases(t, "while it waits", b.sink.take())
			go b.stop()
			synctest.Wait()
			b.respond(first[acked:])
			wantRanges(t, "at the stop", b.respondAll(), Range{From: 10, To: 30})
			if c := b.state.cursor(t); c.Position != 30 || c.InDoubt {
				t.Errorf("got the cursor %+v, want 30 and no doubt", c)
			}
		})
	}
}
