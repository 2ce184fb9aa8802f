package kafkasink

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
)

// testSite holds the streams of a site, which all go to one topic, and the checkpoints that its gateways share.
type testSite struct {
	t                  *testing.T
	topic              string
	inUse, withRecords []metadata.StreamConfig
	logs               []*sinktest.Log
	state              *sinktest.State
}

func newTestSite(t *testing.T) *testSite {
	return &testSite{t: t, topic: uniqueName(), state: sinktest.NewState()}
}

// add adds a stream with records, and returns its logs.
func (s *testSite) add(name string, partitions int32, isInUse bool) (logs []*sinktest.Log) {
	c := metadata.StreamConfig{Name: name, Partitions: partitions}
	s.withRecords = append(s.withRecords, c)
	if isInUse {
		s.inUse = append(s.inUse, c)
	}
	for n := range partitions {
		logs = append(logs, sinktest.NewLog(name, n).Fill(s.t, 1, 2))
	}
	s.logs = append(s.logs, logs...)
	return logs
}

func (s *testSite) setup() setup {
	c := Config{Topic: s.topic, CreateTopics: true,
		StreamsInUse:       func() []metadata.StreamConfig { return s.inUse },
		StreamsWithRecords: func() []metadata.StreamConfig { return s.withRecords },
		Checkpoints: func() map[metadata.PartitionID][]byte {
			all := map[metadata.PartitionID][]byte{}
			for _, log := range s.logs {
				all[log.ID] = s.state.Get(drain.StateKey(log.ID))
			}
			return all
		},
	}
	return setup{sink: c, state: s.state}
}

// withoutRule returns the setup of a gateway that knows of no streams, and so starts anywhere, as 0.10.0 does.
func (s *testSite) withoutRule() setup { return setup{sink: Config{Topic: s.topic}, state: s.state} }

// expectPlaced checks that a topic has count partitions, and the records of each log where Kafka's producers put their keys.
func (tu *testUpstream) expectPlaced(topic string, count int32, logs ...*sinktest.Log) {
	tu.t.Helper()
	topics, err := tu.admin().ListTopics(tu.t.Context(), topic)
	await.NoError(tu.t, err)
	if got := len(topics[topic].Partitions); got != int(count) {
		tu.t.Fatalf("the topic has %d partitions, want %d", got, count)
	}
	for _, log := range logs {
		isOthers := func(value string) bool { return !strings.HasPrefix(value, log.ID.String()+"@") }
		want := log.ID.Partition % count
		if got := slices.DeleteFunc(tu.read(topic, want), isOthers); !slices.Equal(got, log.Values()) {
			tu.t.Errorf("partition %d has %q of %s, want %q", want, got, log.ID, log.Values())
		}
	}
}

// awaitWaiting waits until all partitions of a stream have stopped for the reason want.
func (g *gateway) awaitWaiting(stream, want string) {
	g.t.Helper()
	g.Until("the stream waits: "+want, func(s drain.Status) bool {
		return !slices.ContainsFunc(s.Partitions, func(p status.PartitionDrain) bool {
			waits := p.State == status.DrainStopped && strings.Contains(p.Reason, want)
			return p.Partition.Stream == stream && !waits
		})
	})
}

func TestCreatedTopicSuitsAllStreams(t *testing.T) {
	for _, test := range []struct {
		inUse, unrouted, orphaned []int32
		want                      int32
	}{
		{inUse: []int32{1}, want: 1},
		{inUse: []int32{4}, want: 4},
		{inUse: []int32{8}, want: 8},
		{inUse: []int32{3, 6}, want: 3},
		{inUse: []int32{4, 6}, want: 2},
		{inUse: []int32{6}, unrouted: []int32{1}, want: 1},
		{inUse: []int32{6}, orphaned: []int32{9}, want: 3},
	} {
		run(t, fmt.Sprint(test), func(t *testing.T) {
			var opts []kfake.Opt
			if realUpstream == "" {
				opts = append(opts, kfake.DefaultNumPartitions(6))
			}
			c, s := newUpstream(t, opts...), newTestSite(t)
			for i, n := range test.inUse {
				s.add(fmt.Sprint("s", i), n, true)
			}
			for _, n := range test.unrouted {
				s.add("unrouted", n, false)
			}
			for _, n := range test.orphaned {
				s.add(metadata.OrphanName(1, "s0"), n, false)
			}
			manual := s.setup()
			manual.sink.CreateTopics = false
			g := c.gateway(manual, s.logs...)
			g.awaitWaiting("s0", fmt.Sprintf("--create --topic %s --partitions %d ", s.topic, test.want))
			g.Stop()
			c.drain(s.setup(), s.logs...)
			c.expectPlaced(s.topic, test.want, s.logs...)
		})
	}
}

