package retained

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/mqtt/fanout"
	"cistern/bridge/mqtt/packet"
	"cistern/bridge/record"
	"cistern/gossip/base/quota"
	"cistern/gossip/base/testsize"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
	"cistern/segstore/ingest/ingesttest"
	"cistern/segstore/table"
)

// inSite runs a test with a site, in virtual time.
func inSite(t *testing.T, test func(t *testing.T, s *site)) {
	synctest.Test(t, func(t *testing.T) {
		s := newSite(t)
		defer s.close()
		test(t, s)
	})
}

// inGateway is like inSite, with a single gateway that leads all partitions.
func inGateway(t *testing.T, test func(t *testing.T, s *site, g *gateway)) {
	inSite(t, func(t *testing.T, s *site) {
		g := s.start("a")
		defer g.stop()
		test(t, s, g)
	})
}

// expect checks the payloads that a subscription to # receives, by topic.
func (g *gateway) expect(t *testing.T, want map[string]string) {
	t.Helper()
	if got := g.retained("#"); !maps.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

// Devices set the retain flag on every reading. The table sees one write per topic per interval, and none for
// unchanged topics.
func TestFewWrites(t *testing.T) {
	inGateway(t, func(t *testing.T, s *site, g *gateway) {
		time.Sleep(checkInterval / 2) // a check at the same instant as the messages would see only some of them
		for n := range 1200 {         // 20 minutes
			s.publish(0, "changes", fmt.Sprint(n))
			s.publish(1, "stays", "on")
			s.publish(2, "plain", fmt.Sprint(n), func(p *packet.Publish) { p.Retain = false })
			time.Sleep(time.Second)
		}
		before, messages, _ := s.counts()
		if messages != 4 {
			t.Errorf("%d messages were written in 20 minutes, want 4: one topic in each of three updates, and the other once", messages)
		}
		time.Sleep(3 * sweepInterval)
		if writes, _, _ := s.counts(); writes > before+3 {
			t.Errorf("%d writes while idle, want at most 3", writes-before)
		}
		g.expect(t, map[string]string{"changes": "1199", "stays": "on"})
	})
}

// A subscription starts while its partition is unavailable, so the value in the table may be outdated. It receives
// only the current one, later.
func TestOutdatedMessageIsWithheld(t *testing.T) {
	inGateway(t, func(t *testing.T, s *site, g *gateway) {
		s.publish(0, "valve", "open")
		time.Sleep(2 * updateInterval)
		s.publish(0, "valve", "closed")
		time.Sleep(time.Minute)
		s.down.Store(true)
		c := &recorder{got: map[string]string{}}
		r := g.fanout.Join(c, "", nil)
		defer r.Leave()
		if err := r.Subscribe(packet.Subscription{Filter: "#"}, []metadata.PartitionID{{Stream: "mqtt"}}); err != nil {
			t.Fatal(err)
		}
		for _, want := range []string{"", "closed"} {
			synctest.Sleep(time.Minute)
			if got := c.got["valve"]; got != want {
				t.Errorf("got %q, want %q", got, want)
			}
			s.down.Store(false)
		}
	})
}

// A gateway with many recent messages does not look them all up in the table every second while no position
// changes.
func TestIdle(t *testing.T) {
	inGateway(t, func(t *testing.T, s *site, g *gateway) {
		time.Sleep(time.Second)
		const topics = 1000
		for n := range topics {
			s.publish(0, fmt.Sprint(n), "x")
		}
		if got := g.retained("#"); len(got) != topics {
			t.Errorf("got %d topics, want %d", len(got), topics)
		}
		s.mu.Lock()
		before := s.reads
		s.mu.Unlock()
		time.Sleep(updateInterval / 2)
		s.mu.Lock()
		defer s.mu.Unlock()
		if n := s.reads - before; n > 10*topics {
			t.Errorf("%d values were read in 5 minutes, want at most %d", n, 10*topics)
		}
	})
}

// After random messages, leader changes and faults, every gateway of a site has the same retained messages as
// a reference map.
func TestModel(t *testing.T) {
	seeds := testsize.Pick[uint64](2, 3, 8)
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inSite(t, func(t *testing.T, s *site) { runModel(t, s, rand.New(rand.NewPCG(seed, 1))) })
		})
	}
}

