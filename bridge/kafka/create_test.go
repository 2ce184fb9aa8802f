package kafka

import (
	"errors"
	"slices"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"cistern/gossip/base/await"
)

// upToVersion returns an option that caps the brokers' version of a request. A version of -1 disables the
// request.
func upToVersion(key kmsg.Key, version int16) kfake.Opt {
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(key.Int16(), version)
	return kfake.MaxVersions(versions)
}

// rejectTopics makes the cluster fail every CreateTopics request whose topic violates a policy.
func rejectTopics(cluster *kfake.Cluster, with *kerr.Error, violates func(kmsg.CreateTopicsRequestTopic) bool) {
	cluster.ControlKey(kmsg.CreateTopics.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
		cluster.KeepControl()
		req := r.(*kmsg.CreateTopicsRequest)
		if !violates(req.Topics[0]) {
			return nil, nil, false
		}
		resp := req.ResponseKind().(*kmsg.CreateTopicsResponse)
		resp.Topics = []kmsg.CreateTopicsResponseTopic{{Topic: req.Topics[0].Topic, ErrorCode: with.Code}}
		return resp, nil, true
	})
}

func wantPartitions(t *testing.T, c *Client, topic string, want int) {
	t.Helper()
	cluster, err := c.Metadata(t.Context(), topic)
	if err != nil {
		t.Fatal(err)
	}
	if got := len(cluster.Topics[topic].Partitions); got != want {
		t.Errorf("topic %q has %d partitions, want %d", topic, got, want)
	}
}

func TestCreateTopicPartitions(t *testing.T) {
	c, _ := newClient(t, kfake.NumBrokers(1), kfake.DefaultNumPartitions(3))
	for name, partitions := range map[string]int32{"fewer": 1, "more": 4} {
		if _, err := c.CreateTopic(t.Context(), NewTopic{Name: name, Partitions: partitions}); err != nil {
			t.Fatal(err)
		}
		wantPartitions(t, c, name, int(partitions))
	}
}

func TestCreateTopicDropsRejectedSettings(t *testing.T) {
	compact, small, large := Setting{"cleanup.policy", "compact"}, Setting{"segment.bytes", "16777216"}, Setting{"segment.bytes", "52428800"}
	for name, test := range map[string]struct {
		with           *kerr.Error
		rejected, want []Setting
	}{
		"none":         {nil, nil, []Setting{compact, small}},
		"first value":  {kerr.PolicyViolation, []Setting{small}, []Setting{compact, large}},
		"both values":  {kerr.InvalidConfig, []Setting{small, large}, []Setting{compact}},
		"first name":   {kerr.InvalidRequest, []Setting{compact}, []Setting{small}},
		"all settings": {kerr.UnknownServerError, []Setting{compact, small, large}, nil},
	} {
		t.Run(name, func(t *testing.T) {
			c, cluster := newClient(t, kfake.NumBrokers(1))
			rejectTopics(cluster, test.with, func(topic kmsg.CreateTopicsRequestTopic) bool {
				return slices.ContainsFunc(topic.Configs, func(c kmsg.CreateTopicsRequestTopicConfig) bool {
					return slices.Contains(test.rejected, Setting{c.Name, *c.Value})
				})
			})
			got, err := c.CreateTopic(t.Context(), NewTopic{Name: "made", Partitions: 1, Settings: []Setting{compact, small, large}})
			if err != nil || !slices.Equal(got, test.want) {
				t.Errorf("got %v, %v; want %v", got, err, test.want)
			}
			wantPartitions(t, c, "made", 1)
		})
	}
}

func TestCreateTopicRejectedForAnotherReason(t *testing.T) {
	for _, want := range []*kerr.Error{kerr.PolicyViolation, kerr.TopicAuthorizationFailed} {
		c, cluster := newClient(t, kfake.NumBrokers(1))
		rejectTopics(cluster, want, func(kmsg.CreateTopicsRequestTopic) bool { return true })
		if _, err := c.CreateTopic(t.Context(), NewTopic{Name: "made", Partitions: 1, Settings: []Setting{{"segment.ms", "1"}}}); !errors.Is(err, want) {
			t.Errorf("got %v, want %v", err, want)
		}
	}
}

func TestCreateTopicOnOldBrokers(t *testing.T) {
	t.Run("no defaults", func(t *testing.T) {
		c, cluster := newClient(t, kfake.NumBrokers(2), upToVersion(kmsg.CreateTopics, minDefaultsVersion-1))
		rejectTopics(cluster, kerr.InvalidPartitions, func(topic kmsg.CreateTopicsRequestTopic) bool {
			return topic.NumPartitions < 1 || topic.ReplicationFactor != 2
		})
		if _, err := c.CreateTopic(t.Context(), NewTopic{Name: "made", Partitions: 1}); err != nil {
			t.Error(err)
		}
	})
}

// A broker would create the topic with its default partition count.
func TestNoRequestCreatesTopicAutomatically(t *testing.T) {
	for name, versions := range map[string]kfake.Opt{
		"no CreateTopics": upToVersion(kmsg.CreateTopics, -1),
		"old Metadata":    upToVersion(kmsg.Metadata, minNoCreateVersion-1),
	} {
		t.Run(name, func(t *testing.T) {
			c, cluster := newClient(t, kfake.NumBrokers(1), kfake.SeedTopics(2, "present", "other"), versions)
			cluster.ControlKey(kmsg.Metadata.Int16(), func(r kmsg.Request) (kmsg.Response, error, bool) {
				cluster.KeepControl()
				req := r.(*kmsg.MetadataRequest)
				if mayCreate := req.AllowAutoTopicCreation || req.Version < minNoCreateVersion; mayCreate && len(req.Topics) > 0 {
					t.Errorf("a Metadata request of version %d may create %s", req.Version, *req.Topics[0].Topic)
				}
				return nil, nil, false
			})
			got, err := c.Metadata(t.Context(), "present", "missing")
			await.NoError(t, err)
			if len(got.Topics) != 2 || !errors.Is(got.Topics["missing"].Err, kerr.UnknownTopicOrPartition) {
				t.Errorf("got %+v, want the two topics, of which one is unknown", got.Topics)
			}
			wantPartitions(t, c, "present", 2)
			details, err := c.DescribeTopic(t.Context(), "missing")
			await.NoError(t, err)
			if !errors.Is(details.Err, kerr.UnknownTopicOrPartition) {
				t.Errorf("DescribeTopic: got %v, want %v", details.Err, kerr.UnknownTopicOrPartition)
			}
			_, err = c.CreateTopic(t.Context(), NewTopic{Name: "missing", Partitions: 1})
			if errors.Is(err, ErrTooOld) != (name == "no CreateTopics") {
				t.Errorf("CreateTopic: got %v", err)
			}
		})
	}
}
