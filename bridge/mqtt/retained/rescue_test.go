package retained

import (
	"bytes"
	"crypto/rand"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
	"cistern/segstore"
	"cistern/segstore/ingest"
	"cistern/segstore/vfs/vfstest"
)

// inSmallSite is like inSite, with a store that drops its oldest records after a few megabytes.
func inSmallSite(t *testing.T, test func(t *testing.T, s *site)) {
	inSite(t, func(t *testing.T, s *site) {
		s.close()
		s.disk, s.dir = vfstest.NewPowerCut(), t.TempDir()
		s.open(4 << 20)
		c, _ := s.store.Stream("mqtt")
		c.WhenFull = metadata.DropOldest
		if err := s.store.PutStream(c); err != nil {
			t.Fatal(err)
		}
		test(t, s)
	})
}

// noise returns a payload that repacking can't compress.
func noise(size int) string {
	b := make([]byte, size)
	_, _ = rand.Read(b)
	return string(b)
}

// displaceAll publishes pictures until the records of partition 0 are gone. No time passes, so no update
// becomes due.
func (s *site) displaceAll() {
	log := s.store.Log(metadata.PartitionID{Stream: "mqtt"})
	for log.StartOffset() < log.EndOffset() {
		s.publish(2, "camera", noise(200_000), func(p *packet.Publish) { p.Retain = false })
	}
	synctest.Wait()
}

// A burst pushes records out of the log before their retained messages reach the table.
func TestBurstDisplacesRecords(t *testing.T) {
	want := map[string]string{"valve": "closed", "recipe": strings.Repeat("x", 2*maxRecentInline)}
	burst := func(s *site, g *gateway) {
		s.publish(0, "valve", "closed")
		s.publish(0, "recipe", want["recipe"])
		s.publish(0, "lamp", "")
		g.retained("#") // the recent set now holds only the recipe's location
		s.displaceAll()
	}
	for name, run := range map[string]func(t *testing.T, s *site, a, b *gateway){
		"the leader writes them immediately": func(_ *testing.T, s *site, a, _ *gateway) { burst(s, a) },
		"the table is unreachable for two bursts": func(t *testing.T, s *site, a, b *gateway) {
			a.table.cut()
			burst(s, a)
			s.publish(0, "valve", "closed")
			s.displaceAll()
			a.expect(t, want)
			b.expect(t, want)
			a.table.heal(func(int) int { return 0 })
			time.Sleep(time.Minute)
		},
		"the table is back when the leader stops": func(_ *testing.T, s *site, a, _ *gateway) {
			a.table.cut()
			burst(s, a)
			a.table.heal(func(int) int { return 0 })
		},
		"both stop while the table is unreachable": func(_ *testing.T, s *site, a, _ *gateway) {
			a.table.cut()
			burst(s, a)
		},
		"a follower takes over": func(_ *testing.T, s *site, a, _ *gateway) {
			a.stop()
			burst(s, a)
			s.lead("b")
			time.Sleep(time.Minute)
		},
	} {
		for suffix, age := range map[string]time.Duration{", before the first update": 0, ", later": 2 * updateInterval} {
			t.Run(name+suffix, func(t *testing.T) {
				inSmallSite(t, func(t *testing.T, s *site) {
					a, b := s.start("a"), s.start("b")
					defer a.stop()
					defer b.stop()
					s.publish(0, "valve", "open")
					s.publish(0, "lamp", "on")
					time.Sleep(age)
					run(t, s, a, b)
					a.stop()
					b.stop()
					restarted := s.start("b") // it has nothing in memory
					defer restarted.stop()
					restarted.expect(t, want)
					s.lead("b")
					time.Sleep(time.Minute)
					if stored, _ := restarted.table.Get("valve"); !strings.HasSuffix(string(stored), "closed") {
						t.Errorf("the table has %q, want the last value", stored)
					}
					if files := s.rescuePaths("b"); len(files) > 0 {
						t.Errorf("the table has all messages, but there are still files: %v", files)
					}
					if lines := s.incidents(); len(lines) > 0 {
						t.Errorf("nothing was lost, but the gateways reported:\n%s", strings.Join(lines, "\n"))
					}
				})
			})
		}
	}
}

