package sender

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"cistern/agent/config"
	"cistern/agent/fleet"
	"cistern/agent/uplink"
	"cistern/bridge/downlink"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/kafka"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// patience is how long a request is retried. It is longer than a leader election.
const patience = 15 * time.Second

// Sender sends commands to one site. It is not safe for concurrent use.
type Sender struct {
	config             kafka.Config
	client             *kafka.Client
	site               string
	commands, receipts string // topics

	id         string                 // ID of the watched command
	partitions []kafka.TopicPartition // partitions of the receipts topic; empty if they must be looked up
	next       map[int32]int64        // next offset per partition; one without an entry is read from its start
	found      []downlink.Receipt     // receipts not returned yet
}

// Open returns a Sender for the site c.Gateway.Site that uses c.Uplink. It does not connect yet. It returns
// ErrNotKafka if the upstream is not Kafka, and ErrNoSite if the site has no name.
func Open(c *config.Config) (*Sender, error) {
	switch {
	case c.Uplink.Upstream() != config.UpstreamKafka:
		return nil, ErrNotKafka
	case !c.HasSiteName():
		return nil, ErrNoSite
	}
	client, err := uplink.KafkaClient(&c.Uplink, "desk")
	if err != nil {
		return nil, err
	}
	site, down := c.Gateway.Site, config.Downlink{Topic: cmp.Or(c.Downlink.Topic, config.DefaultCommandTopic)}
	return &Sender{config: client, client: kafka.New(client), site: site, commands: down.TopicOf(site),
		receipts: kafkasink.TopicName(c.Uplink.Kafka.Topic, site, metadata.ReceiptsStream), next: map[int32]int64{}}, nil
}

// Close closes the Sender's connections.
func (k *Sender) Close() { k.client.Close() }

// partitionsOf returns the partitions of a topic.
func (k *Sender) partitionsOf(ctx context.Context, name string) ([]kafka.TopicPartition, error) {
	cluster, err := k.client.Metadata(ctx, name)
	if err != nil {
		return nil, err
	}
	topic := cluster.Topics[name]
	if topic.Err == nil && !topic.HasLeaders() {
		return nil, fmt.Errorf("topic %q: %w", name, kerr.LeaderNotAvailable)
	}
	return topic.Partitions, topic.Err
}

// isTransient reports whether the upstream responded with an error that may clear within seconds.
func isTransient(err error) bool {
	return kerr.IsRetriable(err) && !errors.Is(err, kerr.UnknownTopicOrPartition) || errors.Is(err, kafka.ErrUnknownBroker)
}

// repeat calls f until it succeeds, mayPass returns false for its error, or the retry timeout expires.
func repeat(ctx context.Context, mayPass func(error) bool, f func() error) error {
	pause := retry.Backoff{Min: 50 * time.Millisecond, Max: time.Second}
	for end := time.Now().Add(patience); ; {
		err := f()
		if err == nil || !mayPass(err) {
			return err
		}
		if time.Now().After(end) || pause.Sleep(ctx) != nil {
			return err
		}
	}
}

// Watch selects the command whose receipts Receipt returns. Call it before Send.
func (k *Sender) Watch(ctx context.Context, id string) error {
	k.id, k.found = id, nil
	err := repeat(ctx, isTransient, func() error {
		partitions, err := k.partitionsOf(ctx, k.receipts)
		for i := 0; i < len(partitions) && err == nil; i++ {
			k.next[int32(i)], err = k.client.Offset(ctx, partitions[i].Leader, k.receipts, int32(i), kafka.Latest)
		}
		if errors.Is(err, kerr.UnknownTopicOrPartition) { // the first receipt creates it
			return nil
		}
		if err == nil {
			err = k.poll(ctx) // detect a missing read permission before the command is sent
		}
		return err
	})
	return k.explain(err, "Read", k.receipts)
}

// Send returns once Kafka has stored the command. An error means that the command was not stored, unless the
// error is ErrUnclear.
func (k *Sender) Send(ctx context.Context, o *Command) error {
	b := kafka.Batch{Topic: k.commands}
	var partitions []kafka.TopicPartition
	var producer batch.Producer
	err := repeat(ctx, isTransient, func() (err error) {
		if partitions, err = k.partitionsOf(ctx, k.commands); err == nil {
			producer, err = k.newProducer(ctx)
		}
		return err
	})
	if err != nil {
		return k.explain(err, "Write", k.commands)
	}
	b.Partition = metadata.PartitionFor([]byte(k.site), int32(len(partitions)))
	builder := batch.NewBuilder(metadata.CodecNone) // some clusters accept no compression
	if _, err := builder.Append(o.record(k.site)); err != nil {
		return err
	}
	if b.Bytes, err = builder.AppendTo(nil, producer); err != nil {
		return err
	}
	return k.produce(ctx, b, producer != batch.NoProducer)
}

// newProducer returns a producer ID, with which the upstream deduplicates a resent batch. It returns
// batch.NoProducer if the upstream does not grant one to this user.
func (k *Sender) newProducer(ctx context.Context) (p batch.Producer, err error) {
	p.ID, p.Epoch, err = k.client.InitProducerID(ctx)
	if rejected := kafka.Code(err) != "" && !kerr.IsRetriable(err); rejected || errors.Is(err, kafka.ErrTooOld) {
		return batch.NoProducer, nil
	}
	return p, err
}

