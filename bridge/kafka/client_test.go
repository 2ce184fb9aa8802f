package kafka

import (
	"context"
	"errors"
	"io"
	"net"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/google/go-cmp/cmp"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"cistern/gossip/base/await"
	streams "cistern/gossip/metadata"
	"cistern/segstore/batch"
)

func newClient(t *testing.T, opts ...kfake.Opt) (*Client, *kfake.Cluster) {
	t.Helper()
	cluster, err := kfake.NewCluster(opts...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(cluster.Close)
	c := New(Config{Brokers: cluster.ListenAddrs(), ClientID: "test", DialTimeout: await.Limit, RequestTimeout: await.Limit})
	t.Cleanup(c.Close)
	return c, cluster
}

func TestClient(t *testing.T) {
	for name, opts := range map[string][]kfake.Opt{"2.8": {kfake.MaxVersions(kversion.V2_8_0())}, "latest": nil} {
		t.Run(name, func(t *testing.T) {
			ctx := t.Context()
			c, _ := newClient(t, append(opts, kfake.NumBrokers(3), kfake.DefaultNumPartitions(1), kfake.ClusterID("the-cluster"))...)
			cluster, err := c.Metadata(ctx, "made")
			if err != nil {
				t.Fatal(err)
			}
			if cluster.ID != "the-cluster" || len(cluster.Brokers) != 3 || !errors.Is(cluster.Topics["made"].Err, kerr.UnknownTopicOrPartition) {
				t.Errorf("metadata before CreateTopic: got %+v, want no topic", cluster)
			}
			if _, err := c.CreateTopic(ctx, NewTopic{Name: "made", Partitions: 4}); err != nil {
				t.Fatal(err)
			}
			if _, err := c.CreateTopic(ctx, NewTopic{Name: "made", Partitions: 4}); !errors.Is(err, kerr.TopicAlreadyExists) {
				t.Errorf("creating an existing topic: got %v, want TOPIC_ALREADY_EXISTS", err)
			}
			if cluster, err = c.Metadata(ctx, "made"); err != nil || len(cluster.Topics["made"].Partitions) != 4 {
				t.Fatalf("metadata: %+v, %v", cluster, err)
			}
			leader := cluster.Topics["made"].Partitions[2].Leader
			for _, timestamp := range []int64{Earliest, Latest} {
				if offset, err := c.Offset(ctx, leader, "made", 2, timestamp); offset != 0 || err != nil {
					t.Errorf("Offset with timestamp %d: got %d, %v; want 0", timestamp, offset, err)
				}
			}
			if _, err := c.Fetch(ctx, leader, "made", 2, 5, 1000); !errors.Is(err, kerr.OffsetOutOfRange) {
				t.Errorf("Fetch beyond the end: got %v, want OFFSET_OUT_OF_RANGE", err)
			}
			configs, err := c.TopicConfigs(ctx, "made", "missing")
			made, ok := configs["made"]
			if err != nil {
				t.Fatal(err)
			}
			if !ok {
				t.Fatalf("got topic configs %+v, want one for made", configs)
			}
			type summary struct {
				Configs       int
				MaxBatchBytes int64
				LogAppendTime bool
			}
			got := summary{len(configs), made.MaxBatchBytes, made.LogAppendTime}
			want := summary{Configs: 1, MaxBatchBytes: 1048588, LogAppendTime: false}
			if diff := cmp.Diff(want, got); diff != "" {
				t.Errorf("topic config (-want +got):\n%s", diff)
			}
			if id, epoch, err := c.InitProducerID(ctx); id < 0 || epoch != 0 || err != nil {
				t.Errorf("InitProducerID: got id %d, epoch %d, %v; want epoch 0", id, epoch, err)
			}
		})
	}
}

func TestClientUnreachableBroker(t *testing.T) {
	const dead = "gateway:9092"
	reject := func(context.Context, string, string) (net.Conn, error) { return nil, syscall.ECONNREFUSED }
	c := New(Config{Brokers: []string{dead}, Dial: reject})
	defer c.Close()
	if _, err := c.Metadata(t.Context()); !errors.Is(err, ErrNoBroker) || !strings.Contains(err.Error(), dead) {
		t.Errorf("Metadata: got %v, want ErrNoBroker with the address", err)
	}
	if _, err := c.Connect(t.Context(), 3); !errors.Is(err, ErrUnknownBroker) {
		t.Errorf("Connect to a broker that is not in the metadata: got %v", err)
	}
}

// The broker accepts connections but never responds.
func TestClientDialTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dial := func(context.Context, string, string) (net.Conn, error) {
			near, far := net.Pipe()
			go io.Copy(io.Discard, far)
			return near, nil
		}
		c := New(Config{Brokers: []string{"silent:9092"}, Dial: dial})
		defer c.Close()
		start := time.Now()
		if _, err := c.Metadata(t.Context()); !errors.Is(err, ErrNoBroker) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("got %v, want ErrNoBroker and DeadlineExceeded", err)
		}
		if took := time.Since(start); took != DefaultDialTimeout {
			t.Errorf("Metadata failed after %s, want %s", took, DefaultDialTimeout)
		}
	})
}

