package roster

import (
	"context"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"cistern/gossip/base/await"
	"cistern/gossip/base/incident"
)

// savingSite is a site whose gateways have files.
type savingSite struct {
	*site
	dir       string
	files     map[string]*File
	stops     map[string]func()
	incidents incident.Recorder
}

// withFiles runs a test with the named gateways, which must include a.
func withFiles(t *testing.T, name string, gateways []string, test func(s *savingSite)) {
	inSite(t, name, func(inner *site) {
		clear(inner.rosters)
		s := &savingSite{site: inner, dir: inner.t.TempDir(), files: map[string]*File{}, stops: map[string]func(){}}
		s.boot(gateways...)
		defer s.cutPower(gateways...)
		test(s)
	})
}

var standalone, threeNodes = []string{"a"}, []string{"a", "b", "c"}

func (s *savingSite) path(gateway string) string { return filepath.Join(s.dir, gateway, FileName) }

func (s *savingSite) boot(gateways ...string) {
	for _, name := range gateways {
		dir := filepath.Dir(s.path(name))
		await.NoError(s.t, os.MkdirAll(dir, 0o700))
		f := OpenFile(s.start(name), dir, s.incidents.Watch(slog.New(slog.DiscardHandler)))
		ctx, cancel := context.WithCancel(s.t.Context())
		go f.Run(ctx)
		s.files[name], s.stops[name] = f, cancel
	}
	s.a = s.rosters["a"]
	time.Sleep(time.Second)
}

func (s *savingSite) stop(gateways ...string) {
	for _, name := range gateways {
		s.stops[name]()
		delete(s.rosters, name)
	}
	synctest.Wait()
}

func (s *savingSite) cutPower(gateways ...string) {
	for _, name := range gateways {
		s.files[name].SkipLast()
	}
	s.stop(gateways...)
}

// countWrites returns how often the file of a is replaced while act runs after each step.
func (s *savingSite) countWrites(d time.Duration, act func()) (writes int) {
	for range d / step {
		synctest.Wait()
		_ = os.Remove(s.path("a"))
		act()
		s.pass(step)
		synctest.Wait()
		if _, err := os.Stat(s.path("a")); err == nil {
			writes++
		}
	}
	return writes
}

// die lets a new sensor die, and waits for the warning.
func (s *savingSite) die(id string) (lastMessage time.Time) {
	e := sensor(s.a, id)
	lastMessage = time.Now()
	s.pass(20 * time.Second)
	s.a.Disconnect(e, lost)
	s.pass(25 * time.Second)
	return lastMessage
}

func TestRestart(t *testing.T) {
	t.Run("standalone", func(t *testing.T) { testRestart(t, standalone) })
	t.Run("site", func(t *testing.T) { testRestart(t, threeNodes) })
}

func testRestart(t *testing.T, all []string) {
	for how, end := range map[string]func(*savingSite, ...string){"stop": (*savingSite).stop, "power cut": (*savingSite).cutPower} {
		withFiles(t, how+"/a dead sensor stays missing for a week of uptime", all, func(s *savingSite) {
			last := s.die("boiler")
			for range 2 {
				end(s, all...)
				time.Sleep(30 * day)
				s.boot(all...)
				s.wantMissing("boiler")
				s.pass(2 * step)
				s.wantMissing("boiler")
				s.wantOffline("boiler: unexpected, lost")
				for name, r := range s.rosters {
					if d := r.Offline()[0]; !d.Published.Equal(last) || len(d.Topics) != 1 {
						s.t.Fatalf("%s has %+v, want a topic and the last message at %s", name, d, last)
					}
				}
			}
			s.pass(8 * day)
			s.wantOffline()
		})
		withFiles(t, how+"/connected devices have time to return", all, func(s *savingSite) {
			sensor(s.a, "returns")
			sensor(s.a, "stays away")
			left := sensor(s.a, "left")
			s.pass(time.Minute)
			s.a.Disconnect(left, goodbye)
			s.pass(20 * time.Second)
			end(s, all...)
			time.Sleep(day)
			s.boot(all...)
			s.pass(90 * time.Second)
			s.wantMissing()
			sensor(s.a, "returns")
			s.pass(time.Minute)
			s.wantMissing("stays away")
		})
		withFiles(t, how+"/downtime does not make a sleeping device overdue", all, func(s *savingSite) {
			wake := func() {
				s.a.Disconnect(sensor(s.a, "meter"), goodbye)
				s.pass(10 * time.Minute)
			}
			for range minRegular + 2 {
				wake()
			}
			end(s, all...)
			time.Sleep(3 * day)
			s.boot(all...)
			s.pass(10 * time.Minute)
			s.wantMissing()
			wake()
			s.pass(21 * time.Minute)
			s.wantMissing("meter")
		})
		withFiles(t, how+"/dismissed and forgotten devices stay so", all, func(s *savingSite) {
			s.die("dismissed")
			s.die("forgotten")
			s.a.Dismiss()
			s.a.Forget("forgotten")
			s.pass(20 * time.Second)
			end(s, all...)
			s.boot(all...)
			s.pass(5 * time.Minute)
			s.wantMissing()
			s.wantOffline("dismissed: expected, lost")
		})
	}
}

// The file of a gateway that was down must not undo what has happened since.
func TestOutdatedFile(t *testing.T) {
	withFiles(t, "site", threeNodes, func(s *savingSite) {
		e := sensor(s.a, "retired")
		s.pass(time.Minute)
		s.cutPower("c")
		s.a.Disconnect(e, goodbye)
		s.pass(8 * day)
		s.die("boiler")
		s.boot("c")
		s.pass(5 * time.Minute)
		s.wantOffline("boiler: unexpected, lost")
	})
}

