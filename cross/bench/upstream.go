package main

import (
	"bytes"
	"cmp"
	"context"
	"fmt"
	"maps"
	"net"
	"path/filepath"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	"cistern/cross/internal/apachekafka"
	"cistern/cross/internal/fakekafka"
	"cistern/cross/internal/load"
	"cistern/cross/internal/rig"
	"cistern/gossip/base/retry"
	"cistern/gossip/metadata"
)

// The topic is large, shared and busy: other sites write to all its partitions, beside the link.
const (
	kafkaTopic      = metadata.DefaultStream
	kafkaPartitions = 3
	foreignKey      = "other-site/"
	foreignHistory  = 200_000 // records before the first cell
	foreignInterval = 50 * time.Millisecond
	foreignBurst    = 15 // records per interval
)

// kafkaUpstream is the Kafka broker that all cells share, one after the other.
type kafkaUpstream struct {
	address    string // beside the link
	advertised string // where the uplink of the current cell listens
	kill       func()
}

func (p *plan) startKafka(ctx context.Context) (_ *kafkaUpstream, err error) {
	k := &kafkaUpstream{}
	if k.advertised, err = rig.FreeAddress(); err != nil {
		return nil, err
	}
	start := k.startApache
	if p.standin {
		start = k.startStandin
	}
	if err := start(ctx, filepath.Join(p.dir, "upstream")); err != nil {
		return nil, err
	}
	if err := k.createTopic(ctx, either(p, foreignHistory, 1000)); err != nil {
		k.kill()
		return nil, err
	}
	return k, nil
}

func (k *kafkaUpstream) startApache(ctx context.Context, dir string) error {
	libs, err := apachekafka.FetchLibs(ctx, "build/kafka", func(string, ...any) {})
	if err != nil {
		return fmt.Errorf("%w; ARGS=-standin runs without Apache Kafka", err)
	}
	properties := map[string]string{"advertised.listeners": "PLAINTEXT://" + k.advertised}
	maps.Copy(properties, apachekafka.LongSessions)
	broker, err := apachekafka.NewBroker(ctx, libs, apachekafka.Options{Dir: dir, Properties: properties})
	if err != nil {
		return err
	}
	k.address, k.kill = broker.Addr(), broker.Kill
	uplink, err := k.newUplink() // Start waits for the advertised address
	if err != nil {
		return err
	}
	defer uplink.Close()
	uplink.Restore(k.address)
	return broker.Start(ctx)
}

func (k *kafkaUpstream) startStandin(ctx context.Context, dir string) error {
	if err := rig.Build(ctx, ".", dir, "cistern/cross/internal/fakekafka/standin"); err != nil {
		return err
	}
	broker := rig.NewUpstream(filepath.Join(dir, "standin"), "", k.advertised)
	err := broker.Start()
	k.address, k.kill = broker.Address(), broker.Kill
	return err
}

// createTopic creates the topic with the records of other sites. They also warm up Java.
func (k *kafkaUpstream) createTopic(ctx context.Context, records int) error {
	client, err := k.client(kgo.ProducerBatchMaxBytes(16 << 10))
	if err != nil {
		return err
	}
	defer client.Close()
	if _, err := kadm.NewClient(client).CreateTopic(ctx, kafkaPartitions, 1, nil, kafkaTopic); err != nil {
		return err
	}
	return client.ProduceSync(ctx, foreignRecords(records)...).FirstErr()
}

func foreignRecords(n int) (records []*kgo.Record) {
	for i, value := range load.Records(0, n, 128) {
		records = append(records, &kgo.Record{Topic: kafkaTopic, Key: fmt.Append(nil, foreignKey, i), Value: value})
	}
	return records
}

// client returns a client that bypasses the link.
func (k *kafkaUpstream) client(options ...kgo.Opt) (*kgo.Client, error) {
	return fakekafka.NewReader(k.address).Client(options...)
}

func (k *kafkaUpstream) newUplink() (*rig.Uplink, error) {
	l, err := net.Listen("tcp", k.advertised)
	if err != nil {
		return nil, err
	}
	return rig.NewUplinkOn(l), nil
}

// observe returns an observer of the records from now on, as for tail.
func (k *kafkaUpstream) observe(ctx context.Context, uplink *rig.Uplink) (_ *observer, err error) {
	o := &observer{uplink: uplink}
	if o.sync, o.stop, err = k.tail(ctx, o.add); err != nil {
		return nil, err
	}
	return o, nil
}

// tail calls add with the records from now on, without those of the other sites. These keep writing until stop is
// called. readToEnd returns when add has got all that the topic has at that time.
func (k *kafkaUpstream) tail(ctx context.Context, add func(...*kgo.Record)) (readToEnd func(context.Context) error, stop func(), err error) {
	client, err := k.client()
	if err != nil {
		return nil, nil, err
	}
	t := &topicTail{client: client}
	if t.next, err = t.endOffsets(ctx); err != nil {
		client.Close()
		return nil, nil, err
	}
	from := map[int32]kgo.Offset{}
	for partition, offset := range t.next {
		from[partition] = kgo.NewOffset().At(offset)
	}
	client.AddConsumePartitions(map[string]map[int32]kgo.Offset{kafkaTopic: from})

	ctx, cancel := context.WithCancel(ctx)
	var running sync.WaitGroup
	running.Go(func() { t.consume(ctx, add) })
	running.Go(func() { t.keepBusy(ctx) })
	return t.sync, func() {
		cancel()
		client.Close()
		running.Wait()
	}, nil
}

// topicTail follows the end of the topic.
type topicTail struct {
	client *kgo.Client

	mu   sync.Mutex
	next map[int32]int64 // by partition, the first offset that is not yet observed
	err  error           // the first failure of consume or keepBusy
}

func (t *topicTail) consume(ctx context.Context, add func(...*kgo.Record)) {
	for ctx.Err() == nil {
		fetches := t.client.PollFetches(ctx)
		t.fail(fetches.Err())
		all := fetches.Records()
		add(slices.DeleteFunc(slices.Clone(all), func(r *kgo.Record) bool { return bytes.HasPrefix(r.Key, []byte(foreignKey)) })...)
		t.mu.Lock()
		for _, r := range all {
			t.next[r.Partition] = r.Offset + 1
		}
		t.mu.Unlock()
	}
}

func (t *topicTail) keepBusy(ctx context.Context) {
	for retry.Sleep(ctx, foreignInterval) == nil {
		t.fail(t.client.ProduceSync(ctx, foreignRecords(foreignBurst)...).FirstErr())
	}
}

func (t *topicTail) fail(err error) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.err = cmp.Or(t.err, err)
}

func (t *topicTail) sync(ctx context.Context) error {
	ends, err := t.endOffsets(ctx)
	if err != nil {
		return err
	}
	err = poll(ctx, hangTimeout, func() bool { return t.hasReached(ends) })
	t.mu.Lock()
	defer t.mu.Unlock()
	return cmp.Or(t.err, err)
}

func (t *topicTail) hasReached(offsets map[int32]int64) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	for partition, offset := range offsets {
		if t.next[partition] < offset {
			return false
		}
	}
	return true
}

func (t *topicTail) endOffsets(ctx context.Context) (map[int32]int64, error) {
	return fakekafka.EndOffsets(ctx, t.client, kafkaTopic)
}
