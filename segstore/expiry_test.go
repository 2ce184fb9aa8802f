package segstore

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/segment"
	"cistern/segstore/vfs/vfstest"
)

const day = 24 * time.Hour

// idle lets time pass while doing Run's background work.
func (b *backlog) idle(d time.Duration) {
	for ; d > 0; d -= retentionInterval {
		b.clock.advance(retentionInterval)
		b.maintain()
	}
}

func (b *backlog) setRetention(d time.Duration) {
	c, _ := b.Stream("a")
	c.RetentionTime = d
	await.NoError(b.t, b.PutStream(c))
}

// Wherever a record is stored, it expires neither early nor a minute late, even if the retention was longer when it
// was written.
func TestRecordsExpireOnTime(t *testing.T) {
	for _, drained := range []bool{true, false} {
		const n, every = 100, 2 * time.Minute
		b := newBacklog(t, 64, func(c *metadata.StreamConfig) { c.DropUndrained = !drained })
		for range n {
			b.clock.advance(every - time.Second)
			await.NoError(t, b.add())
			b.maintain()
		}
		b.setRetention(n * every)
		b.cutPower(func() {})
		g := b.first()
		if g.packs.end == 0 {
			t.Fatal("nothing was repacked")
		}
		if drained {
			g.Release(n)
		}
		b.idle(time.Minute)
		for i := range int64(n) {
			b.idle(55 * time.Second)
			before := g.StartOffset()
			b.idle(time.Minute)
			if after := g.StartOffset(); before != i || after != i+1 {
				t.Fatalf("drained %v: the log starts at %d before record %d expires, and at %d afterward", drained, before, i, after)
			}
			b.idle(5 * time.Second)
		}
		if commits := b.Stats().Commits; drained && commits > 10 {
			t.Errorf("expiry caused %d commits, want only those that remove files", commits)
		}
		b.cutPower(func() {})
		b.wantIntact()
		if got, want := b.first().Dropped(), map[bool]int64{false: n}[drained]; got != want {
			t.Errorf("drained %v: %d records count as dropped, want %d", drained, got, want)
		}
	}
}

func TestExpiryStopsAtPartlyDrainedBatch(t *testing.T) {
	b := newBacklog(t, 64, nil)
	for range 100 {
		mustAppend(t, b.first(), "x", "y")
	}
	b.settle()
	b.clock.advance(8 * day)
	for _, released := range []int64{0, 1, 7, 50, 181, 199, 200} {
		b.first().Release(released)
		b.maintain()
		if got, want := b.first().StartOffset(), released/2*2; got != want {
			t.Errorf("with %d drained records the log starts at %d, want %d", released, got, want)
		}
	}
}

func TestLagSurvivesRestartAndRepacking(t *testing.T) {
	for _, later := range []int{0, 20, 100} { // in the active segment, a sealed one, and a pack
		b := newBacklog(t, 64, nil)
		mustCommit(t, Entry{Log: b.Log(pid(1)), Batch: makeBatch(t, "x"), Lag: segment.LagOf(6 * day)})
		b.trickle(later)
		b.settle()
		b.restart(func() {})
		g := b.Log(pid(1))
		g.Release(1)
		for want, wait := range []time.Duration{23 * time.Hour, time.Hour} {
			b.clock.advance(wait)
			if b.expire(); g.StartOffset() != int64(want) {
				t.Errorf("%d later records: the log starts at %d, want %d", later, g.StartOffset(), want)
			}
		}
	}
}