// produce sends a batch. A batch that may already be stored is resent only if it has a producer ID.
func (k *Sender) produce(ctx context.Context, b kafka.Batch, hasProducer bool) error {
	mayBeStored := false
	mayPass := func(err error) bool {
		safeToResend := hasProducer || !mayBeStored
		return safeToResend && (kafka.Code(err) == "" || isTransient(err))
	}
	err := repeat(ctx, mayPass, func() error {
		partitions, err := k.partitionsOf(ctx, b.Topic)
		if err != nil {
			return err
		}
		if int(b.Partition) >= len(partitions) {
			return kerr.UnknownTopicOrPartition
		}
		err = k.client.Produce(ctx, partitions[b.Partition].Leader, b).Err
		if errors.Is(err, kerr.DuplicateSequenceNumber) {
			return nil
		}
		permanent := kafka.Code(err) != "" && !kerr.IsRetriable(err) && !errors.Is(err, kerr.UnknownServerError)
		rejected := permanent || errors.Is(err, kerr.NotEnoughReplicas)
		mayBeStored = mayBeStored || !rejected
		return err
	})
	if err != nil && mayBeStored {
		return fmt.Errorf("%w: %w", ErrUnclear, err)
	}
	return k.explain(err, "Write", b.Topic)
}

// Receipt waits for the next receipt of the watched command, retrying after errors. Receipts may be
// duplicated. If ctx is canceled while reads are failing, it returns the read error.
func (k *Sender) Receipt(ctx context.Context) (r downlink.Receipt, err error) {
	pause := retry.Backoff{Min: 20 * time.Millisecond, Max: 500 * time.Millisecond}
	var fault error
	for len(k.found) == 0 {
		if err := pause.Sleep(ctx); err != nil {
			return r, cmp.Or(k.explain(fault, "Read", k.receipts), err)
		}
		err := k.poll(ctx)
		if errors.Is(err, kerr.UnknownTopicOrPartition) {
			err = nil
		}
		if ctx.Err() == nil {
			fault = err
		}
	}
	r, k.found = k.found[0], k.found[1:]
	return r, nil
}

// poll reads every partition of the receipts topic to its end.
func (k *Sender) poll(ctx context.Context) (err error) {
	if len(k.partitions) == 0 {
		if k.partitions, err = k.partitionsOf(ctx, k.receipts); err != nil {
			return err
		}
	}
	for i, p := range k.partitions {
		if err := k.readPartition(ctx, p.Leader, int32(i)); err != nil {
			k.partitions = nil
			return err
		}
	}
	return nil
}

func (k *Sender) readPartition(ctx context.Context, leader, partition int32) (err error) {
	next, known := k.next[partition]
	if !known {
		if next, err = k.client.Offset(ctx, leader, k.receipts, partition, kafka.Earliest); err != nil {
			return err
		}
	}
	for {
		f, err := k.client.Fetch(ctx, leader, k.receipts, partition, next, kafka.MaxFetchBytes)
		if errors.Is(err, kerr.OffsetOutOfRange) { // deleted, or lost by the upstream
			delete(k.next, partition)
		}
		if err != nil {
			return err
		}
		before := next
		next = max(next, k.readBatches(f.Batches))
		k.next[partition] = next
		if next >= f.HighWatermark || next == before {
			return nil
		}
	}
}

// readBatches collects the receipts of the watched command. It returns the offset after the last complete
// batch, or 0.
func (k *Sender) readBatches(rest []byte) (next int64) {
	for {
		h, encoded, after, err := batch.Cut(rest)
		if err != nil {
			return next
		}
		next, rest = h.NextOffset(), after
		for record, err := range batch.Records(encoded, batch.MaxDecodedBytes) {
			if err != nil || string(record.Key) != downlink.ReceiptKey(k.site, k.id) {
				continue
			}
			if r, ok := parseReceipt(record.Value); ok {
				k.found = append(k.found, r)
			}
		}
	}
}

// explain converts err to a *fleet.Error, or returns nil if err is nil. operation is the permission that was
// needed on the topic.
func (k *Sender) explain(err error, operation, topic string) error {
	user, principal := k.config.Principal()
	switch {
	case errors.Is(err, kerr.UnknownTopicOrPartition):
		return &fleet.Error{Err: fmt.Errorf("the Kafka cluster has no topic %q for the commands of site %q", topic, k.site),
			Hint: "check --site, and topic in [downlink]; a site with [downlink] creates the topic when it first reaches the upstream"}
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		return &fleet.Error{Err: fmt.Errorf("%s lacks the %s permission on upstream topic %q", user, operation, topic),
			Hint: k.config.PermissionHint(fmt.Sprintf("allow it: `kafka-acls.sh --bootstrap-server %s --add --allow-principal %s --operation %s --topic %s`",
				k.config.Brokers[0], principal, operation, topic))}
	}
	return fleet.Explain(&k.config, topic, err)
}
