package sender

import (
	"context"
	"encoding/json"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/agent/config"
	"cistern/bridge/downlink"
	"cistern/bridge/kafka"
	"cistern/bridge/kafka/quotatest"
	"cistern/gossip/base/await"
)

// A receipt that a quota withholds is not taken for a site that has not responded.
func TestReceiptUnderQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const receipts = "plant.cistern-receipts"
		cluster := quotatest.NewCluster(t, kfake.SeedTopics(1, receipts))
		c := config.Default()
		c.Gateway.Site, c.Uplink.Kafka.Brokers, c.Uplink.Kafka.Topic = "plant", cluster.ListenAddrs(), "{site}.{stream}"
		s, err := Open(&c)
		await.NoError(t, err)
		s.config.Dial = cluster.Dial
		s.client = kafka.New(s.config)
		defer s.Close()
		await.NoError(t, s.Watch(t.Context(), "id"))
		value, err := json.Marshal(downlink.Receipt{ID: "id", State: downlink.Delivered})
		await.NoError(t, err)
		cluster.Produce(t, &kgo.Record{Topic: receipts, Key: []byte(downlink.ReceiptKey("plant", "id")), Value: value})

		cluster.Set(quotatest.Default, quotatest.ConsumerByteRate, 1)
		ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
		defer cancel()
		if _, err := s.Receipt(ctx); !errors.Is(err, kafka.ErrThrottled) || errors.Is(err, ctx.Err()) {
			t.Errorf("under the quota: got %v, want only ErrThrottled", err)
		}
		cluster.Set(quotatest.Default, quotatest.ConsumerByteRate, 0)
		if r, err := s.Receipt(await.Context(t)); r.State != downlink.Delivered {
			t.Errorf("afterward: got %+v, %v; want the receipt", r, err)
		}
	})
}
