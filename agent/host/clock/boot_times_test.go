package clock

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/segstore"
	"cistern/segstore/batch"
)

// testBoard is a board whose clock the test sets.
type testBoard struct {
	up       time.Duration
	wall     time.Time
	synced   bool
	upstream time.Time // zero if unknown
	state    fakeState
	log      bytes.Buffer
}

// fakeState implements State.
type fakeState struct {
	values map[string][]byte
	writes int
	err    error
}

func (s *fakeState) Get(key string) []byte { return s.values[key] }

func (s *fakeState) PutSync(key string, value []byte) error {
	if s.err != nil {
		return s.err
	}
	s.values[key] = value
	s.writes++
	return nil
}

func newTestBoard() *testBoard {
	return &testBoard{wall: time.Unix(10, 0), state: fakeState{values: map[string][]byte{}}}
}

func bootName(n int) string { return fmt.Sprintf("%032x", n) }

// start returns the boot times of a new process in boot n.
func (b *testBoard) start(n int, site Site) *BootTimes {
	c := New(Source{Now: func() time.Time { return b.wall }, Synced: func() bool { return b.synced }, Uptime: func() time.Duration { return b.up }, Boot: bootName(n)})
	c.Check()
	upstream := func() (time.Time, bool) { return b.upstream, !b.upstream.IsZero() }
	return newBootTimes(c, upstream, &b.state, site, slog.New(slog.NewTextHandler(&b.log, nil)))
}

// reboot resets the clock.
func (b *testBoard) reboot() { b.up, b.wall, b.synced = 10*time.Second, time.Unix(10, 0), false }

func (b *testBoard) advance(d time.Duration) { b.up, b.wall = b.up+d, b.wall.Add(d) }

func (b *testBoard) setClock(t time.Time) { b.wall, b.synced = t, true }

func updateTimes(t *testing.T, c *BootTimes) {
	t.Helper()
	c.clock.Check()
	if err := c.update(t.Context()); err != nil {
		t.Fatal(err)
	}
}

// wantBoot checks the time of boot n. A zero time means that it is not known.
func wantBoot(t *testing.T, c *BootTimes, n int, want time.Time) {
	t.Helper()
	at, ok := c.BootAt(bootName(n))
	if ok != !want.IsZero() || (ok && at != want.UnixMilli()) {
		t.Errorf("boot %d: got %s (%v), want %s", n, time.UnixMilli(at).UTC(), ok, want.UTC())
	}
}

var noon = time.Date(2026, 7, 1, 12, 0, 0, 0, time.UTC)

func TestBootTimeIsStored(t *testing.T) {
	b := newTestBoard()
	b.reboot()
	c := b.start(1, nil)
	updateTimes(t, c)
	if b.state.writes != 0 {
		t.Error("a boot without marked records was stored")
	}
	b.advance(5 * time.Second)
	mark := string(c.clock.Mark(nil, b.wall))
	if want := "unset " + bootName(1) + " 15000"; mark != want {
		t.Errorf("got mark %q, want %q", mark, want)
	}
	updateTimes(t, c)
	updateTimes(t, c)
	wantBoot(t, c, 1, time.Time{})
	if b.state.writes != 1 {
		t.Errorf("got %d writes, want 1", b.state.writes)
	}
	b.advance(5 * time.Second)
	b.setClock(noon)
	updateTimes(t, c)
	updateTimes(t, c)
	wantBoot(t, c, 1, noon.Add(-20*time.Second))
	if mark := c.clock.Mark(nil, b.wall); len(mark) > 0 || b.state.writes != 2 {
		t.Errorf("with a set clock: got mark %q and %d writes, want none and 2", mark, b.state.writes)
	}

	// Boot 2 has no marked records, so boot 3 only knows the time of boot 1.
	b.reboot()
	b.setClock(noon.Add(time.Hour))
	c = b.start(2, nil)
	updateTimes(t, c)
	wantBoot(t, c, 1, noon.Add(-20*time.Second))
	wantBoot(t, c, 2, noon.Add(time.Hour-10*time.Second)) // from its own clock
	b.reboot()
	c = b.start(3, nil)
	wantBoot(t, c, 1, noon.Add(-20*time.Second))
	wantBoot(t, c, 2, time.Time{})
	wantBoot(t, c, 3, time.Time{})
	if b.state.writes != 2 {
		t.Errorf("got %d writes, want 2", b.state.writes)
	}
}

