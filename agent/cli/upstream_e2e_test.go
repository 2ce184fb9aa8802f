//go:build e2e

package cli

import (
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/gossip/base/await"
)

// readUpstream reads all records of the Kafka topic mqtt, uncommitted ones too, and returns the
// values of each key in order.
func readUpstream(t *testing.T, address string) (byKey map[string][]string, records int) {
	t.Helper()
	return readTopic(t, address, "mqtt")
}

// readTopic is like readUpstream for any topic.
func readTopic(t *testing.T, address, topic string) (byKey map[string][]string, records int) {
	t.Helper()
	ctx := await.Context(t)
	client, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.ConsumeTopics(topic), kgo.ConsumeResetOffset(kgo.NewOffset().AtStart()),
		kgo.FetchMaxWait(10*time.Millisecond))
	await.NoError(t, err)
	defer client.Close()
	ends, err := kadm.NewClient(client).ListEndOffsets(ctx, topic)
	await.NoError(t, err)
	total := 0
	ends.Each(func(o kadm.ListedOffset) { total += int(o.Offset) })
	byKey = map[string][]string{}
	for records < total {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			t.Fatalf("%d of %d records: %v", records, total, err)
		}
		fetches.EachRecord(func(r *kgo.Record) {
			byKey[string(r.Key)] = append(byKey[string(r.Key)], string(r.Value))
			records++
		})
	}
	return byKey, records
}

func uplinkTo(address string) string {
	return "[uplink.kafka]\nbrokers = ['" + address + "']\ntopic = '{stream}'\n"
}

// checkDrained checks that the upstream has each value from 0 to n-1 once. The values below carried
// were exported, the others drained. Within a topic each of the two groups has to be in order, but
// not one group after the other.
func checkDrained(t *testing.T, address string, carried, n, topics int) {
	t.Helper()
	byKey, records := readUpstream(t, address)
	if records != n {
		t.Errorf("%d records upstream, want %d", records, n)
	}
	for i := range topics {
		var want, got []string
		for v := i; v < n; v += topics {
			want = append(want, fmt.Sprint(v))
		}
		key := fmt.Sprintf("plant/%d", i)
		for _, drained := range []bool{false, true} { // first the exported values, then the drained ones
			for _, value := range byKey[key] {
				if v, err := strconv.Atoi(value); err != nil || drained == (v >= carried) {
					got = append(got, value)
				}
			}
		}
		if diff := cmp.Diff(want, got); diff != "" {
			t.Errorf("values of %s (-want +got):\n%s", key, diff)
		}
	}
}
