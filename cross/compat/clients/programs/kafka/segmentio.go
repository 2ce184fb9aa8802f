package main

import (
	"context"
	"errors"
	"iter"
	"log"

	"github.com/segmentio/kafka-go"
)

func listSegmentio(ctx context.Context, bootstrap []string) (topics []string, err error) {
	client := &kafka.Client{Addr: kafka.TCP(bootstrap...)}
	metadata, err := client.Metadata(ctx, &kafka.MetadataRequest{})
	if err != nil {
		return nil, err
	}
	for _, t := range metadata.Topics {
		topics = append(topics, t.Name)
	}
	return topics, nil
}

func produceSegmentio(ctx context.Context, bootstrap []string, topic string, values iter.Seq[string]) error {
	writer := &kafka.Writer{
		Addr: kafka.TCP(bootstrap...), Topic: topic, RequiredAcks: kafka.RequireAll, Compression: kafka.Lz4,
		BatchSize: 1, MaxAttempts: 600,
	}
	for value := range values {
		if err := writer.WriteMessages(ctx, kafka.Message{Value: []byte(value)}); err != nil {
			return err
		}
	}
	return writer.Close()
}

func consumeSegmentio(ctx context.Context, bootstrap []string, topic, group string) error {
	reader := kafka.NewReader(kafka.ReaderConfig{
		Brokers: bootstrap, Topic: topic, GroupID: group, StartOffset: kafka.FirstOffset,
		MaxAttempts: 600, // the default of 3 can run out before a dead leader is replaced
	})
	for {
		m, err := reader.FetchMessage(ctx)
		if errors.Is(err, context.Canceled) {
			return reader.Close()
		}
		if err != nil {
			return err
		}
		printRecord(int32(m.Partition), m.Offset, m.Value)
		if err := reader.CommitMessages(ctx, m); err != nil {
			log.Print(err) // the coordinator failed; the reader rejoins the group and rereads the message
		}
	}
}