// The previous leader's update arrives between the new leader's messages and its position, which hides that it was late.
func TestLateUpdateWithinAnUpdate(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		previous, next := s.start("previous"), s.start("next")
		defer previous.stop()
		defer next.stop()
		s.lead("previous")
		previous.table.cut()
		s.publish(0, "state", "old")
		time.Sleep(2 * updateInterval)
		s.publish(0, "state", "new")
		next.table.afterPut.Store(new(func() { previous.table.heal(func(all int) int { return all }) }))
		s.lead("next")
		time.Sleep(2 * updateInterval)
		reader := s.start("reader")
		defer reader.stop()
		if got := reader.retained("state")["state"]; got != "new" {
			t.Errorf("got the retained message %q, want the new one", got)
		}
	})
}

func runModel(t *testing.T, s *site, rng *rand.Rand) {
	names := []string{"a", "b", "c"}
	all := map[string]*gateway{}
	for _, name := range names {
		all[name] = s.start(name)
	}
	defer func() {
		for _, g := range all {
			g.stop()
		}
	}()
	want := map[string]string{}
	check := func(g *gateway, when string) {
		t.Helper()
		if got := g.retained("#"); !maps.Equal(got, want) {
			t.Fatalf("%s: retained messages (-want +got):\n%s", when, cmp.Diff(want, got))
		}
	}
	cut := ""
	for n := range 300 {
		name := names[rng.IntN(len(names))]
		switch kind := rng.IntN(20); {
		case kind == 0 && cut == "":
			s.lead(name)
		case kind == 1 && cut == "": // the leader is disconnected and another gateway takes over
			cut = *s.leader.Load()
			all[cut].table.cut()
			time.Sleep(time.Duration(rng.IntN(2)) * updateInterval)
			for name == cut {
				name = names[rng.IntN(len(names))]
			}
			s.lead(name)
		case kind == 2 && cut != "":
			all[cut].table.heal(func(n int) int { return rng.IntN(n + 1) })
			cut = ""
			time.Sleep(2 * checkInterval) // let the leader see late changes
		case kind == 3 && name != cut:
			all[name].stop()
			all[name] = s.start(name)
		case kind < 6:
			time.Sleep(time.Duration(rng.Int64N(int64(updateInterval))))
		case kind < 8:
			if name != cut {
				check(all[name], fmt.Sprintf("step %d, on %s", n, name))
			}
		default:
			topic := fmt.Sprintf("%d/%d", rng.IntN(3), rng.IntN(5))
			payload := strings.Repeat("x", rng.IntN(4))
			s.publish(int32(topic[0]-'0'), topic, payload)
			want[topic] = payload
			if payload == "" {
				delete(want, topic)
			}
		}
	}
	for _, g := range all {
		g.table.heal(func(n int) int { return n })
	}
	time.Sleep(2 * updateInterval)
	for name, g := range all {
		check(g, "at the end, on "+name)
	}
}

// Routing by payload spreads one topic's messages over several logs. The newest one wins, whichever log is
// read first.
func TestSplitTopic(t *testing.T) {
	inGateway(t, func(t *testing.T, s *site, g *gateway) {
		for _, logs := range [][2]int32{{0, 1}, {1, 0}} {
			for _, last := range []string{"", "picture"} {
				s.publish(logs[0], "split", "picture")
				time.Sleep(2 * updateInterval)
				s.publish(logs[1], "split", "reading")
				time.Sleep(time.Millisecond)
				s.publish(logs[0], "split", last)
				time.Sleep(2 * updateInterval)
				if got := g.retained("#")["split"]; got != last {
					t.Errorf("logs %v: got %q, want %q", logs, got, last)
				}
			}
		}
	})
}

