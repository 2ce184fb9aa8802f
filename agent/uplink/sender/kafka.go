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
	"cistern/gossip/base/fault"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
	"cistern/segstore/batch"
)

// retryTimeout is how long a request is retried. It is longer than a leader election.
const retryTimeout = 15 * time.Second

// Sender sends commands to one site. It is not safe for concurrent use.
type Sender struct {
	config   kafka.Config
	client   *kafka.Client
	site     string
	commands string // the topic
	receipts []*receiptTopic

	id    string             // ID of the watched command
	found []downlink.Receipt // receipts not returned yet
}

// receiptTopic is a topic that may hold the site's receipts.
type receiptTopic struct {
	name       string
	exists     bool                   // the upstream has described it
	partitions []kafka.TopicPartition // empty if they must be looked up
	next       map[int32]int64        // next offset per partition; one without an entry is read from its start
}

// Check returns ErrNotKafka if the upstream is not Kafka, and ErrNoSite if the site has no name.
func Check(c *config.Config) error {
	switch {
	case c.Uplink.Upstream() != config.UpstreamKafka:
		return ErrNotKafka
	case !c.HasSiteName():
		return ErrNoSite
	}
	return nil
}

// Open returns a Sender for the site c.Gateway.Site that uses c.Uplink, or the error of [Check]. It does not connect yet.
func Open(c *config.Config) (*Sender, error) {
	if err := Check(c); err != nil {
		return nil, err
	}
	client, err := uplink.KafkaClient(&c.Uplink, "send")
	if err != nil {
		return nil, err
	}
	site := c.Gateway.Site
	down := config.Downlink{Topic: cmp.Or(c.Downlink.Topic, config.DefaultCommandTopic)}
	s := &Sender{config: client, client: kafka.New(client), site: site, commands: down.TopicOf(site)}
	templates := []string{c.Uplink.Kafka.Topic}
	if c.Uplink.Kafka.Topic == config.Default().Uplink.Kafka.Topic { // the sender was not told, and the site may have a generated config
		templates = append(templates, config.SiteTopic)
	}
	for _, template := range templates {
		s.receipts = append(s.receipts, &receiptTopic{name: kafkasink.TopicName(template, site, metadata.ReceiptsStream), next: map[int32]int64{}})
	}
	return s, nil
}

// Close closes the Sender's connections.
func (s *Sender) Close() { s.client.Close() }

// topicPartitions returns the partitions of a topic.
func (s *Sender) topicPartitions(ctx context.Context, name string) ([]kafka.TopicPartition, error) {
	cluster, err := s.client.Metadata(ctx, name)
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
	return (kerr.IsRetriable(err) && !errors.Is(err, kerr.UnknownTopicOrPartition)) || errors.Is(err, kafka.ErrUnknownBroker)
}

// withRetry calls f until it succeeds, retriable returns false for its error, or the retry timeout expires.
func withRetry(ctx context.Context, retriable func(error) bool, f func() error) error {
	backoff := retry.Backoff{Min: 50 * time.Millisecond, Max: time.Second}
	for end := time.Now().Add(retryTimeout); ; {
		err := f()
		if err == nil || !retriable(err) {
			return err
		}
		if time.Now().After(end) || backoff.Sleep(ctx) != nil {
			return err
		}
	}
}

// Watch selects the command whose receipts Receipt returns. Call it before Send.
func (s *Sender) Watch(ctx context.Context, id string) error {
	s.id = id
	s.found = nil
	return s.readReceipts(func(t *receiptTopic) error {
		return withRetry(ctx, isTransient, func() error {
			err := s.lookUp(ctx, t)
			for i := 0; i < len(t.partitions) && err == nil; i++ {
				t.next[int32(i)], err = s.client.Offset(ctx, t.partitions[i].Leader, t.name, int32(i), kafka.Latest)
			}
			if err != nil {
				return err
			}
			return s.poll(ctx, t) // detect a missing read permission before the command is sent
		})
	})
}

