package verify

import (
	"errors"
	"io"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/agent/api"
	"cistern/bridge/kafka"
	"cistern/bridge/kafka/quotatest"
)

// withTopic returns the config of a site that has drained a0-99 to a topic with the given cleanup.policy.
func withTopic(t *testing.T, policy string) (Config, *quotatest.Cluster) {
	cluster := quotatest.NewCluster(t)
	must(t, cluster.CreateTopic("new", 1, map[string]string{"cleanup.policy": policy}))
	records := parseRecords("a0-99")
	for _, r := range records {
		r.Topic = "new"
	}
	cluster.Produce(t, records...)
	c := configFor(t, api.Delivery{}, drained("a0-99"))
	c.Kafka = kafka.Config{Brokers: cluster.ListenAddrs(), Dial: cluster.Dial, ClientID: "test"}
	return c, cluster
}

// Under a quota, Run reads all records or names the quota.
func TestUnderQuota(t *testing.T) {
	for name, test := range map[string]struct {
		policy, quota string
		limit         float64
		wantErr       error
	}{
		"few bytes":                  {"delete", quotatest.ConsumerByteRate, 300, nil},
		"few requests":               {"delete", quotatest.RequestPercentage, 0.03, nil},
		"no batch fits":              {"delete", quotatest.ConsumerByteRate, 1, kafka.ErrThrottled},
		"no batch fits, compacted":   {"compact", quotatest.ConsumerByteRate, 1, kafka.ErrThrottled},
		"no request fits, compacted": {"compact", quotatest.RequestPercentage, 0.001, kafka.ErrThrottled},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, cluster := withTopic(t, test.policy)
				cluster.Set("test", test.quota, test.limit)
				result, err := Run(t.Context(), c)
				if !errors.Is(err, test.wantErr) {
					t.Fatalf("got %v, want %v", err, test.wantErr)
				}
				if err == nil && (result.Sites[0].Records != 100 || len(result.Sites[0].Findings) > 0) {
					t.Errorf("got %s, want 100 records and no findings", summary(result))
				}
			})
		})
	}
}

// A compacted topic that serves nothing has been read to its end only if a response shows that.
func TestStallInCompactedTopic(t *testing.T) {
	for name, isEmpty := range map[string]bool{"no records are left": true, "fetches fail": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c, cluster := withTopic(t, "compact")
				cluster.ControlKey(int16(kmsg.Fetch), func(r kmsg.Request) (kmsg.Response, error, bool) {
					cluster.KeepControl()
					cluster.SleepControl(func() { time.Sleep(100 * time.Millisecond) })
					if !isEmpty {
						return nil, io.EOF, true
					}
					topic := r.(*kmsg.FetchRequest).Topics[0]
					partition := kmsg.NewFetchResponseTopicPartition()
					partition.HighWatermark = 100
					return &kmsg.FetchResponse{Version: r.GetVersion(),
						Topics: []kmsg.FetchResponseTopic{{Topic: topic.Topic, TopicID: topic.TopicID, Partitions: []kmsg.FetchResponseTopicPartition{partition}}}}, nil, true
				})
				if _, err := Run(t.Context(), c); (err == nil) != isEmpty {
					t.Errorf("got the error %v, want one: %v", err, !isEmpty)
				}
				time.Sleep(time.Second) // lets the last request end
			})
		})
	}
}