// A replayed record never sets, replaces or deletes a retained message, either in the recent set or in the
// table.
func TestReplayedRecords(t *testing.T) {
	inGateway(t, func(t *testing.T, s *site, g *gateway) {
		s.publish(0, "oven", "20")
		s.publish(0, "door", "closed")
		for topic, payload := range map[string]string{"oven": "250", "door": "", "fan": "on"} {
			r := batch.Record{Key: []byte(topic), Value: []byte(payload), Timestamp: time.Now().UnixMilli(),
				Headers: []batch.RecordHeader{{Key: record.HeaderRetain, Value: []byte("1")}, {Key: record.HeaderReplayed}}}
			if err := ingesttest.Append(t.Context(), s.records, metadata.PartitionID{Stream: "mqtt"}, r); err != nil {
				t.Fatal(err)
			}
		}
		for range 2 { // before and after the table update
			g.expect(t, map[string]string{"oven": "20", "door": "closed"})
			time.Sleep(2 * updateInterval)
		}
	})
}

// A topic moves to the table while a subscription is looking up its topics.
func TestMatchDuringUpdate(t *testing.T) {
	f := &fakeTable{s: &site{values: map[string][]byte{}}}
	x, m := New(Config{Table: f}), &record.Message{Topic: "a/1", Payload: []byte("on")}
	x.Observe(m)
	f.afterRange = func(string) { f.PutAll(t.Context(), []table.Change{{Key: m.Topic, Value: encode(m, kindInline)}}) }
	for range 2 { // the second time, it is in both parts of the index
		if got := x.Match("a/+"); len(got) != 1 {
			t.Errorf("got topics %q, want a/1", got)
		}
	}
}

// A large message is still retained after retention has deleted its record.
func TestLargeMessage(t *testing.T) {
	inGateway(t, func(t *testing.T, s *site, g *gateway) {
		picture := strings.Repeat("x", 900_000)
		s.publish(0, "camera", picture)
		for range 2 { // before and after the table update
			if got := g.retained("camera"); got["camera"] != picture {
				t.Errorf("got %d bytes, want %d", len(got["camera"]), len(picture))
			}
			time.Sleep(2 * updateInterval)
		}
		s.expireRecords()
		if got := g.retained("camera"); got["camera"] != picture || g.Problem() != "" {
			t.Errorf("got %d bytes and the problem %q, want %d bytes and none", len(got["camera"]), g.Problem(), len(picture))
		}
	})
}

// Large messages that do not fit in the table last only as long as their records. They are reported in
// advance, and counted when they are lost.
func TestTooManyLargeMessages(t *testing.T) {
	testsize.SkipIfShort(t)
	inGateway(t, func(t *testing.T, s *site, g *gateway) {
		picture := strings.Repeat("x", 900_000)
		fit := maxMessagesBytes / len(picture)
		for n := range fit + 1 {
			s.publish(0, fmt.Sprint("camera/", n), picture)
			time.Sleep(2 * updateInterval)
		}
		last := fmt.Sprint("camera/", fit)
		if got := g.retained("camera/+"); len(got) != fit+1 || !strings.Contains(g.Problem(), last) {
			t.Errorf("got %d messages and the problem %q, want %d and %s", len(got), g.Problem(), fit+1, last)
		}
		s.expireRecords()
		if got := g.retained("camera/+"); len(got) != fit || g.rejected.Get() != 1 || !strings.Contains(g.Problem(), last) {
			t.Errorf("got %d messages, %d rejected, problem %q; want %d, 1, %s", len(got), g.rejected.Get(), g.Problem(), fit, last)
		}
		time.Sleep(problemTTL)
		if p := g.Problem(); p != "" {
			t.Errorf("a day later the problem is %q, want none", p)
		}
	})
}

// expireRecords lets retention delete the records of partition 0.
func (s *site) expireRecords() {
	log := s.store.Log(metadata.PartitionID{Stream: "mqtt"})
	end := log.EndOffset()
	for range 2 { // the segment with the last records must be full
		s.publish(1, "noise", strings.Repeat("x", 900_000), func(p *packet.Publish) { p.Retain = false })
	}
	c, _ := s.store.Stream("mqtt")
	c.RetentionTime, c.SiteOnly = time.Minute, true
	if err := s.store.PutStream(c); err != nil {
		s.t.Fatal(err)
	}
	ctx, cancel := context.WithTimeout(s.t.Context(), 2*sweepInterval)
	defer cancel()
	_ = s.store.Run(ctx) // returns when ctx is canceled
	if start := log.StartOffset(); start < end {
		s.t.Fatalf("the log starts at %d, want %d", start, end)
	}
}