// readReceipts calls read for each topic that may hold the receipts, and explains its errors. The site uses only
// one of them, and the user may have permission for only that one. So a denial is an error only if no other topic
// is more likely to be the site's.
func (s *Sender) readReceipts(read func(*receiptTopic) error) error {
	var denied, hidden error // a hidden topic may not exist: Kafka does not tell users without permission
	var isReadable, isMissing bool
	for _, t := range s.receipts {
		err := read(t)
		explained := s.explain(err, "Read", t.name)
		switch {
		case err == nil:
			isReadable = true
		case errors.Is(err, kerr.UnknownTopicOrPartition): // the first receipt creates it
			isMissing = true
		case !errors.Is(err, kerr.TopicAuthorizationFailed):
			return explained
		case t.exists:
			denied = explained
		case hidden == nil:
			hidden = explained
		default:
			hidden = fmt.Errorf("%w, or on %q if the site has topic = %q", hidden, t.name, config.SiteTopic)
		}
	}
	switch {
	case isReadable:
		return nil
	case denied != nil || isMissing:
		return denied
	}
	return hidden
}

// Send returns once Kafka has stored the command. An error means that the command was not stored, unless the
// error is ErrUnknownOutcome.
func (s *Sender) Send(ctx context.Context, cmd *Command) error {
	b := kafka.Batch{Topic: s.commands}
	var partitions []kafka.TopicPartition
	var producer batch.Producer
	err := withRetry(ctx, isTransient, func() (err error) {
		if partitions, err = s.topicPartitions(ctx, s.commands); err == nil {
			producer, err = s.newProducer(ctx)
		}
		return err
	})
	if err != nil {
		return s.explain(err, "Write", s.commands)
	}
	b.Partition = metadata.PartitionFor([]byte(s.site), int32(len(partitions)))
	builder := batch.NewBuilder(metadata.CodecNone) // some clusters accept no compression
	if _, err := builder.Append(cmd.record(s.site)); err != nil {
		return err
	}
	if b.Bytes, err = builder.AppendTo(nil, producer); err != nil {
		return err
	}
	return s.produce(ctx, b, producer != batch.NoProducer)
}

// newProducer returns a producer ID, with which the upstream deduplicates a resent batch. It returns
// batch.NoProducer if the upstream does not grant one to this user.
func (s *Sender) newProducer(ctx context.Context) (p batch.Producer, err error) {
	p.ID, p.Epoch, err = s.client.InitProducerID(ctx)
	if rejected := kafka.Code(err) != "" && !kerr.IsRetriable(err); rejected || errors.Is(err, kafka.ErrTooOld) {
		return batch.NoProducer, nil
	}
	return p, err
}

// produce sends a batch. A batch that may already be stored is resent only if it has a producer ID.
func (s *Sender) produce(ctx context.Context, b kafka.Batch, hasProducer bool) error {
	mayBeStored := false
	retriable := func(err error) bool {
		safeToResend := hasProducer || !mayBeStored
		return safeToResend && (kafka.Code(err) == "" || isTransient(err))
	}
	err := withRetry(ctx, retriable, func() error {
		partitions, err := s.topicPartitions(ctx, b.Topic)
		if err != nil {
			return err
		}
		if int(b.Partition) >= len(partitions) {
			return kerr.UnknownTopicOrPartition
		}
		err = s.client.Produce(ctx, partitions[b.Partition].Leader, b).Err
		if errors.Is(err, kerr.DuplicateSequenceNumber) {
			return nil
		}
		permanent := kafka.Code(err) != "" && !kerr.IsRetriable(err) && !errors.Is(err, kerr.UnknownServerError)
		rejected := permanent || errors.Is(err, kerr.NotEnoughReplicas)
		mayBeStored = mayBeStored || !rejected
		return err
	})
	if err != nil && mayBeStored {
		return fmt.Errorf("%w: %w", ErrUnknownOutcome, err)
	}
	return s.explain(err, "Write", b.Topic)
}