func TestClientOldBrokers(t *testing.T) {
	c, _ := newClient(t, kfake.MaxVersions(kversion.V0_10_2()))
	if _, err := c.Metadata(t.Context()); !errors.Is(err, ErrTooOld) || (!strings.Contains(err.Error(), "Produce") && !strings.Contains(err.Error(), "Metadata")) {
		t.Errorf("Metadata of Kafka 0.10: got %v, want ErrTooOld with the request", err)
	}
	c, _ = newClient(t, kfake.MaxVersions(kversion.V2_3_0()))
	if _, err := c.Metadata(t.Context()); err != nil {
		t.Errorf("Metadata of Kafka 2.3: %v", err)
	}
	if _, _, err := c.InitProducerID(t.Context()); !errors.Is(err, ErrTooOld) || !strings.Contains(err.Error(), "InitProducerID") {
		t.Errorf("InitProducerID of Kafka 2.3: got %v, want ErrTooOld with the request", err)
	}
	versions, err := c.Versions(t.Context())
	if _, known := versions[kmsg.InitProducerID]; known || versions[kmsg.Produce] != 7 || err != nil {
		t.Errorf("versions of Kafka 2.3: got %v, %v; want Produce 7 and no InitProducerID", versions, err)
	}
}

func TestChooseVersions(t *testing.T) {
	offer := func(change func(map[kmsg.Key]VersionRange)) []kmsg.ApiVersionsResponseApiKey {
		all := map[kmsg.Key]VersionRange{}
		for k, s := range supported {
			all[k] = VersionRange{0, s.Max + 5}
		}
		change(all)
		var keys []kmsg.ApiVersionsResponseApiKey
		for k, s := range all {
			keys = append(keys, kmsg.ApiVersionsResponseApiKey{ApiKey: int16(k), MinVersion: s.Min, MaxVersion: s.Max})
		}
		return keys
	}
	v, err := chooseVersions(offer(func(m map[kmsg.Key]VersionRange) {
		delete(m, kmsg.DescribeProducers)
		m[kmsg.Produce] = VersionRange{3, 8}
	}))
	if err != nil || v[kmsg.Produce] != 8 || v[kmsg.Fetch] != 12 {
		t.Errorf("got %v, %v; want Produce 8, Fetch 12", v, err)
	}
	if _, err := v.versionFor(kmsg.NewPtrDescribeProducersRequest()); !errors.Is(err, ErrTooOld) {
		t.Errorf("version of a request that the broker lacks: got %v, want ErrTooOld", err)
	}
	for name, s := range map[string]VersionRange{"below": {0, 2}, "above": {10, 13}} {
		if _, err := chooseVersions(offer(func(m map[kmsg.Key]VersionRange) { m[kmsg.Produce] = s })); !errors.Is(err, ErrTooOld) {
			t.Errorf("Produce versions %s the supported ones: got %v, want ErrTooOld", name, err)
		}
	}
}

func TestReadMetadataRejectsPartitions(t *testing.T) {
	topic := "t"
	partition := func(n int32) kmsg.MetadataResponseTopicPartition {
		p := kmsg.NewMetadataResponseTopicPartition()
		p.Partition = n
		return p
	}
	for name, partitions := range map[string][]kmsg.MetadataResponseTopicPartition{
		"negative": {partition(-1)},
		"too high": {partition(0), partition(2)},
		"twice":    {partition(0), partition(0)},
	} {
		resp := kmsg.NewPtrMetadataResponse()
		resp.Topics = []kmsg.MetadataResponseTopic{{Topic: &topic, Partitions: partitions}}
		if _, err := readMetadata(resp); !errors.Is(err, ErrProtocol) {
			t.Errorf("%s: got %v, want ErrProtocol", name, err)
		}
	}
}