// While the table is unreachable, as many messages are rescued as it can hold. The excess is reported.
func TestManyRescuedMessages(t *testing.T) {
	inSmallSite(t, func(t *testing.T, s *site) {
		g := s.start("a")
		defer g.stop()
		g.table.cut()
		const size = 60_000
		publish := func(from, to int) {
			for n := from; n < to; n++ {
				s.publish(0, fmt.Sprint(n), noise(size))
			}
			s.displaceAll()
		}
		fitting := maxMessagesBytes / (size + 200)
		publish(0, fitting)
		if got := len(g.retained("#")); got != fitting || g.Problem() != "" {
			t.Errorf("%d of %d messages are retained, and the problem is %q", got, fitting, g.Problem())
		}
		publish(fitting, fitting+20)
		if got := len(g.retained("#")); got+int(g.rejected.Get()) != fitting+20 || g.Problem() == "" {
			t.Errorf("of %d messages, %d are retained and %d rejected, and the problem is %q", fitting+20, got, g.rejected.Get(), g.Problem())
		}
	})
}

// rescuePaths returns the paths of the files that hold a gateway's rescued messages.
func (s *site) rescuePaths(name string) []string {
	files, _ := filepath.Glob(filepath.Join(s.dir, name, "*"))
	return files
}

// rescueValve rescues a new value of a topic while the table is unreachable.
func (s *site) rescueValve(g *gateway) {
	s.publish(0, "valve", "open")
	time.Sleep(2 * updateInterval)
	g.table.cut()
	s.publish(0, "valve", "closed")
	s.displaceAll()
}

// A message is written to the files before retention deletes its record, so a power failure at that moment
// loses nothing.
func TestPowerFailureDuringRescue(t *testing.T) {
	inSmallSite(t, func(t *testing.T, s *site) {
		g := s.start("a")
		defer g.stop()
		s.store.BeforeFree(func(log *segstore.Log, start int64) {
			if log.Partition().Partition != 0 || start < log.EndOffset() {
				return
			}
			g.rescued.saving.Lock() // Run may be writing
			defer g.rescued.saving.Unlock()
			if err := os.CopyFS(filepath.Join(s.dir, "b"), os.DirFS(filepath.Join(s.dir, "a"))); err != nil {
				t.Error(err)
			}
		})
		s.rescueValve(g)
		restarted := s.start("b")
		defer restarted.stop()
		restarted.expect(t, map[string]string{"valve": "closed"})
	})
}

// The table stays unreachable while the same topics are rescued repeatedly.
func TestRescueFilesStaySmall(t *testing.T) {
	inSmallSite(t, func(t *testing.T, s *site) {
		g := s.start("a")
		g.table.cut()
		want := map[string]string{}
		for n := range 8 {
			topic := fmt.Sprint(n % 2)
			want[topic] = noise(30_000)
			s.publish(0, topic, want[topic])
			s.displaceAll()
			size := int64(0)
			for _, path := range s.rescuePaths("a") {
				if info, err := os.Stat(path); err == nil {
					size += info.Size()
				}
			}
			if size > 160_000 {
				t.Errorf("the files total %d bytes, want at most twice the 60,000 of both topics, plus one message", size)
			}
		}
		g.stop()
		restarted := s.start("a")
		defer restarted.stop()
		if diff := cmp.Diff(want, restarted.retained("#")); diff != "" {
			t.Errorf("last values after a restart (-want +got):\n%s", diff)
		}
	})
}

