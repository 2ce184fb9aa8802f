package kafkasink

import (
	"bytes"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kversion"

	"cistern/bridge/drain"
)

// editCursor changes the stored cursor of a log.
func editCursor(t *testing.T, state *fakeState, log *fakeLog, change func(*drain.Cursor)) {
	t.Helper()
	key, cursor := cursorOf(t, state, log)
	change(&cursor)
	if err := state.PutSync(key, drain.EncodeCursor(cursor)); err != nil {
		t.Fatal(err)
	}
}

// The centre has lost acknowledged records, but its log is long again, since another partition writes to it.
// The gateway detects the loss by a refused sequence number, and sends the records again.
func TestLostRecordsBehindOtherProducers(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeCentre(t, kfake.SeedTopics(1, "behind"), kfake.MaxVersions(kversion.V2_7_0()))
		log, other := newLog("behind", 0).fill(t, 6, 10), newLog("behind", 1).fill(t, 30, 10)
		state := newState()
		g := c.gateway(setup{state: state}, log)
		g.awaitDrained(log)
		g.stop()
		log.fill(t, 6, 10)
		// As if the centre had acknowledged records 60 to 99, and lost them.
		editCursor(t, state, log, func(c *drain.Cursor) { c.Position, c.CentreOffset, c.InDoubt = 100, 100, false })
		g = c.gateway(setup{state: state}, other)
		g.awaitDrained(other)
		g.stop()
		var logged bytes.Buffer
		g = c.gateway(setup{state: state, logger: slog.New(slog.NewTextHandler(&logged, nil))}, log)
		g.waitUntil("60 records are sent", func(s drain.Status) bool { return s.Uplink.Records >= 60 })
		g.awaitDrained(log)
		g.stop()
		c.expectEach("behind", 0, "lost records before those of another partition", log, other)
		if !strings.Contains(logged.String(), "the centre lost records") {
			t.Errorf("the log has no line about lost records: %s", logged.String())
		}
	})
}

// A topic was deleted and created again during a drain. The gateway continued in the new topic, and crashed.
// After the restart, it must not send these records again under another producer id.
func TestRecreatedTopicInDoubt(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeCentre(t, kfake.SeedTopics(1, "recreated"))
		log := newLog("recreated", 0).fill(t, 10, 10)
		g := c.gateway(setup{}, log)
		g.awaitDrained(log)
		state := g.state
		g.stop()
		editCursor(t, state, log, func(c *drain.Cursor) {
			c.Position, c.CentreOffset, c.InDoubt = 30, 3000, true
			c.Target.TopicID = [16]byte{1, 2, 3} // of the deleted topic
		})
		log.fill(t, 5, 10)
		g = c.gateway(setup{state: state}, log)
		g.awaitDrained(log)
		g.stop()
		c.expect("recreated", 0, log.id, offsets(0, 150))
	})
}

// While a topic was created again, the broker refused the first batches in flight, and stored later ones.
func TestRecreatedTopicWithGap(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeCentre(t, kfake.SeedTopics(1, "gap"))
		log := newLog("gap", 0).fill(t, 10, 10)
		g := c.gateway(setup{}, log)
		g.awaitDrained(log)
		state := g.state
		g.stop()
		refused := kadm.Offsets{}
		refused.AddOffset("gap", 0, 30, -1)
		if _, err := c.admin().DeleteRecords(t.Context(), refused); err != nil {
			t.Fatal(err)
		}
		editCursor(t, state, log, func(c *drain.Cursor) {
			c.Position, c.InDoubt, c.Seed = 10, true, 1
			c.Target.TopicID = [16]byte{1, 2, 3} // of the deleted topic
		})
		log.fill(t, 5, 10)
		g = c.gateway(setup{state: state}, log)
		g.awaitDrained(log)
		g.stop()
		c.expect("gap", 0, log.id, slices.Concat(offsets(30, 100), offsets(0, 30), offsets(100, 150)))
	})
}