// TestNextProcessStoresBootTime: if the clock is set after the process has restarted, the new process stores
// the time of the boot.
func TestNextProcessStoresBootTime(t *testing.T) {
	b := newTestBoard()
	b.reboot()
	c := b.start(1, nil)
	c.clock.Mark(nil, b.wall)
	updateTimes(t, c)
	b.advance(time.Minute)
	b.setClock(noon)
	c = b.start(1, nil)
	updateTimes(t, c)
	want := noon.Add(-70 * time.Second)
	wantBoot(t, c, 1, want)
	b.reboot()
	wantBoot(t, b.start(2, nil), 1, want)
}

// TestBootTimeStaysUnknown: the time of a boot is not known if its clock was never set.
func TestBootTimeStaysUnknown(t *testing.T) {
	b := newTestBoard()
	b.reboot()
	c := b.start(1, nil)
	c.clock.Mark(nil, b.wall)
	updateTimes(t, c)
	b.reboot()
	b.setClock(noon)
	c = b.start(2, nil)
	updateTimes(t, c)
	wantBoot(t, c, 1, time.Time{})
}

func TestBootsAreBounded(t *testing.T) {
	b := newTestBoard()
	const boots = maxBoots + 5
	for n := range boots {
		b.reboot()
		c := b.start(n, nil)
		c.clock.Mark(nil, b.wall)
		b.setClock(noon.Add(time.Duration(n) * time.Hour))
		updateTimes(t, c)
	}
	if n := len(b.state.values[bootsKey]); n > segstore.MaxStateValue {
		t.Errorf("the stored boots use %d bytes, want at most %d", n, segstore.MaxStateValue)
	}
	b.reboot()
	c := b.start(boots, nil)
	for n := range boots {
		want := time.Time{}
		if n >= boots-maxBoots {
			want = noon.Add(time.Duration(n)*time.Hour - 10*time.Second)
		}
		wantBoot(t, c, n, want)
	}
}

func TestDecodeBootsSkipsInvalidLines(t *testing.T) {
	good := boot{name: bootName(7), at: 5, reported: true}
	stored := "\n\nx 1 true\n" + bootName(1) + "\n" + bootName(2) + " x true\n" + strings.ToUpper(bootName(0xabc)) + " 4 true\n" +
		string(encodeBoots([]boot{good})) + strings.Repeat("\xff ", 100)
	if got := decodeBoots([]byte(stored)); len(got) != 1 || got[0] != good {
		t.Errorf("got %+v, want %+v", got, good)
	}
}

// fakeSite implements Site.
type fakeSite struct {
	boots map[string]int64
	puts  int
	peers []PeerBoot
	err   error // of PutBoot
}

func (s *fakeSite) BootAt(name string) (int64, bool) { at, ok := s.boots[name]; return at, ok }

func (s *fakeSite) PeerBoots(context.Context, func() time.Duration) []PeerBoot { return s.peers }

func (s *fakeSite) LastArrival() time.Time { return time.Now() }

func (s *fakeSite) PutBoot(_ context.Context, name, _ string, at int64) error {
	if s.err == nil {
		s.boots[name], s.puts = at, s.puts+1
	}
	return s.err
}

// TestBootIsReportedToSite: the time of a boot is reported once, after a restart if the site had no leader before.
func TestBootIsReportedToSite(t *testing.T) {
	b, noLeader := newTestBoard(), &fakeSite{boots: map[string]int64{bootName(99): 42}, err: errors.New("no leader")}
	b.reboot()
	c := b.start(1, noLeader)
	if at, ok := c.BootAt(bootName(99)); !ok || at != 42 {
		t.Errorf("another gateway's boot: got %d, %v; want 42", at, ok)
	}
	c.clock.Mark(nil, b.wall)
	b.setClock(noon)
	c.clock.Check()
	if err := c.update(t.Context()); err != noLeader.err {
		t.Fatalf("update: got %v, want %v", err, noLeader.err)
	}
	wantBoot(t, c, 1, noon.Add(-10*time.Second))

	b.reboot()
	site := &fakeSite{boots: map[string]int64{}}
	c = b.start(2, site)
	updateTimes(t, c)
	if site.boots[bootName(1)] != noon.Add(-10*time.Second).UnixMilli() || site.puts != 1 {
		t.Fatalf("after %d reports the site has %+v, want the time of boot 1 after 1 report", site.puts, site.boots)
	}
	// The site deletes old boots. They are not reported again.
	clear(site.boots)
	updateTimes(t, c)
	updateTimes(t, b.start(3, site))
	if site.puts != 1 {
		t.Errorf("the boot was reported %d times, want once", site.puts)
	}
}