// Partitions keep their targets in a recreated topic, so a count that is right for new streams may be wrong for them.
func TestRecreatedTopicSuitsEarlierTargets(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, s := newUpstream(t), newTestSite(t)
		four, six := s.add("four", 4, true), s.add("six", 6, true)
		c.drain(s.setup(), s.logs...)
		c.remove(s.topic)
		s.inUse, s.withRecords, s.logs = s.inUse[1:], s.withRecords[1:], s.logs[len(four):]
		for _, log := range six {
			log.Fill(t, 1, 2)
		}
		c.drain(s.setup(), six...)
		c.expectPlaced(s.topic, 2, six...)
	})
}

// A stream that would misplace its keys sends nothing and holds up no other. Each fix that its error names lets it drain.
func TestStreamWaitsForSuitableTopic(t *testing.T) {
	for name, test := range map[string]struct {
		topic   int32
		isInUse bool
		hint    string
		fix     func(*testUpstream, *testSite)
	}{
		"enlarged": {3, true, "--partitions 4`", func(c *testUpstream, s *testSite) {
			_, err := c.admin().UpdatePartitions(c.t.Context(), 4, s.topic)
			await.NoError(c.t, err)
		}},
		"created anew": {12, true, "create it anew with 4 partitions", func(c *testUpstream, s *testSite) {
			c.remove(s.topic)
			c.create(s.topic, 4)
		}},
		"left to the gateway, without routes": {12, false, "has 4 partitions", func(c *testUpstream, s *testSite) { c.remove(s.topic) }},
	} {
		run(t, name, func(t *testing.T) {
			c, s := newUpstream(t), newTestSite(t)
			c.create(s.topic, test.topic)
			logs, other := s.add("four", 4, test.isInUse), c.newLog(1)
			both := s.setup()
			both.sink.StreamTopic = func(stream string) string { return map[string]string{other.ID.Stream: "{stream}"}[stream] }
			g := c.gateway(both, append(logs, other)...)
			g.awaitWaiting("four", test.hint)
			g.AwaitDrained(nil, other)
			for n := range test.topic {
				c.expect(s.topic, n, nil)
			}
			test.fix(c, s)
			g.finish(logs...)
			c.expectPlaced(s.topic, 4, logs...)
		})
	}
}

func TestPlacementsThatDrain(t *testing.T) {
	orphan := metadata.OrphanName(1, "s")
	for name, test := range map[string]struct {
		stream     string
		partitions int32
		before     func(*testUpstream, *testSite)
	}{
		"one partition": {"s", 1, nil},
		"a multiple":    {"s", 12, nil},
		"orphaned":      {orphan, 4, nil},
		"another gateway has sent a partition": {"s", 4, func(c *testUpstream, s *testSite) {
			c.drain(s.withoutRule(), s.logs[3])
		}},
		"its orphaned log has sent": {"s", 4, func(c *testUpstream, s *testSite) {
			c.drain(s.withoutRule(), s.add(orphan, 4, false)...)
		}},
		"a change of topic is undone": {"s", 4, func(c *testUpstream, s *testSite) {
			c.drain(s.withoutRule(), s.logs...)
			other := s.withoutRule()
			other.sink.Topic += "-other"
			c.create(other.sink.Topic, 4)
			for _, log := range s.logs {
				log.Fill(c.t, 1, 1)
			}
			g := c.gateway(other, s.logs...)
			g.AwaitDrained(nil, s.logs...)
			g.Stop()
			s.logs[0].Fill(c.t, 1, 1)
		}},
		"its owner has recreated the topic": {"s", 4, func(c *testUpstream, s *testSite) {
			c.drain(s.withoutRule(), s.logs[3])
			c.remove(s.topic)
			c.create(s.topic, 7)
		}},
	} {
		run(t, name, func(t *testing.T) {
			c, s := newUpstream(t), newTestSite(t)
			c.create(s.topic, 6)
			logs := s.add(test.stream, test.partitions, test.stream != orphan)
			if test.before != nil {
				test.before(c, s)
			}
			c.drain(s.setup(), logs...)
		})
	}
}

// What was sent with another partition count, or to another topic, does not excuse a placement.
func TestOtherPlacementsAreNoExcuse(t *testing.T) {
	for name, before := range map[string]func(*testUpstream, *testSite){
		"another stream": func(c *testUpstream, s *testSite) { c.drain(s.withoutRule(), s.add("other", 4, true)...) },
		"another count": func(c *testUpstream, s *testSite) {
			c.drain(s.withoutRule(), s.add(metadata.OrphanName(1, "s"), 1, false)...)
		},
		"another topic": func(c *testUpstream, s *testSite) {
			previous := s.setup()
			previous.sink.Topic = uniqueName()
			c.drain(previous, s.logs...)
		},
	} {
		run(t, name, func(t *testing.T) {
			c, s := newUpstream(t), newTestSite(t)
			c.create(s.topic, 6)
			logs := s.add("s", 4, true)
			before(c, s)
			for _, log := range logs {
				log.Fill(t, 1, 2)
			}
			c.gateway(s.setup(), logs...).awaitWaiting("s", "has 4 partitions")
		})
	}
}
