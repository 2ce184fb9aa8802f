//go:build e2e && verify

package kafka

import (
	"errors"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/google/go-cmp/cmp"

	"cistern/bridge/drain/kafkasink"
	"cistern/cross/internal/apachekafka"
	"cistern/gossip/base/await"
)

// By default the drain uses the "sequence" mode, and its status gives the reason.
func TestAutoChoosesSequence(t *testing.T) {
	t.Parallel()
	log := newBacklog(newTopic(t, sharedBroker(t), "auto"), 0)
	log.fill(t, 1, 10)
	g := drainTo(t, sharedBroker(t), log, newState(), nil)
	g.awaitDrained()
	if u := g.d.Status().Uplink; u.Mode != "sequence" || u.ModeReason == "" || u.TooOld != "" {
		t.Errorf("got mode %q with the reason %q, want sequence and a reason", u.Mode, u.ModeReason)
	}
}

func inMode(m kafkasink.Mode) func(*kafkasink.Config) {
	return func(c *kafkasink.Config) { c.Mode = m }
}

// drainWithCrashes fills a log and drains it. The drain crashes four times.
func drainWithCrashes(t *testing.T, log *backlog, mode kafkasink.Mode) {
	t.Helper()
	st := newState()
	for range 4 {
		log.fill(t, 40, 10)
		g := drainTo(t, sharedBroker(t), log, st, inMode(mode))
		before := log.HighWatermark() - 400
		g.awaitCursor(func(cursor int64) bool { return cursor >= before+50 })
		st = st.afterCrash()
		g.stop()
	}
	g := drainTo(t, sharedBroker(t), log, st, inMode(mode))
	g.awaitDrained()
	g.stop()
}

// The drain crashes repeatedly. Each record arrives exactly once.
func TestCrashesDuplicateNothing(t *testing.T) {
	t.Parallel()
	log := newBacklog(newTopic(t, sharedBroker(t), "mode"), 0)
	drainWithCrashes(t, log, kafkasink.ModeSequence)
	if got, want := values(readRecords(t, sharedBroker(t), log.id.Stream)), logOffsets(log); !slices.Equal(got, want) {
		t.Errorf("records (-want +got):\n%s", cmp.Diff(want, got))
	}
}

// With at-least-once delivery, records carry an ID. A consumer that skips IDs it has seen gets each record
// exactly once and in order.
func TestAtLeastOnceRecordsHaveIDs(t *testing.T) {
	t.Parallel()
	log := newBacklog(newTopic(t, sharedBroker(t), "ids"), 0)
	drainWithCrashes(t, log, kafkasink.ModeAtLeastOnce)
	all := readRecords(t, sharedBroker(t), log.id.Stream)
	seen := map[string]bool{}
	var different []*kgo.Record
	for _, r := range all {
		id := idOf(r)
		if id == "" {
			t.Fatalf("the record at offset %d has no id: %v", r.Offset, r.Headers)
		}
		if !seen[id] {
			seen[id], different = true, append(different, r)
		}
	}
	t.Logf("%d records at the broker, %d different", len(all), len(different))
	if got, want := values(different), logOffsets(log); !slices.Equal(got, want) {
		t.Errorf("distinct records (-want +got):\n%s", cmp.Diff(want, got))
	}
	if len(all) == len(different) {
		t.Error("got no duplicates, want some after the crashes")
	}
}

func values(records []*kgo.Record) []string {
	var all []string
	for _, r := range records {
		all = append(all, string(r.Value))
	}
	return all
}

func logOffsets(log *backlog) []string {
	var all []string
	for o := log.StartOffset(); o < log.HighWatermark(); o++ {
		all = append(all, string(value(o)))
	}
	return all
}

// readRecords returns all records of a topic with one partition.
func readRecords(t *testing.T, b *apachekafka.Broker, topic string) []*kgo.Record {
	t.Helper()
	a := admin(t, b)
	ends, err := a.ListEndOffsets(await.Context(t), topic)
	must(t, errors.Join(err, ends.Error()))
	end, _ := ends.Lookup(topic, 0)
	client, err := kgo.NewClient(kgo.SeedBrokers(b.Addr()), kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {0: kgo.NewOffset().AtStart()}}))
	must(t, err)
	defer client.Close()
	ctx := await.Context(t)
	var all []*kgo.Record
	for next := int64(0); next < end.Offset; {
		fetches := client.PollFetches(ctx)
		must(t, fetches.Err())
		fetches.EachRecord(func(r *kgo.Record) {
			next = r.Offset + 1
			all = append(all, r)
		})
	}
	return all
}
