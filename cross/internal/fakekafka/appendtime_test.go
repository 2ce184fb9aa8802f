package fakekafka

import (
	"sync"
	"testing"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/gossip/base/await"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// Concurrent reports are stored once each, and their responses carry the time.
func TestReportsGetTheTime(t *testing.T) {
	const gateways, each = 8, 50
	var senders sync.WaitGroup
	address, _ := start(t, Options{Listen: "127.0.0.1:0"})
	ctx, began := await.Context(t), time.Now().UnixMilli()
	builder := batch.NewBuilder(metadata.CodecNone)
	builder.Append(&batch.Record{})
	report, err := builder.AppendTo(nil, batch.NoProducer)
	await.NoError(t, err)
	for range gateways {
		client, err := kgo.NewClient(kgo.SeedBrokers(address))
		await.NoError(t, err)
		defer client.Close()
		create := kmsg.MetadataRequest{AllowAutoTopicCreation: true, Topics: []kmsg.MetadataRequestTopic{{Topic: kmsg.StringPtr(metadata.StatusStream)}}}
		created, err := create.RequestWith(ctx, client)
		await.NoError(t, err)
		req := kmsg.ProduceRequest{Topics: []kmsg.ProduceRequestTopic{{Topic: metadata.StatusStream, TopicID: created.Topics[0].TopicID,
			Partitions: []kmsg.ProduceRequestTopicPartition{{Records: report}}}}}
		senders.Go(func() {
			for range each {
				resp, err := req.RequestWith(ctx, client.SeedBrokers()[0])
				if err != nil {
					t.Error(err)
					return
				}
				if p := resp.Topics[0].Partitions[0]; p.ErrorCode != 0 || p.LogAppendTime < began || p.BaseOffset >= gateways*each {
					t.Errorf("got %+v, want the time, and an offset below %d", p, gateways*each)
					return
				}
			}
		})
	}
	senders.Wait()
}