// The space of expired pictures returns on a quiet gateway, although each segment also has records that must stay.
func TestSpaceReturns(t *testing.T) {
	for _, otherBytes := range []int{0, 20, 10_000} {
		b := newBacklog(t, 1024, nil)
		other := testStream("other", 1)
		other.SiteOnly = true
		await.NoError(t, b.PutStream(other))
		id := metadata.PartitionID{Stream: other.Name}
		const n = 200
		for i := range n {
			mustAppend(t, b.first(), noise(10_000))
			if otherBytes > 0 || i == 0 {
				mustAppend(t, b.Log(id), noise(otherBytes))
			}
		}
		b.first().Release(n)
		b.settle()
		b.setRetention(time.Millisecond)
		b.expire()
		if otherBytes == 20 {
			b.restart(func() {})
		}
		b.idle(3 * time.Minute)
		if got, most := b.Stats().TotalBytes, int64(11*MinSegmentBytes+n*otherBytes*11/10); got > most {
			t.Errorf("other records of %d bytes: the files have %d bytes, want at most %d", otherBytes, got, most)
		}
		written := b.Stats().BytesWritten
		if b.idle(time.Hour); b.Stats().BytesWritten != written {
			t.Errorf("other records of %d bytes: the idle store keeps writing", otherBytes)
		}
		wantAccounted(t, b.Store)
		b.cutPower(func() {})
		readValues(t, b.Log(id), 0)
		if damage := b.Damage(); len(damage) > 0 {
			t.Errorf("damage %q, want none", damage)
		}
	}
}

// With steady traffic and a short retention, nothing is copied, and slots are reused rather than created again.
func TestSteadyExpiryAddsNoWear(t *testing.T) {
	b := newBacklog(t, 1024, func(c *metadata.StreamConfig) { c.SiteOnly, c.RetentionTime = true, time.Minute })
	var created uint32
	for round := range 100 {
		for i := range 10 {
			mustAppend(t, b.Log(pid(i%2)), noise(20_000))
			b.clock.advance(retentionInterval / 10)
		}
		b.maintain()
		if round == 30 {
			_, created = b.pool.slotFiles()
		}
	}
	if _, next := b.pool.slotFiles(); next > created+1 || b.Stats().RepackWritten > 0 {
		t.Errorf("%d more slots were created and %d bytes repacked, want none", next-created, b.Stats().RepackWritten)
	}
}

// timeSource adds a source of the time to a reading.
type timeSource func(r *TimeReading, now time.Time)

func verifiedTime(wrongBy time.Duration) timeSource {
	return func(r *TimeReading, now time.Time) { r.Verified = true; r.Add(now.Add(wrongBy)) }
}

func batteryTime(wrongBy time.Duration) timeSource {
	return func(r *TimeReading, now time.Time) { r.Battery = true; r.Add(now.Add(wrongBy)) }
}

// host runs a store across boots. Its stream keeps records for a week, even undrained ones.
type host struct {
	*Store
	t       *testing.T
	clock   testClock
	disk    *vfstest.PowerCut
	bootAt  time.Duration
	sources []timeSource
}

// start cuts the power, and opens the store again after the time off. The host does not know the time yet.
func (h *host) start(off time.Duration, reboot bool) {
	disk := vfstest.NewPowerCut()
	if h.Store != nil {
		disk = h.disk.Crash(1, vfstest.Tear{})
		h.Close()
	}
	h.disk, h.sources = disk, nil
	h.clock.advance(off)
	c := h.clock.config(disk, 64)
	if reboot {
		h.bootAt = c.Clock.Mono()
	}
	c.Clock.Boot = func() (string, time.Duration) { return fmt.Sprint(h.bootAt), c.Clock.Mono() - h.bootAt }
	s := openStore(h.t, c)
	s.UseTime(func() (r TimeReading) {
		for _, add := range h.sources {
			add(&r, c.Clock.Wall())
		}
		return r
	})
	h.t.Cleanup(func() { s.Close() })
	h.Store = s
	stream := testStream("a", 2)
	stream.DropUndrained = true
	await.NoError(h.t, h.PutStream(stream))
}

// run appends a drained record to partition 0 and an undrained one to partition 1, and then learns the time.
func (h *host) run(sources ...timeSource) {
	mustAppend(h.t, h.Log(pid(0)), "drained")
	mustAppend(h.t, h.Log(pid(1)), "undrained")
	h.Log(pid(0)).Release(h.Log(pid(0)).EndOffset())
	h.sources = sources
	h.clock.advance(time.Minute)
	h.maintain()
}

func (h *host) wantExpired(drained, undrained int64) {
	h.t.Helper()
	if a, b := h.Log(pid(0)).StartOffset(), h.Log(pid(1)).StartOffset(); a != drained || b != undrained {
		h.t.Errorf("%d drained and %d undrained records have expired, want %d and %d", a, b, drained, undrained)
	}
}

