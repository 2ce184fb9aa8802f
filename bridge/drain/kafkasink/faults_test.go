package kafkasink

import (
	"bytes"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"cistern/bridge/drain"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// TestCutAtEveryStep closes all connections at each step of a gateway, which keeps running.
func TestCutAtEveryStep(t *testing.T) {
	t.Parallel()
	for _, mode := range modes {
		run(t, mode.String(), func(t *testing.T) {
			c := newCentre(t).forMode(mode)
			atEveryStep(t, 24, func(at int) bool { return c.cutOnce(t, mode, at) })
		})
	}
}

// cutOnce closes all connections at a step. It returns false if the drain was done before this step.
func (c *testCentre) cutOnce(t *testing.T, mode Mode, at int) bool {
	stream := uniqueName("cut")
	c.create(stream, 1)
	log := newLog(stream, 0).fill(t, 8, 10)
	cut := newCrasher(at)
	cut.once = true
	cfg := setup{wrap: cut.wrap}
	cfg.sink.Mode = mode
	g := c.gateway(cfg, log)
	g.awaitDrained(log)
	g.stop()
	c.expectEach(stream, 0, fmt.Sprintf("cut at step %d", at), log)
	return cut.steps >= at
}

func TestLeaderMoves(t *testing.T) {
	t.Parallel()
	for _, mode := range modes {
		run(t, mode.String(), func(t *testing.T) {
			c := fakeCentre(t, kfake.Ports(9092, 9093, 9094)).forMode(mode)
			c.create("moves", 3)
			var logs []*fakeLog
			for p := range int32(3) {
				logs = append(logs, newLog("moves", p))
			}
			g := c.gateway(setupFor(mode, nil), logs...)
			for round := range 30 {
				for _, l := range logs {
					l.append(t, 5, metadata.CodecSnappy)
				}
				for p := range int32(3) {
					if err := c.fake.MoveTopicPartition("moves", p, int32(round)%3); err != nil {
						t.Fatal(err)
					}
				}
			}
			g.awaitDrained(logs...)
			g.stop()
			for p, l := range logs {
				c.expect("moves", int32(p), l.id, offsets(0, 150))
			}
		})
	}
}

func TestRetriableErrors(t *testing.T) {
	for _, e := range []*kerr.Error{kerr.NotLeaderForPartition, kerr.LeaderNotAvailable, kerr.RequestTimedOut,
		kerr.NotEnoughReplicas, kerr.NotEnoughReplicasAfterAppend, kerr.KafkaStorageError, kerr.UnknownTopicOrPartition,
		kerr.UnknownServerError} {
		run(t, e.Message, func(t *testing.T) {
			c := fakeCentre(t, kfake.SeedTopics(1, "passing"))
			log := newLog("passing", 0).fill(t, 12, 10)
			n := 0
			c.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: e, Count: 2, When: func(kmsg.Request) bool {
				n++
				return n == 2 || n == 9 // the first batch of a window, and one in the middle
			}})
			g := c.gateway(setup{}, log)
			g.awaitDrained(log)
			g.stop()
			c.expect("passing", 0, log.id, offsets(0, 120))
		})
	}
}

// NOT_ENOUGH_REPLICAS_AFTER_APPEND: the broker returns an error, but has stored the batch. The gateway looks
// it up, and does not send it again.
func TestErrorAfterAppend(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeCentre(t, kfake.SeedTopics(1, "twice"))
		log := newLog("twice", 0).fill(t, 10, 10)
		hasSequence := func(sequence int32) func(kmsg.Request) bool {
			return func(req kmsg.Request) bool {
				h, err := batch.ParseHeader(req.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records)
				return err == nil && h.Sequence == sequence
			}
		}
		stored := c.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.NotEnoughReplicasAfterAppend, When: hasSequence(30)})
		duplicate := c.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.DuplicateSequenceNumber, When: hasSequence(30)})
		g := c.gateway(setup{}, log)
		g.awaitDrained(log)
		g.stop()
		if stored.Hits() != 1 || duplicate.Hits() != 0 {
			t.Errorf("got %d errors after append and %d duplicates, want 1 and 0", stored.Hits(), duplicate.Hits())
		}
		c.expect("twice", 0, log.id, offsets(0, 100))
	})
}