// A topic was deleted and created again while the gateway had no records to send. Another producer has
// written to the new topic, so its end does not show that records are missing.
func TestRecreatedTopicWhileIdle(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeCentre(t, kfake.SeedTopics(1, "idle"))
		log, other := newLog("idle", 0).fill(t, 2, 10), newLog("idle", 1).fill(t, 30, 10)
		g := c.gateway(setup{}, log)
		g.awaitDrained(log)
		c.remove("idle")
		time.Sleep(2 * MetadataMaxAge) // the gateway requests the metadata, and the topic is missing
		c.create("idle", 1)
		second := c.gateway(setup{}, other)
		second.awaitDrained(other)
		second.stop()
		g.waitUntil("all records are sent again", func(s drain.Status) bool { return s.Uplink.Records >= 40 })
		log.fill(t, 1, 10)
		g.awaitDrained(log)
		g.stop()
		c.expectEach("idle", 0, "created again while idle", log, other)
	})
}

// Two gateways have copies of a log, and their uplink changes to another cluster. One of them has an older
// cursor. Still no record is stored twice in the new cluster.
func TestCopiedLogsMoveToAnotherCluster(t *testing.T) {
	for _, behind := range []int{0, 1} { // index of the gateway with the older cursor
		run(t, fmt.Sprint(behind), func(t *testing.T) {
			former := fakeCentre(t, kfake.ClusterID("former"), kfake.SeedTopics(1, "moved"))
			c := fakeCentre(t, kfake.SeedTopics(1, "moved"), kfake.MaxVersions(kversion.V4_2_0()))
			log := newLog("moved", 0).fill(t, 10, 10)
			g := former.gateway(setup{}, log)
			g.awaitDrained(log)
			g.stop()
			log.fill(t, 10, 10)
			for i := range 2 {
				state := g.state.afterCrash(unsyncedKept)
				if i == behind {
					editCursor(t, state, log, func(c *drain.Cursor) { c.Position = 50 })
				}
				g := c.gateway(setup{state: state}, log)
				g.awaitDrained(log)
				g.stop()
			}
			first := []int64{50, 100}[behind]
			c.expect("moved", 0, log.id, offsets(first, 200))
		})
	}
}

// In an empty topic, brokers after Kafka 4.2 accept only 0 as the first sequence number.
func TestMoveToEmptyTopic(t *testing.T) {
	virtual(t, func(t *testing.T) {
		former := fakeCentre(t, kfake.ClusterID("former"), kfake.SeedTopics(1, "empty"))
		c := fakeCentre(t, kfake.SeedTopics(1, "empty"))
		log := newLog("empty", 0).fill(t, 10, 10)
		g := former.gateway(setup{}, log)
		g.awaitDrained(log)
		g.stop()
		log.fill(t, 10, 10)
		g = c.gateway(setup{state: g.state}, log)
		g.awaitDrained(log)
		g.stop()
		c.expect("empty", 0, log.id, offsets(100, 200))
	})
}

// The new topic has fewer partitions, so the log gets another target.
func TestRecreatedTopicWithFewerPartitions(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeCentre(t)
		c.create("smaller", 2)
		log := newLog("smaller", 1).fill(t, 3, 10)
		g := c.gateway(setup{}, log)
		g.awaitDrained(log)
		g.stop()
		c.remove("smaller")
		c.create("smaller", 1)
		log.fill(t, 3, 10)
		g = c.gateway(setup{state: g.state}, log)
		g.awaitDrained(log)
		g.stop()
		c.expect("smaller", 0, log.id, offsets(0, 60))
	})
}

// A gateway takes a drain over. Its metadata is from before the topic was created again, and the cursor from after that.
func TestTakeoverWithStaleMetadata(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := fakeCentre(t, kfake.SeedTopics(2, "stale"))
		log, other := newLog("stale", 0).fill(t, 3, 10), newLog("stale", 1).fill(t, 1, 1)
		next := c.gateway(setup{}, other)
		next.awaitDrained(other)
		<-next.drainer.Remove(other.id)
		c.remove("stale")
		c.create("stale", 2)
		first := c.gateway(setup{state: next.state}, log)
		first.awaitDrained(log)
		first.stop()
		if err := next.drainer.Add(log.fill(t, 1, 10), drain.Tenure{Epoch: logEpoch}); err != nil {
			t.Fatal(err)
		}
		next.awaitDrained(log)
		c.expect("stale", 0, log.id, offsets(0, 40))
		if _, cursor := cursorOf(t, next.state, log); cursor.Target.TopicID != c.fake.TopicInfo("stale").TopicID {
			t.Error("the cursor has the id of the deleted topic")
		}
	})
}