// A large message in an unavailable partition is counted as missed.
func TestLargeMessageIsMissed(t *testing.T) {
	x := New(Config{Table: &fakeTable{s: &site{}}, Logs: func(metadata.PartitionID) (fanout.Log, error) { return nil, errors.New("unreachable") }})
	x.Observe(&record.Message{Topic: "camera", Payload: make([]byte, maxRecentInline+1)})
	if m, missed := x.Get("camera"), x.missed.Get(); m != nil || missed != 1 {
		t.Errorf("got message %v, %d missed, want none and 1", m, missed)
	}
}

// A retained message is followed by a flood before the table has its first position. The message is still
// found.
func TestFloodBeforeTheFirstUpdate(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		s.publish(0, "valve", "open")
		for range 30 {
			s.publish(0, "noise", strings.Repeat("x", 900_000), func(p *packet.Publish) { p.Retain = false })
		}
		g := s.start("a")
		defer g.stop()
		g.expect(t, map[string]string{"valve": "open"})
	})
}

// A record with an invalid topic does not produce a retained message.
func TestInvalidTopic(t *testing.T) {
	inGateway(t, func(t *testing.T, s *site, g *gateway) {
		for _, topic := range []string{"", "a/+", "a\xff", "a"} {
			s.publish(0, topic, "x")
		}
		time.Sleep(2 * updateInterval)
		g.expect(t, map[string]string{"a": "x"})
	})
}

// When the table is full, a message on a new topic is not retained. Once there is space again, the next one
// is.
func TestFullTable(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		s.max = 3 // the position and two topics
		g := s.start("a")
		defer g.stop()
		for _, topic := range []string{"1", "2", "3"} {
			s.publish(0, topic, "x")
			time.Sleep(2 * updateInterval)
		}
		if got := g.retained("#"); len(got) != 2 || got["3"] != "" || g.rejected.Get() != 1 {
			t.Errorf("got %v, %d rejected, want topics 1 and 2, 1 rejected", got, g.rejected.Get())
		}
		s.publish(0, "1", "")
		time.Sleep(2 * updateInterval)
		s.publish(0, "3", "x")
		time.Sleep(2 * updateInterval)
		g.expect(t, map[string]string{"2": "x", "3": "x"})
	})
}

// One client keeps publishing to new topics until the table is full. The messages of 50 devices survive,
// whether they were published earlier or later. When the client has its own user, its topics have nothing in
// common.
func TestGreedyPublisher(t *testing.T) {
	testsize.SkipIfShort(t)
	for name, test := range map[string]struct {
		user, topic string
		size        int
	}{
		"another user":   {"greedy", "%d/state", 50_000},
		"the same user":  {"devices", "log/%d", 50_000},
		"large messages": {"greedy", "%d/picture", 500_000},
	} {
		t.Run(name, func(t *testing.T) {
			inGateway(t, func(t *testing.T, s *site, g *gateway) {
				publish := func(user, topic string, from, to, size int) {
					s.principal.User = user
					for n := from; n < to; n++ {
						s.publish(int32(n%partitions), fmt.Sprintf(topic, n), strings.Repeat("x", size))
					}
					time.Sleep(2 * updateInterval)
				}
				flood := MaxTableBytes / test.size
				publish("devices", "valve/%d", 0, 25, 30_000)
				publish(test.user, test.topic, 0, flood, test.size)
				publish("devices", "valve/%d", 25, 50, 30_000)
				publish(test.user, test.topic, flood, flood*3/2, test.size)
				size, valves := 0, 0
				for topic, v := range g.table.Range("") {
					size += table.SizeOf(topic, v)
					if strings.HasPrefix(topic, "valve/") {
						valves++
					}
				}
				if valves != 50 || size > MaxTableBytes || size < MaxTableBytes*9/10 {
					t.Errorf("the table has %d devices in %d bytes, want 50 in a little less than %d", valves, size, MaxTableBytes)
				}
			})
		})
	}
}

