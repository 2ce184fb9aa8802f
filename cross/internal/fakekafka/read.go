package fakekafka

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Record is a record read from the upstream.
type Record struct {
	Topic     string // Kafka topic, named after the gateway's stream
	Partition int32
	Offset    int64
	Key       string // MQTT topic
	Value     []byte
	Timestamp time.Time

	ProducerID int64
	Headers    []kgo.RecordHeader
}

// Reader reads records from a broker. It ignores the advertised address, so it keeps working while the uplink
// is cut.
type Reader struct{ address string }

// NewReader returns a Reader for the broker at address.
func NewReader(address string) *Reader { return &Reader{address} }

// Count returns the number of records in a topic, or 0 if there is no such topic.
func (r *Reader) Count(ctx context.Context, topic string) (int64, error) {
	client, err := r.Client()
	if err != nil {
		return 0, err
	}
	defer client.Close()
	ends, err := EndOffsets(ctx, client, topic)
	var n int64
	for _, end := range ends {
		n += end
	}
	return n, err
}

// Each calls visit for every record currently in the topic, in offset order within each partition.
func (r *Reader) Each(ctx context.Context, topic string, visit func(Record)) error {
	client, err := r.Client()
	if err != nil {
		return err
	}
	defer client.Close()
	ends, err := EndOffsets(ctx, client, topic)
	if err != nil {
		return err
	}

	from := make(map[int32]kgo.Offset)
	for partition, end := range ends {
		if end > 0 {
			from[partition] = kgo.NewOffset().At(0)
		}
	}
	if len(from) == 0 {
		return nil
	}
	client.AddConsumePartitions(map[string]map[int32]kgo.Offset{topic: from})
	for len(from) > 0 {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			return fmt.Errorf("fakekafka: reading %s: %w", topic, err)
		}
		fetches.EachRecord(func(k *kgo.Record) {
			end := ends[k.Partition]
			if k.Offset < end {
				visit(Record{k.Topic, k.Partition, k.Offset, string(k.Key), k.Value, k.Timestamp, k.ProducerID, k.Headers})
			}
			if k.Offset >= end-1 {
				delete(from, k.Partition)
			}
		})
	}
	return nil
}

// Delete deletes a topic. It returns nil if the topic does not exist.
func (r *Reader) Delete(ctx context.Context, topic string) error {
	client, err := r.Client()
	if err != nil {
		return err
	}
	defer client.Close()
	deleted, err := kadm.NewClient(client).DeleteTopics(ctx, topic)
	if err == nil {
		err = deleted.Error()
	}
	if err != nil && !errors.Is(err, kerr.UnknownTopicOrPartition) {
		return fmt.Errorf("fakekafka: deleting %s: %w", topic, err)
	}
	return nil
}

// Client returns a new client for the broker. The caller must close it.
func (r *Reader) Client(options ...kgo.Opt) (*kgo.Client, error) {
	client, err := kgo.NewClient(append(options,
		kgo.SeedBrokers(r.address),
		kgo.FetchMaxBytes(16<<20),
		kgo.Dialer(func(ctx context.Context, network, _ string) (net.Conn, error) {
			var d net.Dialer
			return d.DialContext(ctx, network, r.address)
		}),
	)...)
	if err != nil {
		return nil, fmt.Errorf("fakekafka: %w", err)
	}
	return client, nil
}

// EndOffsets returns the end offset of each partition, or nil if there is no such topic.
func EndOffsets(ctx context.Context, client *kgo.Client, topic string) (map[int32]int64, error) {
	listed, err := kadm.NewClient(client).ListEndOffsets(ctx, topic)
	if err == nil {
		err = listed.Error()
	}
	if errors.Is(err, kerr.UnknownTopicOrPartition) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("fakekafka: listing the end offsets of %s: %w", topic, err)
	}
	ends := make(map[int32]int64)
	listed.Each(func(o kadm.ListedOffset) { ends[o.Partition] = o.Offset })
	return ends, nil
}