// The upstream's time dates a boot. It follows a drifting uptime, but neither jitter nor a slow response.
func TestBootTimeFromUpstream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newTestBoard()
		c := b.start(1, nil)
		c.clock.Mark(nil, b.wall)
		for _, step := range []struct{ after, measured, want time.Duration }{
			{0, 0, 0},
			{time.Hour, tolerance / 2, 0},
			{time.Hour, -20 * time.Second, 0},
			{time.Minute, 0, 0},
			{time.Hour, -3 * time.Second, 0},
			{confirmAfter, -3 * time.Second, -3 * time.Second},
			{time.Minute, 2 * time.Second, 2 * time.Second},
		} {
			time.Sleep(step.after)
			b.advance(step.after)
			b.upstream = noon.Add(b.up + step.measured)
			updateTimes(t, c)
			wantBoot(t, c, 1, noon.Add(step.want))
		}
		if b.state.writes != 3 {
			t.Errorf("got %d writes, want 3", b.state.writes)
		}
		b.setClock(noon.Add(b.up)) // a time service has the last word
		updateTimes(t, c)
		b.reboot()
		wantBoot(t, b.start(2, nil), 1, noon)
	})
}

// A gateway without an uplink gets the time from another, and uses it once the site has stored it.
func TestBootTimeFromPeer(t *testing.T) {
	site := &fakeSite{boots: map[string]int64{}, err: errors.New("no leader")}
	site.peers = []PeerBoot{{Name: bootName(2)}, {Name: bootName(3), At: noon.UnixMilli(), Earlier: 60_000}}
	c := newTestBoard().start(1, site)
	if err := c.update(t.Context()); err != site.err {
		t.Fatalf("update: got %v, want %v", err, site.err)
	}
	wantBoot(t, c, 1, time.Time{})
	site.err, c.nextReport = nil, time.Time{}
	for range 2 {
		updateTimes(t, c)
		wantBoot(t, c, 1, noon.Add(time.Minute))
		clear(site.boots) // as after a move to another site
	}
}

// TestBootIsStoredAfterError: a boot that could not be stored is stored later.
func TestBootIsStoredAfterError(t *testing.T) {
	b := newTestBoard()
	b.reboot()
	c := b.start(1, nil)
	c.clock.Mark(nil, b.wall)
	b.state.err = errors.New("read-only")
	if err := c.update(t.Context()); !errors.Is(err, b.state.err) {
		t.Fatalf("update: got %v, want %v", err, b.state.err)
	}
	b.state.err = nil
	b.setClock(noon)
	updateTimes(t, c)
	b.reboot()
	wantBoot(t, b.start(2, nil), 1, noon.Add(-10*time.Second))
}

func TestSystemBoot(t *testing.T) {
	name, uptime := systemBoot()
	if !isBootName(name) {
		t.Errorf("got name %q, want a valid boot name", name)
	}
	if other, _ := processBoot(); !isBootName(other) || other == name {
		t.Errorf("processBoot: got name %q, want a new valid one", other)
	}
	first := uptime()
	if second := uptime(); first < 0 || second < first {
		t.Errorf("got uptime %s, and then %s; want it to grow", first, second)
	}
	c := New(System())
	c.source.Synced = func() bool { return false }
	c.state.Store(Unsynced)
	boot, monotonic, ok := batch.ParseClockMark(c.Mark(nil, time.Now()))
	up := c.source.Uptime().Milliseconds()
	if !ok {
		t.Fatal("the mark can't be parsed")
	}
	if string(boot) != c.source.Boot {
		t.Errorf("boot = %v, want %v", string(boot), c.source.Boot)
	}
	if monotonic > up || monotonic < up-10_000 {
		t.Errorf("the mark has an uptime of %d ms, want up to 10 s less than %d", monotonic, up)
	}
}

func BenchmarkMark(b *testing.B) {
	c := New(System())
	c.state.Store(Unsynced)
	var buf [64]byte
	now := time.Now()
	b.ReportAllocs()
	for b.Loop() {
		c.Mark(buf[:0], now)
	}
}
