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

// The topic is large, shared and busy: other sites write to all of its partitions, bypassing the link.
const (
	kafkaTopic        = metadata.DefaultStream
	kafkaPartitions   = 3
	otherSiteKey      = "other-site/"
	otherSiteHistory  = 200_000 // records written before the first cell starts
	otherSiteInterval = 50 * time.Millisecond
	otherSiteBurst    = 15 // records per interval
)

// kafkaUpstream is the Kafka broker that all cells use.
type kafkaUpstream struct {
	address    string         // direct address, bypassing the link
	advertised string         // address on which the current cell's uplink listens
	secure     secureListener // only with Apache Kafka
	kill       func()
}

func (p *plan) startKafka(ctx context.Context) (_ *kafkaUpstream, err error) {
	port, err := rig.FreePort()
	if err != nil {
		return nil, err
	}
	k := &kafkaUpstream{advertised: fmt.Sprint(rig.RadioHost, ":", port)}
	start := k.startApache
	if p.standin {
		start = k.startStandin
	}
	if err := start(ctx, filepath.Join(p.dir, "upstream")); err != nil {
		return nil, err
	}
	if err := k.createTopic(ctx, kafkaTopic, kafkaPartitions, fullOrQuick(p, otherSiteHistory, 1000)); err != nil {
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
	broker, err := apachekafka.NewBroker(ctx, libs, apachekafka.Options{Dir: dir})
	if err != nil {
		return err
	}
	properties, err := k.secure.open(dir, broker.Listeners(), k.advertised)
	if err != nil {
		return err
	}
	maps.Copy(properties, apachekafka.LongSessions)
	if err := broker.SetProperties(properties); err != nil {
		return err
	}
	k.address = broker.Addr()
	k.kill = broker.Kill
	uplink, err := k.newUplink() // Start waits until the advertised address is reachable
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
	k.address = broker.Address()
	k.kill = broker.Kill
	return err
}

// createTopic creates a topic and fills it with records from other sites, which also warms up the JVM.
func (k *kafkaUpstream) createTopic(ctx context.Context, topic string, partitions int32, records int) error {
	client, err := k.client(kgo.ProducerBatchMaxBytes(16 << 10))
	if err != nil {
		return err
	}
	defer client.Close()
	if _, err := kadm.NewClient(client).CreateTopic(ctx, partitions, 1, nil, topic); err != nil {
		return err
	}
	return client.ProduceSync(ctx, otherSiteRecords(topic, records)...).FirstErr()
}

func otherSiteRecords(topic string, n int) (records []*kgo.Record) {
	for i, value := range load.Records(0, n, 128) {
		records = append(records, &kgo.Record{Topic: topic, Key: fmt.Append(nil, otherSiteKey, i), Value: value})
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

// observe returns an observer of the records that arrive from now on. See tail.
func (k *kafkaUpstream) observe(ctx context.Context, uplink *rig.Uplink) (_ *observer, err error) {
	o := &observer{traffic: uplink.Traffic}
	if o.sync, o.stop, err = k.tail(ctx, kafkaTopic, o.add); err != nil {
		return nil, err
	}
	return o, nil
}

// tail calls add with the records that arrive from now on, except those from other sites. The other sites
// keep writing until stop is called. readToEnd waits until add has received everything that was in the topic
// at the time of the call.
func (k *kafkaUpstream) tail(ctx context.Context, topic string, add func(...*kgo.Record)) (readToEnd func(context.Context) error, stop func(), err error) {
	client, err := k.client()
	if err != nil {
		return nil, nil, err
	}
	t := &topicTail{client: client, topic: topic}
	if t.next, err = t.endOffsets(ctx); err != nil {
		client.Close()
		return nil, nil, err
	}
	from := map[int32]kgo.Offset{}
	for partition, offset := range t.next {
		from[partition] = kgo.NewOffset().At(offset)
	}
	client.AddConsumePartitions(map[string]map[int32]kgo.Offset{topic: from})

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
	topic  string

	mu   sync.Mutex
	next map[int32]int64 // next offset to be observed, by partition
	err  error           // the first error from consume or keepBusy
}

func (t *topicTail) consume(ctx context.Context, add func(...*kgo.Record)) {
	for ctx.Err() == nil {
		fetches := t.client.PollFetches(ctx)
		t.fail(fetches.Err())
		all := fetches.Records()
		add(slices.DeleteFunc(slices.Clone(all), func(r *kgo.Record) bool { return bytes.HasPrefix(r.Key, []byte(otherSiteKey)) })...)
		t.mu.Lock()
		for _, r := range all {
			t.next[r.Partition] = r.Offset + 1
		}
		t.mu.Unlock()
	}
}

func (t *topicTail) keepBusy(ctx context.Context) {
	for retry.Sleep(ctx, otherSiteInterval) == nil {
		t.fail(t.client.ProduceSync(ctx, otherSiteRecords(t.topic, otherSiteBurst)...).FirstErr())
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
	return fakekafka.EndOffsets(ctx, t.client, t.topic)
}