// A gateway that was offline during the burst is elected and skips the records. The previous leader then
// returns with their messages.
func TestPreviousLeaderFillsGap(t *testing.T) {
	for name, age := range map[string]time.Duration{"before the first update": 0, "later": 2 * updateInterval} {
		t.Run(name, func(t *testing.T) {
			inSmallSite(t, func(t *testing.T, s *site) {
				a := s.start("a")
				s.publish(0, "valve", "open")
				s.publish(0, "repeated", "open")
				s.publish(0, "lamp", "on")
				time.Sleep(age)
				a.table.cut()
				for _, topic := range []string{"valve", "repeated", "replaced", "deleted"} {
					s.publish(0, topic, "closed")
				}
				s.publish(0, "lamp", "")
				s.displaceAll()
				a.stop()

				s.lead("b")
				b := s.start("b")
				defer b.stop()
				s.publish(0, "repeated", "open")
				s.publish(0, "replaced", "new")
				s.publish(0, "deleted", "")
				time.Sleep(2 * updateInterval)
				s.failures = 1
				defer s.start("a").stop()
				if lines := strings.Join(s.incidents(), "\n"); !strings.Contains(lines, "can't be restored yet") {
					t.Errorf("the failed write is not reported:\n%s", lines)
				}
				time.Sleep(2 * fillRetryDelay)
				b.expect(t, map[string]string{"valve": "closed", "repeated": "open", "replaced": "new"})
				if files := s.rescuePaths("a"); len(files) > 0 {
					t.Errorf("the table has all messages, but there are still files: %v", files)
				}
			})
		})
	}
}

// A gateway that joins a site also migrates its rescued messages.
func TestRescuedMessagesAreExported(t *testing.T) {
	inSmallSite(t, func(t *testing.T, s *site) {
		g := s.start("a")
		s.rescueValve(g)
		g.stop()
		migrated, err := New(g.c).Export()
		if got := migrated["valve"]; err != nil || !strings.HasSuffix(string(got), "closed") {
			t.Errorf("got %q, %v; want the last value", got, err)
		}
	})
}

// The files belong to a specific log. Another log with the same name does not inherit their messages.
func TestRescuedMessagesOfOrphanedLog(t *testing.T) {
	inSmallSite(t, func(t *testing.T, s *site) {
		g := s.start("a")
		g.table.cut()
		s.publish(0, "valve", "closed")
		s.displaceAll()
		g.stop()
		c, _ := s.store.Stream("mqtt")
		if _, err := s.store.OrphanStream("mqtt"); err != nil {
			t.Fatal(err)
		}
		if err := s.store.PutStream(c); err != nil {
			t.Fatal(err)
		}
		s.records.Close()
		s.records = ingest.New(ingest.Config{Store: s.store})
		s.publish(0, "plain", "x", func(p *packet.Publish) { p.Retain = false })
		s.displaceAll()
		restarted := s.start("a")
		defer restarted.stop()
		restarted.expect(t, map[string]string{})
	})
}

// If a copy cannot be written or read, and its messages do not reach the table either, the gateway reports
// the loss.
func TestLostRescueIsReported(t *testing.T) {
	for name, test := range map[string]struct {
		before, after func(s *site) error
		want          string
	}{
		"no directory": {
			before: func(s *site) error { return os.WriteFile(filepath.Join(s.dir, "a"), nil, 0o600) },
			after:  func(s *site) error { return os.Remove(filepath.Join(s.dir, "a")) },
			want:   "only in memory when the gateway stopped",
		},
		"corrupt byte": {
			before: func(*site) error { return nil },
			after: func(s *site) error {
				b, err := os.ReadFile(s.rescuePaths("a")[0])
				return errors.Join(err, os.WriteFile(s.rescuePaths("a")[0], bytes.Replace(b, []byte("closed"), []byte("closet"), 1), 0o600))
			},
			want: "their copies can't be read",
		},
	} {
		t.Run(name, func(t *testing.T) {
			inSmallSite(t, func(t *testing.T, s *site) {
				g := s.start("a")
				if err := test.before(s); err != nil {
					t.Error(err)
				}
				s.rescueValve(g)
				g.stop()
				if err := test.after(s); err != nil {
					t.Fatal(err)
				}
				restarted := s.start("a")
				defer restarted.stop()
				restarted.expect(t, map[string]string{"valve": "open"})
				time.Sleep(2 * gapTimeout)
				lines := strings.Join(s.incidents(), "\n")
				for _, want := range []string{test.want, "their records can't be read"} {
					if !strings.Contains(lines, want) {
						t.Errorf("no incident contains %q:\n%s", want, lines)
					}
				}
			})
		})
	}
}
