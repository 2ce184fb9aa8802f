package kafkasink

import (
	"context"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/kafka"
	"cistern/bridge/status"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// describeProducer makes DescribeProducers list a producer of topic "t", until forget is called.
func (tu *testUpstream) describeProducer(producer int64, lastSequence int32) (forget func()) {
	var forgotten atomic.Bool
	tu.control(kmsg.DescribeProducers, func(req kmsg.Request) kmsg.Response {
		if forgotten.Load() {
			return nil
		}
		resp := req.ResponseKind().(*kmsg.DescribeProducersResponse)
		list := []kmsg.DescribeProducersResponseTopicPartitionActiveProducer{{ProducerID: producer + 1, LastSequence: 7}, {ProducerID: producer, LastSequence: lastSequence}}
		resp.Topics = []kmsg.DescribeProducersResponseTopic{{Topic: "t", Partitions: []kmsg.DescribeProducersResponseTopicPartition{{ActiveProducers: list}}}}
		return resp
	})
	return func() { forgotten.Store(true) }
}

// If DescribeProducers lists the flow's producer ID, the gateway does not read any upstream records. The test
// responds the way Kafka and Redpanda do, because kfake only lists transactional producers.
func TestPositionFromDescribeProducers(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 30)
		crashed := c.drainAndCrash(setup{}, log)
		c.describeProducer(cursorOf(t, crashed, log).Producer, 299)
		fetches := c.count(kmsg.Fetch)
		sent := c.drain(setup{state: crashed}, log.Fill(t, 3, 10)).Drainer.Status().Uplink.Records
		if fetches.Hits() != 0 || sent != 30 {
			t.Errorf("got %d fetches and %d sent records, want 0 and 30", fetches.Hits(), sent)
		}
		c.expectAll(log)
	})
}

// The leader lists a batch that its followers don't have yet, and then dies. Its successor has never heard of
// the producer. The cursor does not advance past that batch. If the broker hides its log end offset, the
// cursor does advance, and moves back once the batch is gone.
func TestListedRecordsAreLost(t *testing.T) {
	for name, showsLogEnd := range map[string]bool{"Apache Kafka": true, "no log end offset": false} {
		run(t, name, func(t *testing.T) {
			c, log := fakeTopic(t, 6)
			state := c.drain(setup{}, log).State
			c.writeOthers(20, 10)
			var dead atomic.Bool
			forget := c.describeProducer(cursorOf(t, state, log).Producer, 99)
			c.control(kmsg.ListOffsets, func(req kmsg.Request) kmsg.Response {
				if dead.Load() || !showsLogEnd || req.(*kmsg.ListOffsetsRequest).ReplicaID != -2 {
					return nil
				}
				resp := req.ResponseKind().(*kmsg.ListOffsetsResponse)
				resp.Topics = []kmsg.ListOffsetsResponseTopic{{Topic: "t", Partitions: []kmsg.ListOffsetsResponseTopicPartition{{Offset: 120}}}}
				return resp
			})
			g := c.gateway(setup{state: state}, log.Fill(t, 4, 10))
			if showsLogEnd {
				if p := g.awaitState(status.DrainRetrying); p.Cursor != 60 || !strings.Contains(p.Reason, "lag behind their leader") {
					t.Errorf("got cursor %d and reason %q, want 60 and the lag", p.Cursor, p.Reason)
				}
			} else {
				g.AwaitDrained(nil, log)
			}
			g.Stop()
			forget()
			dead.Store(true)
			g = c.gateway(setup{state: state}, log)
			g.Until("40 records are sent", func(s drain.Status) bool { return s.Uplink.Records == 40 })
			g.Stop()
			c.expectReported(log, g.Reported())
			g.expectNoReport()
		})
	}
}

// A gateway that can't look up its position resends the batches in doubt after a crash. The broker recognizes
// the last five as duplicates. If there are more, or they were merged, the gateway continues with a new
// producer ID and reports them.
func TestCrashWithoutLookup(t *testing.T) {
	for blindness, blind := range blindBrokers {
		for name, test := range map[string]struct {
			batches int
			before  setup
			exact   bool
		}{
			"five batches":   {5, unmerged, true},
			"thirty batches": {30, unmerged, false},
			"merged batches": {5, setup{batchBytes: sinkDecides}, false},
		} {
			run(t, blindness+", "+name, func(t *testing.T) {
				c, log := fakeTopic(t, test.batches)
				crashed := c.drainAndCrash(test.before, log)
				restore := blind(c)
				g := c.drain(setup{state: crashed}, log.Fill(t, 10, 10))
				restore()
				c.expectReported(log, g.Reported())
				if test.exact && blindness != emptyList { // with an empty list, the gateway has no batch yet that would let it tell
					g.expectNoReport()
				}
			})
		}
	}
}

