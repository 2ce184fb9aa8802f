package kafka

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"cistern/bridge/kafka/quotatest"
	"cistern/gossip/base/await"
)

const valueBytes = 10_000

// withRecords returns a client with the ID "test", and a cluster whose topic "t" has three batches of 10 kB.
func withRecords(t *testing.T, opts ...kfake.Opt) (*Client, *quotatest.Cluster) {
	cluster := quotatest.NewCluster(t, append(opts, kfake.SeedTopics(1, "t"))...)
	for range 3 {
		cluster.Produce(t, &kgo.Record{Topic: "t", Value: make([]byte, valueBytes)})
	}
	c := New(Config{Brokers: cluster.ListenAddrs(), Dial: cluster.Dial, ClientID: "test"})
	t.Cleanup(c.Close)
	_, err := c.Metadata(t.Context())
	await.NoError(t, err)
	return c, cluster
}

type fetchFunc func(ctx context.Context, c *Client, offset int64) (FetchResult, error)

// forEachFetch runs a test in virtual time for each way to fetch from topic "t".
func forEachFetch(t *testing.T, name string, test func(*testing.T, fetchFunc)) {
	for way, fetch := range map[string]fetchFunc{
		"Fetch": func(ctx context.Context, c *Client, offset int64) (FetchResult, error) {
			return c.Fetch(ctx, 0, "t", 0, offset, 1)
		},
		"Poll": func(ctx context.Context, c *Client, offset int64) (FetchResult, error) {
			p := c.NewPoller(0)
			defer p.Close()
			results, err := p.Poll(ctx, "t", map[int32]int64{0: offset}, 0, 1)
			if err != nil {
				return FetchResult{}, err
			}
			return results[0], nil
		},
	} {
		t.Run(name+"/"+way, func(t *testing.T) { synctest.Test(t, func(t *testing.T) { test(t, fetch) }) })
	}
}

func TestFetchWaitsForQuota(t *testing.T) {
	oldFetch := kversion.Stable()
	oldFetch.SetMaxKeyVersion(int16(kmsg.Fetch), 7) // the version does not announce that the client must wait
	for name, test := range map[string]struct {
		quota string
		limit float64
		lasts time.Duration
		opts  []kfake.Opt
	}{
		"one batch in ten seconds":  {quotatest.ConsumerByteRate, 1100, time.Hour, nil},
		"short throttle times":      {quotatest.ConsumerByteRate, 2000, time.Hour, nil},
		"old Fetch version":         {quotatest.ConsumerByteRate, 1100, time.Hour, []kfake.Opt{kfake.MaxVersions(oldFetch)}},
		"two requests in a window":  {quotatest.RequestPercentage, 0.021, time.Hour, nil},
		"muted for minutes, lifted": {quotatest.ConsumerByteRate, 10, 25 * time.Second, nil},
	} {
		forEachFetch(t, name, func(t *testing.T, fetch fetchFunc) {
			c, cluster := withRecords(t, test.opts...)
			cluster.Set("test", test.quota, test.limit)
			defer time.AfterFunc(test.lasts, func() { cluster.Set("test", test.quota, 0) }).Stop()
			wasReported := false
			for offset := range int64(3) {
				f, err := fetch(t.Context(), c, offset)
				if err != nil || len(f.Batches) < valueBytes || f.Took != 0 {
					t.Fatalf("offset %d: got %d bytes in %s, %v; want a batch, in no time besides the waits", offset, len(f.Batches), f.Took, err)
				}
				wasReported = wasReported || c.ReadsThrottled()
			}
			time.Sleep(ThrottleShownFor)
			if !wasReported || c.ReadsThrottled() {
				t.Errorf("ReadsThrottled: got %v while reading and %v afterward, want true and false", wasReported, c.ReadsThrottled())
			}
		})
	}
}

