package fakekafka

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// forwardedTimeout is the timeout by which reportAppendTime recognizes its own requests.
const forwardedTimeout = 12345 // ms

// reportAppendTime adds the broker's time to its responses to status reports, which is how a gateway learns the time.
// kfake ignores a topic's message.timestamp.type and has no hook for responses, so each report is sent to the broker
// again through a client, which the caller must close.
func reportAppendTime(ctx context.Context, cluster *kfake.Cluster, address string) (*kgo.Client, error) {
	client, err := kgo.NewClient(kgo.SeedBrokers(address), kgo.DisableClientMetrics())
	if err != nil {
		return nil, err
	}
	cluster.ControlKey(int16(kmsg.Produce), func(r kmsg.Request) (kmsg.Response, error, bool) {
		cluster.KeepControl()
		req := *r.(*kmsg.ProduceRequest)
		if req.TimeoutMillis == forwardedTimeout || !isUnnumbered(&req) {
			return nil, nil, false
		}
		to := &req.Topics[0]
		reports := cluster.TopicInfo(metadata.StatusStream)
		if reports == nil || (to.Topic != reports.Topic && to.TopicID != reports.TopicID) {
			return nil, nil, false
		}
		to.Topic, to.TopicID = reports.Topic, reports.TopicID // the client may use another version
		req.TimeoutMillis = forwardedTimeout
		var resp *kmsg.ProduceResponse
		var err error
		cluster.SleepControl(func() { resp, err = req.RequestWith(ctx, client.SeedBrokers()[0]) })
		if err != nil {
			return nil, err, true
		}
		resp.Version = r.GetVersion()
		resp.Topics[0].Topic = to.Topic
		resp.Topics[0].TopicID = to.TopicID
		resp.Topics[0].Partitions[0].LogAppendTime = time.Now().UnixMilli()
		return resp, nil, true
	})
	return client, nil
}

// isUnnumbered reports whether a request has a single batch without a producer ID, as a report does.
func isUnnumbered(req *kmsg.ProduceRequest) bool {
	if len(req.Topics) != 1 || len(req.Topics[0].Partitions) != 1 {
		return false
	}
	h, err := batch.ParseHeader(req.Topics[0].Partitions[0].Records)
	return err == nil && h.Producer == batch.NoProducer
}