// Messages that have not reached the table use a bounded amount of memory, even if the messages on known
// topics grow. Payloads that do not fit stay in the log.
func TestRecentIsLimited(t *testing.T) {
	x := New(Config{Table: &fakeTable{s: &site{}}, Logger: slog.New(slog.DiscardHandler)})
	const topics = 4000
	for n := range int64(2 * topics) {
		payload := make([]byte, 1+n/topics*(maxRecentInline-1))
		x.Observe(&record.Message{Topic: fmt.Sprintf("%05d", n%topics), Payload: payload, Offset: n})
	}
	size := 0
	for topic, v := range x.recent {
		size += entryBytes + len(topic) + len(v)
	}
	if size > maxRecentBytes || size != x.bytes || len(x.recent) != topics {
		t.Errorf("%d topics take %d bytes, and %d were counted, want %d topics in at most %d bytes", len(x.recent), size, x.bytes, topics, maxRecentBytes)
	}
}

// A message expires after its interval, and is deleted from the table.
func TestExpiry(t *testing.T) {
	inGateway(t, func(t *testing.T, s *site, g *gateway) {
		s.publish(0, "short", "x", func(p *packet.Publish) { p.Properties.SetNumber(packet.MessageExpiryInterval, 3600) })
		s.publish(0, "long", "x")
		for _, want := range []int{2, 2, 1} {
			if got := g.retained("+"); len(got) != want {
				t.Errorf("got %v, want %d messages", got, want)
			}
			time.Sleep(45 * time.Minute)
		}
		time.Sleep(2 * sweepInterval)
		if _, _, n := s.counts(); n != 2 {
			t.Errorf("the table has %d keys, want 2", n)
		}
	})
}

// A message that was published before the clock was set expires, but not before its interval has passed.
func TestExpiryWithoutClock(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		s.isUnset = true
		g := s.start("a")
		defer g.stop()
		s.publish(0, "a", "x", func(p *packet.Publish) { p.Properties.SetNumber(packet.MessageExpiryInterval, 3600) })
		for range 2 {
			if got := g.retained("a"); len(got) != 1 {
				t.Errorf("got %v, want the message, since its interval has not passed", got)
			}
			time.Sleep(29 * time.Minute)
		}
		time.Sleep(3 * sweepInterval)
		if got := g.retained("a"); len(got) != 0 {
			t.Errorf("got %v, want no message, since it has expired", got)
		}
	})
}

// A value preserves every part of its message, and decoding a corrupt value does not panic.
func TestValue(t *testing.T) {
	m := &record.Message{Topic: "a/b", Client: "dev", Principal: quota.Principal{User: "press"}, Payload: []byte("x"), QoS: 2, Time: time.UnixMilli(1e12), Offset: 1 << 40,
		Partition: metadata.PartitionID{Stream: "mqtt", Partition: 7}}
	m.Properties.SetField(packet.ContentType, []byte("text"))
	m.Properties.AddUserProperty("k", "v")
	v := encode(m, kindInline)
	got := v.message("a/b")
	if got == nil {
		t.Fatal("the message is missing")
	}
	type summary struct {
		Client            string
		Principal         quota.Principal
		Payload           string
		QoS               byte
		Retain            bool
		Time              time.Time
		Offset            int64
		Partition         metadata.PartitionID
		ContentType       string
		UserPropertyCount int
	}
	gotSummary := summary{
		got.Client,
		got.Principal,
		string(got.Payload),
		got.QoS,
		got.Retain,
		got.Time,
		got.Offset,
		got.Partition,
		string(got.Properties.Field(packet.ContentType)),
		got.Properties.UserPropertyCount(),
	}
	wantSummary := summary{
		Client:            "dev",
		Principal:         m.Principal,
		Payload:           "x",
		QoS:               2,
		Retain:            true,
		Time:              m.Time,
		Offset:            m.Offset,
		Partition:         m.Partition,
		ContentType:       "text",
		UserPropertyCount: 1,
	}
	if diff := cmp.Diff(wantSummary, gotSummary); diff != "" {
		t.Errorf("message (-want +got):\n%s", diff)
	}
	rng := rand.New(rand.NewPCG(1, 1))
	for range 10_000 {
		broken := slices.Clone(v[:rng.IntN(len(v))])
		for i := range broken {
			if rng.IntN(8) == 0 {
				broken[i] = byte(rng.Uint32())
			}
		}
		broken.message("a/b")
		broken.isNewer(v)
		broken.repeats(v)
		broken.withoutMessage()
	}
}