// Receipt waits for the next receipt of the watched command, retrying after errors. Receipts may be
// duplicated. If ctx is canceled while reads are failing, it returns the read error.
func (s *Sender) Receipt(ctx context.Context) (r downlink.Receipt, err error) {
	backoff := retry.Backoff{Min: 20 * time.Millisecond, Max: 500 * time.Millisecond}
	var lastErr error
	for len(s.found) == 0 {
		if err := backoff.Sleep(ctx); err != nil {
			return r, cmp.Or(lastErr, err)
		}
		err := s.readReceipts(func(t *receiptTopic) error { return s.poll(ctx, t) })
		if ctx.Err() == nil {
			lastErr = err
		} else if s.client.ReadsThrottled() { // the receipt may be there
			lastErr = s.explain(kafka.ErrThrottled, "Read", "")
		}
	}
	r = s.found[0]
	s.found = s.found[1:]
	return r, nil
}

// lookUp sets the partitions of t.
func (s *Sender) lookUp(ctx context.Context, t *receiptTopic) (err error) {
	t.partitions, err = s.topicPartitions(ctx, t.name)
	t.exists = err == nil
	return err
}

// poll reads every partition of t to its end.
func (s *Sender) poll(ctx context.Context, t *receiptTopic) error {
	if len(t.partitions) == 0 {
		if err := s.lookUp(ctx, t); err != nil {
			return err
		}
	}
	for i, p := range t.partitions {
		if err := s.readPartition(ctx, t, p.Leader, int32(i)); err != nil {
			t.partitions = nil
			return err
		}
	}
	return nil
}

func (s *Sender) readPartition(ctx context.Context, t *receiptTopic, leader, partition int32) (err error) {
	next, known := t.next[partition]
	if !known {
		if next, err = s.client.Offset(ctx, leader, t.name, partition, kafka.Earliest); err != nil {
			return err
		}
	}
	for {
		f, err := s.client.Fetch(ctx, leader, t.name, partition, next, kafka.MaxFetchBytes)
		if errors.Is(err, kerr.OffsetOutOfRange) { // deleted, or lost by the upstream
			delete(t.next, partition)
		}
		if err != nil {
			return err
		}
		before := next
		next = max(next, s.readBatches(f.Batches))
		t.next[partition] = next
		if next >= f.HighWatermark || next == before {
			return nil
		}
	}
}

// readBatches collects the receipts of the watched command. It returns the offset after the last complete
// batch, or 0.
func (s *Sender) readBatches(batches []byte) (next int64) {
	for h, encoded := range batch.All(batches) {
		next = h.NextOffset()
		for record, err := range batch.Records(encoded, batch.MaxDecodedBytes) {
			if err != nil || string(record.Key) != downlink.ReceiptKey(s.site, s.id) {
				continue
			}
			if r, ok := parseReceipt(record.Value); ok {
				s.found = append(s.found, r)
			}
		}
	}
	return next
}

// explain converts err to a *fault.Hinted, or returns nil if err is nil. operation is the permission that was
// needed on the topic.
func (s *Sender) explain(err error, operation, topic string) error {
	user, principal := s.config.Principal()
	switch {
	case errors.Is(err, kerr.UnknownTopicOrPartition):
		return fault.WithHint(fmt.Errorf("the Kafka cluster has no topic %q for the commands of site %q", topic, s.site),
			"check --site, and topic in [downlink]; a site with [downlink] creates the topic when it first reaches Kafka")
	case errors.Is(err, kerr.TopicAuthorizationFailed):
		return fault.WithHint(fmt.Errorf("%s lacks the %s permission on Kafka topic %q", user, operation, topic),
			s.config.PermissionHint(fmt.Sprintf("allow it: `kafka-acls.sh --bootstrap-server %s --add --allow-principal %s --operation %s --topic %s`",
				s.config.Brokers[0], principal, operation, topic)))
	}
	return fleet.Explain(&s.config, topic, err)
}