func TestThrottle(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeCentre(t, kfake.SeedTopics(1, "throttled"))
		const wait = 250 * time.Millisecond
		var mu sync.Mutex
		var times []time.Time
		c.fake.ControlKey(int16(kmsg.Produce), func(req kmsg.Request) (kmsg.Response, error, bool) {
			c.fake.KeepControl()
			mu.Lock()
			defer mu.Unlock()
			times = append(times, time.Now())
			if len(times) > 1 {
				return nil, nil, false
			}
			resp := req.ResponseKind().(*kmsg.ProduceResponse)
			resp.ThrottleMillis = int32(wait.Milliseconds())
			st := kmsg.NewProduceResponseTopic()
			st.Topic = "throttled"
			sp := kmsg.NewProduceResponseTopicPartition()
			sp.ErrorCode = kerr.RequestTimedOut.Code
			st.Partitions = append(st.Partitions, sp)
			resp.Topics = append(resp.Topics, st)
			return resp, nil, true
		})
		log := newLog("throttled", 0).fill(t, 3, 10)
		g := c.gateway(setup{}, log)
		g.awaitDrained(log)
		g.stop()
		mu.Lock()
		defer mu.Unlock()
		if pause := times[1].Sub(times[0]); pause < wait {
			t.Errorf("next request after %v, want at least the throttle time %v", pause, wait)
		}
		c.expect("throttled", 0, log.id, offsets(0, 30))
	})
}

func TestMissingTopic(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newCentre(t)
		stream := uniqueName("late")
		log := newLog(stream, 0).fill(t, 3, 10)
		g := c.gateway(setup{}, log)
		g.waitUntil("the status shows the missing topic, and the uplink is up", func(s drain.Status) bool {
			return strings.Contains(s.Partitions[0].Reason, "does not exist at the centre") && s.Uplink.State == drain.UplinkUp
		})
		c.create(stream, 1)
		g.drainer.RetryNow()
		g.awaitDrained(log)
		g.stop()
		c.expect(stream, 0, log.id, offsets(0, 30))
	})
}

// Only topics for streams with records are created. The status lists them.
func TestCreateTopics(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newCentre(t)
		stream := uniqueName("made")
		var logs []*fakeLog
		for p := range int32(3) {
			logs = append(logs, newLog(stream, p).fill(t, 2, 10))
		}
		var s setup
		s.sink.Site, s.sink.Topic, s.sink.CreateTopics = "site7", "{site}.{stream}", true
		s.sink.Partitions = func(string) int32 { return 3 }
		g := c.gateway(s, append([]*fakeLog{newLog(uniqueName("unused"), 0)}, logs...)...)
		g.awaitDrained(logs...)
		if made := g.drainer.Status().Uplink.Created; !slices.Equal(made, []string{"site7." + stream}) {
			t.Errorf("created topics in the status: got %v, want site7.%s", made, stream)
		}
		g.stop()
		for p, l := range logs {
			c.expect("site7."+stream, int32(p), l.id, offsets(0, 20))
		}
	})
}

func TestGapsInTheLog(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newCentre(t)
		stream := uniqueName("gaps")
		c.create(stream, 1)
		log := newLog(stream, 0).fill(t, 5, 10)
		state := newState()
		g := c.gateway(setup{state: state}, log)
		g.awaitDrained(log)
		g.stop()
		log.fill(t, 10, 10)    // 50 to 149
		log.trim(80)           // retention deletes 50 to 79 before they are drained
		log.corrupt[100] = 119 // flash loses 100 to 119
		g = c.gateway(setup{state: state}, log)
		g.awaitDrained(log)
		s := g.drainer.Status().Partitions[0]
		g.stop()
		c.expect(stream, 0, log.id, slices.Concat(offsets(0, 50), offsets(80, 100), offsets(120, 150)))
		if s.Missed != 50 {
			t.Errorf("got %d missed records, want 50", s.Missed)
		}
		// After a crash, the position that is looked up at the centre must include the gaps.
		log.fill(t, 2, 10)
		g = c.gateway(setup{state: state.afterCrash(unsyncedLost)}, log)
		g.awaitDrained(log)
		g.stop()
		c.expect(stream, 0, log.id, slices.Concat(offsets(0, 50), offsets(80, 100), offsets(120, 170)))
	})
}

func TestUplinkToAnotherCluster(t *testing.T) {
	virtual(t, func(t *testing.T) {
		first := fakeCentre(t, kfake.ClusterID("first"), kfake.SeedTopics(1, "cluster"))
		second := fakeCentre(t, kfake.ClusterID("second"), kfake.SeedTopics(1, "cluster"))
		log := newLog("cluster", 0).fill(t, 5, 10)
		state := newState()
		g := first.gateway(setup{state: state}, log)
		g.awaitDrained(log)
		g.stop()
		log.fill(t, 5, 10)
		var logged bytes.Buffer
		g = second.gateway(setup{state: state, logger: slog.New(slog.NewTextHandler(&logged, nil))}, log)
		g.awaitDrained(log)
		s := g.drainer.Status()
		g.stop()
		if s.Uplink.ClusterID != "second" {
			t.Errorf("got cluster %q, want second", s.Uplink.ClusterID)
		}
		if !strings.Contains(logged.String(), "cluster_before=first") {
			t.Errorf("the log has no line about the new cluster: %s", logged.String())
		}
		first.expect("cluster", 0, log.id, offsets(0, 50))
		second.expect("cluster", 0, log.id, offsets(50, 100))
	})
}

