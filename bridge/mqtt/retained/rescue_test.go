package retained

import (
	"crypto/rand"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"cistern/bridge/mqtt/packet"
	"cistern/gossip/metadata"
	"cistern/segstore/vfs/vfstest"
)

// inSmallSite is inSite with a store that drops its oldest records after a few megabytes.
func inSmallSite(t *testing.T, test func(t *testing.T, s *site)) {
	inSite(t, func(t *testing.T, s *site) {
		s.close()
		s.disk = vfstest.NewPowerCut()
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

// displaceAll publishes pictures until the records of partition 0 are gone. No time passes, so no update is due meanwhile.
func (s *site) displaceAll() {
	log := s.store.Log(metadata.PartitionID{Stream: "mqtt"})
	for log.StartOffset() < log.EndOffset() {
		s.publish(2, "camera", noise(200_000), func(p *packet.Publish) { p.Retain = false })
	}
	synctest.Wait()
}

// A burst pushes records out of the log before the table has their retained messages.
func TestBurstDisplacesRecords(t *testing.T) {
	want := map[string]string{"valve": "closed", "recipe": strings.Repeat("x", 2*recentInlineMax)}
	burst := func(s *site, g *gateway) {
		s.publish(0, "valve", "closed")
		s.publish(0, "recipe", want["recipe"])
		s.publish(0, "lamp", "")
		g.retained("#") // recent now has only the place of the recipe
		s.displaceAll()
	}
	for name, run := range map[string]func(t *testing.T, s *site, a, b *gateway){
		"the leader writes them at once": func(_ *testing.T, s *site, a, _ *gateway) { burst(s, a) },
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
					if lines := s.incidents(); len(lines) > 0 {
						t.Errorf("nothing is lost, but the gateways report:\n%s", strings.Join(lines, "\n"))
					}
				})
			})
		}
	}
}

// While the table is unreachable, as many messages are rescued as it can hold. Those beyond that are reported.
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
		fitting := messagesBytesMax / (size + 200)
		publish(0, fitting)
		if got := len(g.retained("#")); got != fitting || g.Problem() != "" {
			t.Errorf("%d of %d messages are retained, and the problem is %q", got, fitting, g.Problem())
		}
		publish(fitting, fitting+20)
		if got := len(g.retained("#")); got+int(g.refused.Get()) != fitting+20 || g.Problem() == "" {
			t.Errorf("of %d messages %d are retained and %d rejected, and the problem is %q", fitting+20, got, g.refused.Get(), g.Problem())
		}
	})
}

// Rescued messages are only in memory until the table has them. If they are lost with it, the next leader says so.
func TestLostRescueIsReported(t *testing.T) {
	inSmallSite(t, func(t *testing.T, s *site) {
		g := s.start("a")
		s.publish(0, "valve", "open")
		time.Sleep(2 * updateInterval)
		g.table.cut()
		s.publish(0, "valve", "closed")
		s.displaceAll()
		g.stop()
		defer s.start("a").stop()
		synctest.Wait()
		if lines := s.incidents(); !strings.Contains(strings.Join(lines, "\n"), "retained messages may be missing") {
			t.Errorf("the loss is not reported; the incidents are %q", lines)
		}
	})
}