func TestWrongClockAtTheStart(t *testing.T) {
	for name, wrongBy := range map[string]time.Duration{"stood still": -3 * day, "1970": -30 * 365 * day, "ahead": 100 * day} {
		inSite(t, name, func(s *site) {
			e := sensor(s.a, "boiler")
			last := time.Now()
			s.pass(time.Minute)
			s.a.Disconnect(e, lost)
			s.pass(time.Minute)
			content := s.a.save()
			time.Sleep(3 * day)
			clear(s.rosters)
			r := s.start("a")
			// The test's clock can't be changed, so the file's time is wrong in the other direction.
			r.restore(saved{Time: content.Time.Add(-wrongBy), Now: content.Now, Entries: content.Entries})
			s.pass(step)
			s.wantMissing("boiler")
			r.origin.savedAt = content.Time
			s.pass(step)
			s.wantMissing("boiler")
			if got := r.Offline()[0].Published; !got.Equal(last) {
				s.t.Errorf("once the clock is set, the last message is at %s, want %s", got, last)
			}
		})
	}
}

func TestFileIsRarelyWritten(t *testing.T) {
	withFiles(t, "writes", standalone, func(s *savingSite) {
		const hours = 3
		check := func(what string, atLeast, atMost int, act func()) {
			if got := s.countWrites(hours*time.Hour, act); got < atLeast || got > atMost {
				s.t.Errorf("%s: got %d writes in %d hours, want %d to %d", what, got, hours, atLeast, atMost)
			}
		}
		check("no devices", 0, 0, func() {})
		e := sensor(s.a, "press")
		check("steady messages", hours, hours+1, func() { s.a.Publish(e, []byte("press")) })
		s.pass(2 * saveInterval)
		check("no messages", 0, 0, func() {})
		n := 0
		check("devices come and die", hours, earlySaves+2*hours, func() {
			n++
			s.a.Disconnect(e, lost)
			e = sensor(s.a, fmt.Sprint("press-", n%7))
		})
	})
}

func TestFaultyFile(t *testing.T) {
	wantIncidents := func(s *savingSite, want int64) {
		s.t.Helper()
		if got := s.incidents.All(); len(got) != 1 || got[0].Count != want {
			s.t.Fatalf("got the incidents %+v, want %d", got, want)
		}
	}
	for name, damage := range map[string]func([]byte) []byte{
		"empty":          func([]byte) []byte { return nil },
		"truncated":      func(b []byte) []byte { return b[:len(b)/2] },
		"wrong checksum": func(b []byte) []byte { b[len(b)-5]++; return b },
	} {
		withFiles(t, name, standalone, func(s *savingSite) {
			s.die("boiler")
			s.stop("a")
			content, err := os.ReadFile(s.path("a"))
			await.NoError(s.t, err)
			await.NoError(s.t, os.WriteFile(s.path("a"), damage(content), 0o600))
			for range 2 {
				s.boot("a")
				s.wantOffline()
				wantIncidents(s, 1)
				s.cutPower("a")
			}
		})
	}
	withFiles(t, "unwritable for a while", standalone, func(s *savingSite) {
		await.NoError(s.t, os.Mkdir(s.path("a"), 0o700))
		s.die("boiler")
		s.pass(10 * time.Minute)
		wantIncidents(s, earlySaves)
		await.NoError(s.t, os.Remove(s.path("a")))
		s.pass(saveInterval)
		s.cutPower("a")
		s.boot("a")
		s.wantMissing("boiler")
	})
}

// A device that only pings is found again after each restart in turn, wherever it reconnects and whoever has heard of it by then.
func TestRollingRestartKeepsActivity(t *testing.T) {
	for seed := range uint64(40) {
		withFiles(t, fmt.Sprint(seed), threeNodes, func(s *savingSite) {
			random := rand.New(rand.NewPCG(seed, 0))
			at := "a"
			e := sensor(s.a, "boiler")
			for range minPauses {
				s.pass(step)
				s.a.Publish(e, []byte("boiler"))
			}
			s.pass(step)
			for i := range 3 * len(threeNodes) {
				name := threeNodes[i%len(threeNodes)]
				if name == at {
					s.rosters[at].Disconnect(e, lost)
				}
				s.stop(name)
				s.boot(name)
				for _, other := range threeNodes {
					if r := s.rosters[name]; other != name && random.IntN(2) == 0 {
						r.Merge(other, Version{}, s.rosters[other].Snapshot(Version{}))
					}
				}
				if name == at {
					at = threeNodes[random.IntN(len(threeNodes))]
					e = s.rosters[at].Connect(e.Client)
				}
				if random.IntN(2) == 0 {
					s.pass(step)
				}
			}
			s.pass(5 * time.Minute)
			if !e.isSilent(s.rosters[at].now()) || len(e.Topics) != 1 {
				s.t.Errorf("got %+v, want a silent device with its topic", e.Activity)
			}
		})
	}
}

// Displaced entries expire even while others keep being added.
func TestDisplacedEntriesExpire(t *testing.T) {
	inSite(t, "churn", func(s *site) {
		for i := range 100 {
			s.a.displace(sensor(s.a, fmt.Sprint("press-", i)))
			s.pass(keepDisplacedFor / 2)
		}
		if n := len(s.a.displaced); n == 0 || n > 3 {
			s.t.Errorf("got %d displaced entries, want the last two or three", n)
		}
	})
}
