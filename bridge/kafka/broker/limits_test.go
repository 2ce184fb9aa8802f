package broker

import (
	"errors"
	"testing"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/controller"
	"cistern/gossip/metadata"
)

// Names that a client repeats or makes up use no memory, either in the response or in its fetch session.
func TestMadeUpNames(t *testing.T) {
	t.Parallel()
	conn := newTestServer(t).connect()
	topic := kmsg.MetadataRequestTopic{Topic: new(testStream)}
	described := request[*kmsg.MetadataResponse](t, conn, &kmsg.MetadataRequest{Version: 9, Topics: []kmsg.MetadataRequestTopic{topic, topic}})
	if len(described.Topics) != 1 {
		t.Errorf("a topic is described %d times, want once", len(described.Topics))
	}
	req := fetchFrom(0, 0)
	req.SessionEpoch, req.Topics[0].Topic = epochFirst, "made up"
	if id := request[*kmsg.FetchResponse](t, conn, req).SessionID; id != 0 {
		t.Errorf("a fetch of an unknown topic has the session %d, want none", id)
	}
}

// Kafka clients can't use up the partitions needed for the site's tables and configured streams.
func TestCreateTopicsKeepsReserve(t *testing.T) {
	image := metadata.NewImage()
	image.Streams["greedy"] = &metadata.StreamState{Partitions: make([]metadata.PartitionState, controller.MaxPartitions/2)}
	if err := checkStreamLimits(image, controller.MaxPartitions/4); err != nil {
		t.Errorf("up to three quarters: %v", err)
	}
	if err := checkStreamLimits(image, controller.MaxPartitions/4+1); !errors.Is(err, kerr.PolicyViolation) {
		t.Errorf("above three quarters: %v, want POLICY_VIOLATION", err)
	}
}
