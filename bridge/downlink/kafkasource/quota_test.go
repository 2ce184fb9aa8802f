package kafkasource

import (
	"errors"
	"log/slog"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/bridge/downlink"
	"cistern/bridge/drain"
	"cistern/bridge/kafka"
	"cistern/bridge/kafka/quotatest"
	"cistern/gossip/base/await"
)

// newFinder returns a finder for a topic with two commands, and their origins. It has no inbox, so it panics if it
// moves the site's position.
func newFinder(t *testing.T) (f *finder, cluster *quotatest.Cluster, origins []downlink.Origin) {
	cluster = quotatest.NewCluster(t, kfake.SeedTopics(1, "commands"))
	cluster.Produce(t, &kgo.Record{Topic: "commands", Value: []byte("open")}, &kgo.Record{Topic: "commands", Value: []byte("close")})
	config := kafka.Config{Brokers: cluster.ListenAddrs(), Dial: cluster.Dial}
	s := &Source{Client: kafka.New(config), ClientConfig: config, Topic: "commands", Group: "g", SiteID: func() string { return "site" },
		Fallbacks: new(drain.Fallbacks), Logger: slog.New(slog.DiscardHandler)}
	t.Cleanup(s.Client.Close)
	_, err := s.Client.Metadata(t.Context())
	await.NoError(t, err)
	f = &finder{session: s.newSession(nil), poller: s.Client.NewPoller(0)}
	t.Cleanup(f.poller.Close)
	await.NoError(t, f.each(t.Context(), 0, 2, pollBytes, func(c *downlink.Command, _ bool) bool {
		origins = append(origins, c.Origin)
		return true
	}))
	return f, cluster, origins
}

// A withheld response never makes the site's last command look missing.
func TestLastCommandUnderQuota(t *testing.T) {
	for name, test := range map[string]struct {
		lasts     time.Duration
		committed func(origins []downlink.Origin) downlink.Origin // nil if the group has no offset
		wantErr   error
	}{
		"the quota is lifted":        {lasts: 25 * time.Second},
		"the group has no offset":    {time.Hour, nil, kafka.ErrThrottled},
		"the group vouches":          {time.Hour, func(o []downlink.Origin) downlink.Origin { return o[1] }, nil},
		"the group is behind":        {time.Hour, func(o []downlink.Origin) downlink.Origin { return o[0] }, kafka.ErrThrottled},
		"the group has another last": {time.Hour, func([]downlink.Origin) downlink.Origin { return downlink.Origin{Next: 2, Sum: 1} }, kafka.ErrThrottled},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, cluster, origins := newFinder(t)
				if test.committed != nil {
					f.stored[0] = test.committed(origins)
					f.commitAll(t.Context())
				}
				cluster.Set(quotatest.Default, quotatest.ConsumerByteRate, 1)
				defer time.AfterFunc(test.lasts, func() { cluster.Set(quotatest.Default, quotatest.ConsumerByteRate, 0) }).Stop()
				err := f.findLast(t.Context(), 0, 2, origins[1])
				if err == nil { // with a backlog, the comparison with the group follows
					_, _, err = f.committed(t.Context(), 0, 2)
				}
				if !errors.Is(err, test.wantErr) {
					t.Errorf("got %v, want %v", err, test.wantErr)
				}
			})
		})
	}
}

func TestResponseWithoutBatchesIsNoProof(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, cluster, origins := newFinder(t)
		cluster.ControlKey(int16(kmsg.Fetch), func(req kmsg.Request) (kmsg.Response, error, bool) {
			cluster.KeepControl()
			partitions := []kmsg.FetchResponseTopicPartition{{HighWatermark: 2, LastStableOffset: 2}}
			return &kmsg.FetchResponse{Version: req.GetVersion(), Topics: []kmsg.FetchResponseTopic{{Topic: "commands", Partitions: partitions}}}, nil, true
		})
		if err := f.findLast(t.Context(), 0, 2, origins[1]); !errors.Is(err, kafka.ErrProtocol) {
			t.Errorf("got %v, want a protocol error", err)
		}
	})
}