func TestReadTopicConfig(t *testing.T) {
	const day, never = "86400000", "9223372036854775807"
	for _, c := range []struct {
		values map[string]string
		want   TopicConfig
	}{
		{nil, TopicConfig{}},
		{map[string]string{"max.message.bytes": "20000", "segment.bytes": "1000000"}, TopicConfig{MaxBatchBytes: 20000}},
		{map[string]string{"max.message.bytes": "20000", "segment.bytes": "10000"}, TopicConfig{MaxBatchBytes: 10000}},
		{map[string]string{"message.timestamp.type": "LogAppendTime"}, TopicConfig{LogAppendTime: true}},
		{map[string]string{"cleanup.policy": "delete", "retention.ms": day}, TopicConfig{MaxAge: 24 * time.Hour, AgeSetting: "retention.ms"}},
		{map[string]string{"cleanup.policy": "delete", "retention.ms": "-1"}, TopicConfig{}},
		{map[string]string{"cleanup.policy": "compact", "retention.ms": day}, TopicConfig{Compacted: true}},
		{map[string]string{"cleanup.policy": "compact,delete", "retention.ms": day}, TopicConfig{MaxAge: 24 * time.Hour, AgeSetting: "retention.ms", Compacted: true}},
		{map[string]string{"message.timestamp.before.max.ms": "5000", "message.timestamp.difference.max.ms": never}, TopicConfig{MaxAge: 5 * time.Second, AgeSetting: "message.timestamp.before.max.ms"}},
		{map[string]string{"message.timestamp.difference.max.ms": "5000", "cleanup.policy": "delete", "retention.ms": day}, TopicConfig{MaxAge: 5 * time.Second, AgeSetting: "message.timestamp.difference.max.ms", MaxAhead: 5 * time.Second, AheadSetting: "message.timestamp.difference.max.ms"}},
		{map[string]string{"message.timestamp.after.max.ms": "5000"}, TopicConfig{MaxAhead: 5 * time.Second, AheadSetting: "message.timestamp.after.max.ms"}},
		{map[string]string{"message.timestamp.before.max.ms": never, "retention.ms": "x"}, TopicConfig{}},
	} {
		var entries []kmsg.DescribeConfigsResponseResourceConfig
		for name, value := range c.values {
			entries = append(entries, kmsg.DescribeConfigsResponseResourceConfig{Name: name, Value: &value})
		}
		if got := readTopicConfig(entries); got != c.want {
			t.Errorf("readTopicConfig(%v) = %+v, want %+v", c.values, got, c.want)
		}
	}
}

// Hosted services offer only a few old versions. Reading works with the oldest versions that support record
// batches.
func TestReadWithOldVersions(t *testing.T) {
	for _, fetch := range []int16{4, 5, 6} {
		versions := kversion.Stable()
		for key, version := range map[kmsg.Key]int16{kmsg.Fetch: fetch, kmsg.ListOffsets: fetch - 4, kmsg.Metadata: fetch - 3,
			kmsg.FindCoordinator: 0, kmsg.OffsetCommit: 1, kmsg.OffsetFetch: 1} {
			versions.SetMaxKeyVersion(key.Int16(), version)
		}
		ctx := t.Context()
		c, _ := newClient(t, kfake.NumBrokers(1), kfake.SeedTopics(1, "t"), kfake.MaxVersions(versions))
		cluster, err := c.Metadata(ctx, "t")
		await.NoError(t, err)
		leader := cluster.Topics["t"].Partitions[0].Leader
		builder := batch.NewBuilder(streams.CodecNone)
		_, err = builder.Append(&batch.Record{Value: []byte("v")})
		await.NoError(t, err)
		b, err := builder.AppendTo(nil, batch.NoProducer)
		await.NoError(t, err)
		await.NoError(t, c.Produce(ctx, leader, Batch{Topic: "t", Bytes: b}).Err)

		for timestamp, want := range map[int64]int64{Earliest: 0, Latest: 1} {
			if got, err := c.Offset(ctx, leader, "t", 0, timestamp); got != want || err != nil {
				t.Errorf("ListOffsets %d at %d: got %d, %v; want %d", fetch-4, timestamp, got, err, want)
			}
		}
		if got, err := c.LogEnd(ctx, leader, "t", 0); got != 1 || err != nil {
			t.Errorf("ListOffsets %d for the log end: got %d, %v; want 1", fetch-4, got, err)
		}
		if f, err := c.Fetch(ctx, leader, "t", 0, 0, MaxFetchBytes); len(f.Batches) != len(b) || f.HighWatermark != 1 || err != nil {
			t.Errorf("Fetch %d: got %+v, %v; want the batch", fetch, f, err)
		}
		node, err := c.Coordinator(ctx, "g")
		await.NoError(t, err)
		await.NoError(t, c.Commit(ctx, GroupOffset{Group: "g", Node: node, Topic: "t", Offset: 1}))
		if got, err := c.Committed(ctx, node, "g", "t", 0); got.Offset != 1 || err != nil {
			t.Errorf("committed offset: got %d, %v; want 1", got.Offset, err)
		}
	}
}

func TestUnsupportedRequestIsNotAnOutage(t *testing.T) {
	c, _ := newClient(t, kfake.NumBrokers(1), upToVersion(kmsg.FindCoordinator, -1))
	if _, err := c.Coordinator(t.Context(), "g"); !errors.Is(err, ErrTooOld) || errors.Is(err, ErrNoBroker) {
		t.Errorf("got %v, want ErrTooOld and not ErrNoBroker", err)
	}
}