// The broker mutes the connection for a quarter of an hour, which must not hold up other requests.
func TestBatchTooLargeForQuota(t *testing.T) {
	forEachFetch(t, "", func(t *testing.T, fetch fetchFunc) {
		c, cluster := withRecords(t)
		cluster.Set("test", quotatest.ConsumerByteRate, 10)
		start := time.Now()
		if _, err := fetch(t.Context(), c, 0); !errors.Is(err, ErrThrottled) || !c.ReadsThrottled() {
			t.Errorf("got %v, and ReadsThrottled %v; want ErrThrottled and true", err, c.ReadsThrottled())
		}
		_, err := c.Metadata(t.Context())
		if took := time.Since(start); err != nil || took != maxThrottledWait {
			t.Errorf("the next request: got %v after %s in all, want a response after %s", err, took, maxThrottledWait)
		}
	})
}

// Callers go on without the records after ErrThrottled, which they must not do because they were canceled.
func TestCanceledWhileThrottled(t *testing.T) {
	forEachFetch(t, "", func(t *testing.T, fetch fetchFunc) {
		c, cluster := withRecords(t)
		cluster.Set("test", quotatest.ConsumerByteRate, 10)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if _, err := fetch(ctx, c, 0); !errors.Is(err, context.DeadlineExceeded) || errors.Is(err, ErrThrottled) {
			t.Errorf("got %v, want only the context's error", err)
		}
	})
}

func TestEmptyFetchResponses(t *testing.T) {
	noBatches := []kmsg.FetchResponseTopic{{Topic: "t", Partitions: []kmsg.FetchResponseTopicPartition{{HighWatermark: 3, LastStableOffset: 3}}}}
	for name, test := range map[string]struct {
		response  kmsg.FetchResponse
		count     int
		wantBatch bool
		wantErr   error
	}{
		"no partition":               {count: 1, wantErr: ErrProtocol},
		"no batches at first":        {response: kmsg.FetchResponse{Topics: noBatches}, count: maxEmptyFetches - 1, wantBatch: true},
		"no batches":                 {response: kmsg.FetchResponse{Topics: noBatches}, count: maxEmptyFetches},
		"no batches while throttled": {response: kmsg.FetchResponse{Topics: noBatches, ThrottleMillis: 1}, count: 100, wantErr: ErrThrottled},
	} {
		forEachFetch(t, name, func(t *testing.T, fetch fetchFunc) {
			c, cluster := withRecords(t)
			for range test.count {
				cluster.ControlKey(int16(kmsg.Fetch), func(req kmsg.Request) (kmsg.Response, error, bool) {
					resp := test.response
					resp.Version = req.GetVersion()
					return &resp, nil, true
				})
			}
			if f, err := fetch(t.Context(), c, 0); !errors.Is(err, test.wantErr) || (len(f.Batches) > 0) != test.wantBatch {
				t.Errorf("got %d bytes, %v; want a batch: %v, %v", len(f.Batches), err, test.wantBatch, test.wantErr)
			}
		})
	}
}

func TestMetadataWithoutPartitions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, cluster := withRecords(t)
		cluster.ControlKey(int16(kmsg.Metadata), func(req kmsg.Request) (kmsg.Response, error, bool) {
			return &kmsg.MetadataResponse{Version: req.GetVersion(), Topics: []kmsg.MetadataResponseTopic{{Topic: new("empty")}}}, nil, true
		})
		got, err := c.Metadata(t.Context(), "empty", "omitted")
		await.NoError(t, err)
		for name, want := range map[string]error{"empty": kerr.LeaderNotAvailable, "omitted": ErrProtocol} {
			if err := got.Topics[name].Err; !errors.Is(err, want) {
				t.Errorf("topic %s: got %v, want %v", name, err, want)
			}
		}
	})
}

// A large Fetch makes do with what is left of the quota, because other clients may never leave all of it.
func TestFetchShrinksToQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, cluster := withRecords(t)
		cluster.Set("test", quotatest.ConsumerByteRate, 2500) // two batches in ten seconds
		_, err := c.Fetch(t.Context(), 0, "t", 0, 0, 1)
		await.NoError(t, err)
		f, err := c.Fetch(t.Context(), 0, "t", 0, 1, MaxFetchBytes)
		if got := len(f.Batches) / valueBytes; got != 1 || err != nil {
			t.Errorf("got %d batches, %v; want the one that fits", got, err)
		}
	})
}
