//go:build verify

package main

import (
	"context"
	"iter"

	"github.com/IBM/sarama"
)

// sarama is slow to compile, so it is included only with the "verify" build tag.
func init() { libraries["sarama"] = library{listSarama, produceSarama, consumeSarama} }

func saramaConfig() *sarama.Config {
	c := sarama.NewConfig()
	c.Version = sarama.V2_8_0_0
	c.Producer.RequiredAcks = sarama.WaitForAll
	c.Producer.Idempotent = true
	c.Net.MaxOpenRequests = 1          // required for idempotent producers
	c.Producer.Retry.Max = 600         // 100 ms apart; by default it gives up after 300 ms
	c.Producer.Return.Successes = true // required by SyncProducer
	c.Producer.Compression = sarama.CompressionSnappy
	c.Consumer.Offsets.Initial = sarama.OffsetOldest
	return c
}

func listSarama(_ context.Context, bootstrap []string) ([]string, error) {
	client, err := sarama.NewClient(bootstrap, saramaConfig())
	if err != nil {
		return nil, err
	}
	defer client.Close()
	return client.Topics()
}

func produceSarama(_ context.Context, bootstrap []string, topic string, values iter.Seq[string]) error {
	producer, err := sarama.NewSyncProducer(bootstrap, saramaConfig())
	if err != nil {
		return err
	}
	defer producer.Close()
	for value := range values {
		if _, _, err := producer.SendMessage(&sarama.ProducerMessage{Topic: topic, Value: sarama.StringEncoder(value)}); err != nil {
			return err
		}
	}
	return nil
}

func consumeSarama(ctx context.Context, bootstrap []string, topic, group string) error {
	consumer, err := sarama.NewConsumerGroup(bootstrap, group, saramaConfig())
	if err != nil {
		return err
	}
	defer consumer.Close()
	for ctx.Err() == nil {
		_ = consumer.Consume(ctx, []string{topic}, saramaHandler{}) // returns after each rebalance and error
	}
	return nil
}

type saramaHandler struct{}

func (saramaHandler) Setup(sarama.ConsumerGroupSession) error   { return nil }
func (saramaHandler) Cleanup(sarama.ConsumerGroupSession) error { return nil }

func (saramaHandler) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
	for m := range claim.Messages() {
		printRecord(m.Partition, m.Offset, m.Value)
		session.MarkMessage(m, "")
	}
	return nil
}