func TestTimeWithoutPower(t *testing.T) {
	const year = 365 * day
	type sources = []timeSource
	ntp, rtc := verifiedTime(0), batteryTime(0)
	for name, tc := range map[string]struct {
		before, after      sources
		off                time.Duration
		sameBoot           bool
		drained, undrained int64
	}{
		"verified":                {before: sources{ntp}, after: sources{ntp}, off: 8 * day, drained: 1, undrained: 1},
		"not long enough":         {before: sources{ntp}, after: sources{ntp}, off: 7*day - time.Hour},
		"same boot":               {sameBoot: true, off: 8 * day, drained: 1, undrained: 1},
		"same boot, counted once": {sameBoot: true, before: sources{ntp}, after: sources{ntp}, off: 6 * day},
		"same boot, clock jumps":  {sameBoot: true, before: sources{ntp}, after: sources{verifiedTime(year)}},
		"unknown before":          {after: sources{ntp}, off: 8 * day},
		"unknown after":           {before: sources{ntp}, off: 8 * day},
		"battery, confirmed":      {before: sources{rtc}, after: sources{rtc, ntp}, off: 8 * day, drained: 1, undrained: 1},
		"battery jumps":           {before: sources{rtc}, after: sources{batteryTime(year)}, drained: 1},
		"battery is contradicted": {before: sources{rtc}, after: sources{batteryTime(year), ntp}},
		"battery is behind":       {before: sources{batteryTime(-year)}, after: sources{batteryTime(-year), ntp}},
		"battery was behind":      {before: sources{batteryTime(-year)}, after: sources{ntp}, drained: 1},
		"upstream is ahead":       {before: sources{ntp}, after: sources{ntp, verifiedTime(year)}},
		"upstream was behind":     {before: sources{ntp, verifiedTime(-year)}, after: sources{ntp}},
	} {
		t.Run(name, func(t *testing.T) {
			h := &host{t: t}
			h.start(0, true)
			h.run(tc.before...)
			h.start(tc.off, !tc.sameBoot)
			h.run(tc.after...)
			h.wantExpired(tc.drained, tc.undrained)
		})
	}
}

// Power-offs add up, however often the gateway restarts in between.
func TestManyRestarts(t *testing.T) {
	h := &host{t: t}
	for i := range int64(10) {
		h.start(day, true)
		h.run(verifiedTime(0))
		h.wantExpired(max(0, i-6), max(0, i-6))
		for range 15 {
			h.start(time.Minute, false)
		}
	}
	if n := len(h.downtime.Gaps); n > maxGaps {
		t.Errorf("%d gaps are stored, want at most %d", n, maxGaps)
	}
}

// A record from a boot that never knew the time may have arrived just now.
func TestBootWithoutTime(t *testing.T) {
	h := &host{t: t}
	h.start(0, true)
	h.run(verifiedTime(0))
	h.start(8*day, true)
	h.run()
	if g := h.Log(pid(1)); !g.Expire(0) || g.Expire(1) {
		t.Errorf("undated: got %v and %v, want only the first record", g.Expire(0), g.Expire(1))
	}
	h.start(0, true)
	h.run(verifiedTime(0))
	h.wantExpired(1, 1)
}

// After a crash, records that the drain finds upstream don't count as dropped.
func TestDropWaitsForLookup(t *testing.T) {
	h := &host{t: t}
	h.start(0, true)
	h.run()
	h.run()
	h.start(8*day, false)
	h.maintain()
	g := h.Log(pid(1))
	g.Release(1)
	if g.Expire(1); g.StartOffset() != 2 || g.Dropped() != 1 {
		t.Errorf("the log starts at %d with %d dropped records, want 2 and 1", g.StartOffset(), g.Dropped())
	}
}

func TestOtherBytes(t *testing.T) {
	s := openWithStream(t, Config{Dir: t.TempDir(), SegmentBytes: 1 << 20}, 1)
	defer s.Close()
	await.NoError(t, os.WriteFile(filepath.Join(s.cfg.Dir, "other"), make([]byte, 200_000), 0o600))
	if got := s.OtherBytes(); got < 200_000 || got > 300_000 {
		t.Errorf("got %d bytes, want a little more than 200,000", got)
	}
}