// Clean restarts neither resend nor report anything, whatever features the broker lacks.
func TestRestartsWithoutLookup(t *testing.T) {
	for name, blind := range blindBrokers {
		run(t, name, func(t *testing.T) {
			c, log := fakeTopic(t, 0)
			restore, s := blind(c), setup{alone: true, state: sinktest.NewState()}
			for range 3 {
				g := c.gateway(s, log.Fill(t, 1, 10))
				g.AwaitDrained(nil, log)
				g.finish(log.Fill(t, 2, 10)).expectNoReport()
			}
			restore()
			c.expectAll(log)
		})
	}
}

// The status reports a missing READ permission.
func TestMissingReadPermissionIsShown(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 1)
		blindBrokers["no READ"](c)
		if u := c.drain(setup{}, log).sink.Uplink(); u.FallbackNames() != drain.NoLookups || !strings.Contains(u.Fallbacks[0].Detail, "--operation Read --topic t") {
			t.Errorf("got the fallbacks %+v, want %s with the command that grants READ", u.Fallbacks, drain.NoLookups)
		}
	})
}

const emptyList = "no producer ids, and an empty list of producers"

// blindBrokers are ways to prevent the gateway from recognizing its batches on a broker, until restore is
// called.
var blindBrokers = map[string]func(*testUpstream) (restore func()){
	"no READ": func(c *testUpstream) func() {
		return c.fail(kerr.TopicAuthorizationFailed, kmsg.Fetch, kmsg.DescribeProducers).Remove
	},
	"no producer ids": func(c *testUpstream) func() {
		fault := c.fail(kerr.UnsupportedVersion, kmsg.DescribeProducers)
		c.dropsIDs = true
		return fault.Remove
	},
	emptyList: func(c *testUpstream) func() {
		c.dropsIDs = true
		return func() {}
	},
}

// withoutIDs is a sink whose broker serves batches without their producer IDs, like a broker that stores
// individual records.
type withoutIDs struct{ drain.Sink }

func (w withoutIDs) Open(ctx context.Context, p metadata.PartitionID, c *drain.Cursor, opening drain.OpenOptions) (drain.Sender, error) {
	locate := opening.Locate
	opening.Locate = func(ctx context.Context, up drain.Upstream) error {
		up.Reader = readerWithoutIDs{up.Reader}
		return locate(ctx, up)
	}
	return w.Sink.Open(ctx, p, c, opening)
}

type readerWithoutIDs struct{ drain.Reader }

func (r readerWithoutIDs) Headers(ctx context.Context, offset int64, maxBytes int) ([]batch.Header, int, error) {
	headers, bytes, err := r.Reader.Headers(ctx, offset, maxBytes)
	for i := range headers {
		headers[i].Producer = batch.NoProducer
	}
	return headers, bytes, err
}

// On a slow link, a scan stops at its time limit. The records in doubt are then resent and reported.
func TestScanEndsOnSlowLink(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 0)
		c.writeOthers(1, 1)
		crashed := c.drainAndCrash(setup{}, log.Fill(t, 1, 10))
		editCursor(t, crashed, log, func(c *drain.Cursor) { c.Position, c.UpstreamOffset, c.Anchored = 10, 11, true })
		c.writeOthers(40, 20_000)
		link := &sinktest.Link{RoundTrip: 2 * time.Second, BytesPerSecond: 32_000}
		g := c.drain(setup{state: crashed, wrap: link.Wrap}, log.Fill(t, 1, 10))
		want := []status.InDoubtRange{{Stream: "t", First: 10, Last: 19, Doubt: drain.DoubtUnknown}}
		if got := g.Reported(); !slices.Equal(got, want) {
			t.Errorf("got the reports %+v, want %+v", got, want)
		}
		c.expectReported(log, g.Reported())
	})
}

// A scan outlasts minutes without a response to Fetch. If it never gets one, the drain continues after all, and
// reports the records in doubt.
func TestScanWithoutResponse(t *testing.T) {
	t.Parallel()
	for silence, wantReports := range map[time.Duration]int{10 * time.Minute: 0, 24 * time.Hour: 1} {
		run(t, silence.String(), func(t *testing.T) {
			c, log := fakeTopic(t, 0)
			appendAt(t, log, 20, time.Now().AddDate(0, 0, -30))
			crashed := c.drainAndCrash(setup{}, log)
			end := time.Now().Add(silence)
			c.fake.ControlKey(int16(kmsg.Fetch), func(kmsg.Request) (kmsg.Response, error, bool) {
				c.fake.KeepControl()
				return nil, nil, time.Now().Before(end)
			})
			g := c.gateway(setup{state: crashed}, log)
			time.Sleep(time.Hour)
			if cursor, reports := g.Cursor(log), g.Reported(); cursor != log.EndOffset() || len(reports) != wantReports {
				t.Errorf("after an hour: got cursor %d and the reports %+v, want %d and %d reports", cursor, reports, log.EndOffset(), wantReports)
			}
			g.Stop()
			time.Sleep(silence)
			c.expectReported(log, g.Reported())
		})
	}
}