// Messages seeded from a previous broker are superseded by any record, whether it is in the table or only in
// the log. With replaces set, only later records supersede them.
func TestSeed(t *testing.T) {
	for replaces, before := range map[bool]string{false: "device", true: "seed"} {
		inGateway(t, func(t *testing.T, s *site, g *gateway) {
			s.publish(0, "in-table", "device")
			time.Sleep(2 * updateInterval)
			s.publish(0, "in-log", "device")
			var seed []*record.Message
			for _, topic := range []string{"in-table", "in-log", "later", "deleted", "alone"} {
				seed = append(seed, &record.Message{Topic: topic, Payload: []byte("seed"), Time: time.Now(), Partition: metadata.PartitionID{Stream: "mqtt"}})
			}
			if err := g.Seed(t.Context(), seed, replaces); err != nil {
				t.Fatal(err)
			}
			gone := &record.Message{Topic: "gone", Payload: []byte("seed"), Partition: seed[0].Partition}
			for range 2 { // the second seed deletes it
				if err := g.Seed(t.Context(), []*record.Message{gone}, replaces); err != nil {
					t.Fatal(err)
				}
				gone.Payload = nil
			}
			s.publish(0, "later", "device")
			s.publish(0, "deleted", "")
			want := map[string]string{"in-table": before, "in-log": before, "later": "device", "alone": "seed"}
			for range 2 { // before and after a table update
				g.expect(t, want)
				time.Sleep(2 * updateInterval)
			}
		})
	}
}

// A new leader's table is missing the last update. A message that repeats the stale value there must still be
// written.
func TestNewLeaderWithOlderTable(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		a, b := s.start("a"), s.start("b")
		defer a.stop()
		defer b.stop()
		s.publish(0, "valve", "open")
		time.Sleep(2 * updateInterval)
		b.table.show(s.snapshot())
		s.publish(0, "valve", "closed")
		time.Sleep(2 * updateInterval)
		s.publish(0, "valve", "open")
		s.publish(0, "lamp", "on")
		s.lead("b")
		time.Sleep(2 * updateInterval)
		a.expect(t, map[string]string{"valve": "open", "lamp": "on"})
	})
}

// A new leader writes all messages in its log immediately, including those that are committed just after its
// election.
func TestNewLeaderUpdatesImmediately(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		s.publish(0, "lamp", "on")
		s.publish(0, "valve", "closed")
		log := s.store.Log(metadata.PartitionID{Stream: "mqtt"})
		log.Replicate(nil)
		log.SetHighWatermark(1)
		g := s.start("a")
		defer g.stop()
		log.SetHighWatermark(2)
		time.Sleep(2 * checkInterval)
		if _, messages, _ := s.counts(); messages != 2 {
			t.Errorf("the table has %d messages, want 2", messages)
		}
	})
}

// The leader's disk has damaged a retained message before it has reached the table. Another replica has it.
func TestDamagedRecordIsNotSkipped(t *testing.T) {
	inSite(t, func(t *testing.T, s *site) {
		other := newSite(t)
		defer other.close()
		s.replica = other.store
		other.publish(0, "valve", "half open")
		s.publish(0, "valve", "half open")
		s.rot("half open")

		g := s.start("a")
		defer g.stop()
		time.Sleep(2 * updateInterval)
		if _, messages, _ := s.counts(); messages != 1 || len(s.incidents()) > 0 {
			t.Errorf("the table has %d messages, want 1; incidents: %q", messages, s.incidents())
		}
	})
}