func TestRefusedSequenceNumberStopsPartition(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeCentre(t, kfake.SeedTopics(1, "order"))
		log := newLog("order", 0).fill(t, 10, 10)
		c.refuse(kerr.OutOfOrderSequenceNumber, 30)
		g := c.gateway(setup{}, log)
		s := g.waitUntil("the partition is stopped", func(s drain.Status) bool { return s.Partitions[0].State == drain.StateStopped })
		if p := s.Partitions[0]; p.Cursor != 30 || !strings.Contains(p.Reason, "OUT_OF_ORDER_SEQUENCE_NUMBER") {
			t.Errorf("status: got %+v, want cursor 30 and the error code", p)
		}
		g.stop()
		c.expect("order", 0, log.id, offsets(0, 30))
	})
}

func TestForgottenProducerGetsNewID(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeCentre(t, kfake.SeedTopics(1, "forgotten"))
		log := newLog("forgotten", 0).fill(t, 3, 10)
		g := c.gateway(setup{}, log)
		g.awaitDrained(log)
		before := g.drainer.Status().Partitions[0].ProducerID
		c.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: kerr.UnknownProducerID, Count: 1})
		log.fill(t, 10, 10)
		g.awaitDrained(log)
		if p := g.drainer.Status().Partitions[0]; p.ProducerID == before {
			t.Errorf("the producer id is still %d, want a new one from the cluster", p.ProducerID)
		}
		g.stop()
		c.expect("forgotten", 0, log.id, offsets(0, 130))
	})
}

// cursorOf decodes the stored cursor of a log's partition.
func cursorOf(t *testing.T, s *fakeState, l *fakeLog) (string, drain.Cursor) {
	t.Helper()
	key := fmt.Sprintf("drain/%s/%d", l.id.Stream, l.id.Partition)
	c, err := drain.DecodeCursor(s.Get(key))
	if err != nil {
		t.Fatal(err)
	}
	return key, c
}

// The log at the centre ends before the last acknowledged
// record. The gateway sends the missing records again.
func TestLostRecordsAreSentAgain(t *testing.T) {
	virtual(t, func(t *testing.T) {
		// Without topic ids, the edited cursor below is like that of a partition that lost its last records.
		c := fakeCentre(t, kfake.SeedTopics(1, "lost"), kfake.MaxVersions(kversion.V2_7_0()))
		log := newLog("lost", 0).fill(t, 6, 10)
		state := newState()
		g := c.gateway(setup{state: state}, log)
		g.awaitDrained(log)
		g.stop()
		log.fill(t, 6, 10)
		key, cursor := cursorOf(t, state, log)
		cursor.Position, cursor.CentreOffset, cursor.InDoubt = 100, 100, true
		if err := state.PutSync(key, drain.EncodeCursor(cursor)); err != nil {
			t.Fatal(err)
		}
		g = c.gateway(setup{state: state}, log)
		g.waitUntil("60 records are sent", func(s drain.Status) bool { return s.Uplink.Records >= 60 })
		g.awaitDrained(log)
		g.stop()
		c.expect("lost", 0, log.id, offsets(0, 120))
	})
}

// After 12 hours without a record, the gateway looks up its position at the centre before it sends the next one.
func TestLookupAfterLongPause(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeCentre(t, kfake.SeedTopics(1, "silent"))
		var mu sync.Mutex
		ahead := time.Duration(0)
		now := func() time.Time { mu.Lock(); defer mu.Unlock(); return time.Now().Add(ahead) }
		log := newLog("silent", 0).fill(t, 3, 10)
		g := c.gateway(setup{now: now}, log)
		g.awaitDrained(log)
		lookups := c.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.DescribeProducers}, Observe: true, Count: -1})
		mu.Lock()
		ahead = 13 * time.Hour
		mu.Unlock()
		log.fill(t, 3, 10)
		g.awaitDrained(log)
		g.stop()
		if lookups.Hits() != 1 {
			t.Errorf("got %d lookups after 13 hours without a record, want 1", lookups.Hits())
		}
		c.expect("silent", 0, log.id, offsets(0, 60))
	})
}