// A lost response does not stop a gateway that lacks the READ permission. It resends its merged batch with
// the same boundaries, even though the backlog has grown by then.
func TestLostResponseWithoutReadPermission(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 3)
		fault := c.fail(kerr.TopicAuthorizationFailed, kmsg.Fetch, kmsg.DescribeProducers)
		var network sinktest.Network
		var once sync.Once
		c.control(kmsg.Produce, func(kmsg.Request) kmsg.Response {
			once.Do(func() {
				network.LoseResponse()
				log.Fill(t, 3, 10)
			})
			return nil
		})
		g := c.drain(setup{wrap: network.Wrap, batchBytes: sinkDecides}, log)
		if fault.Hits() == 0 || g.partition().Resent == 0 {
			t.Errorf("got %d denied lookups and %d repeated batches, want some of each", fault.Hits(), g.partition().Resent)
		}
		fault.Remove()
		c.expectAll(log)
	})
}

// A broker may respond with DUPLICATE_SEQUENCE_NUMBER to a merged batch when it only has the first records.
// The rest must not count as delivered.
func TestDuplicateResponseToOverlappingBatch(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, log := fakeTopic(t, 3)
		state := c.drain(setup{}, log).State
		late := c.gateway(setup{state: state.Survive(true), batchBytes: sinkDecides}, log)
		late.awaitState(status.DrainIdle)
		c.drain(setup{state: state}, sinktest.NewLog("t", 0).Fill(t, 3, 10).Fill(t, 1, 4)) // another gateway is four records ahead
		duplicate := c.failProduce(kerr.DuplicateSequenceNumber, 1, hasSequence30)
		late.finish(log.Fill(t, 1, 10))
		if duplicate.Hits() != 1 {
			t.Errorf("got %d duplicates, want 1", duplicate.Hits())
		}
		c.expectAll(log)
	})
}

// The target does not change when partitions are added to the topic. It is chosen again in another cluster,
// or if the topic has fewer partitions.
func TestTargetPartition(t *testing.T) {
	p := metadata.PartitionID{Stream: "s", Partition: 5}
	topic := func(n int) kafka.Topic { return kafka.Topic{Name: "t", Partitions: make([]kafka.TopicPartition, n)} }
	for name, test := range map[string]struct {
		targetOf     func(metadata.PartitionID) int64
		first        int32 // target in a new topic with 3 partitions
		fewer        int32 // target after the topic was replaced by one with 2 partitions
		otherCluster int32 // target in a topic with 4 partitions in another cluster
	}{
		"partition's number": {nil, 2, 1, 1},
		"site's number":      {func(p metadata.PartitionID) int64 { return 1<<40 + 1 + int64(p.Partition) }, 1, 0, 2},
	} {
		t.Run(name, func(t *testing.T) {
			s := &Sink{cfg: Config{TargetOf: test.targetOf}}
			c := drain.NewCursor(0)
			if to := s.target(p, c.Target, "c", topic(3)); to.Partition != test.first {
				t.Errorf("first target: got %d, want %d", to.Partition, test.first)
			}
			c.BeginAssigned(time.Now(), drain.Target{Cluster: "c", Topic: "t", Partition: 2}, 1, 0, 0)
			for n, want := range map[int]int32{3: 2, 4: 2, 8: 2, 2: test.fewer} {
				if to := s.target(p, c.Target, "c", topic(n)); to.Partition != want {
					t.Errorf("target with %d partitions: got %d, want %d", n, to.Partition, want)
				}
			}
			if to := s.target(p, c.Target, "other", topic(4)); to.Partition != test.otherCluster {
				t.Errorf("target in another cluster: got %d, want %d", to.Partition, test.otherCluster)
			}
		})
	}
}

func TestTopicTemplate(t *testing.T) {
	for template, ok := range map[string]bool{"{stream}": true, "{site}.{stream}": true, "x-{stream}_y": true,
		"fixed": true, "{site}": true, "{stream}/x": false, "{zone}.{stream}": false} {
		if err := checkTemplate(template, "plant"); (err == nil) != ok {
			t.Errorf("checkTemplate(%q): got %v, want valid = %t", template, err, ok)
		}
	}
	if got := TopicName("{site}.{stream}", "plant", "alarms"); got != "plant.alarms" {
		t.Errorf("expand: got %q, want plant.alarms", got)
	}
}
