package fullstack

import (
	"context"
	"errors"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"cistern/bridge/drain/sinktest"
)

// kafkaUpstream is an in-memory Kafka broker. It tracks producers and rejects out-of-order sequence numbers.
type kafkaUpstream struct {
	s       *site
	network kfake.VirtualNetwork
	cluster *kfake.Cluster
}

func newUpstream(s *site) *kafkaUpstream {
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(int16(kmsg.Produce), 6) // rules out zstd, whose encoders can't be shared between synctest bubbles
	c := &kafkaUpstream{s: s}
	var err error
	c.cluster, err = kfake.NewCluster(kfake.Ports(9092), kfake.ListenFn(c.network.Listen), kfake.MaxVersions(versions),
		kfake.SeedTopics(s.stream.Partitions, s.stream.Name, otherTopic, commandsTopic), kfake.SeedTopics(1, receiptsTopic))
	c.must(err)
	return c
}

func (c *kafkaUpstream) must(err error) {
	if err != nil {
		c.s.t.Fatalf("upstream: %v", err)
	}
}

// dialUpstream connects the process to the upstream, provided that its uplink is up.
func (p *process) dialUpstream(ctx context.Context, network, address string) (net.Conn, error) {
	nc, err := p.s.upstream.network.DialContext(ctx, network, address)
	if err != nil {
		return nil, err
	}
	nc = sinktest.Buffered(nc, p.s.delay)
	p.mu.Lock()
	p.uplinks = append(p.uplinks, nc)
	p.mu.Unlock()
	p.s.mu.Lock()
	up := p.g.process == p && p.g.outages == 0
	p.s.mu.Unlock()
	if !up {
		p.closeUplinks()
		return nil, errors.New("the uplink is down")
	}
	return pausableConn{nc, p}, nil
}

func (p *process) closeUplinks() {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, nc := range p.uplinks {
		nc.Close()
	}
	p.uplinks = nil
}

func (c *kafkaUpstream) client(opts ...kgo.Opt) *kgo.Client {
	dial := func(ctx context.Context, network, address string) (net.Conn, error) {
		nc, err := c.network.DialContext(ctx, network, address)
		if err != nil {
			return nil, err
		}
		return sinktest.Buffered(nc, 0), nil
	}
	client, err := kgo.NewClient(append(opts, kgo.SeedBrokers(c.cluster.ListenAddrs()...), kgo.Dialer(dial), kgo.DisableClientMetrics())...)
	c.must(err)
	return client
}

// read returns all records of a topic, in order within each partition.
func (c *kafkaUpstream) read(topic string) (all []*kgo.Record) {
	ctx, cancel := context.WithTimeout(c.s.t.Context(), time.Minute)
	defer cancel()
	client := c.client(kgo.ConsumeTopics(topic))
	defer client.Close()
	ends, err := kadm.NewClient(client).ListEndOffsets(ctx, topic)
	c.must(err)
	total := 0
	ends.Each(func(o kadm.ListedOffset) { total += int(o.Offset) })
	for len(all) < total {
		fetches := client.PollFetches(ctx)
		c.must(fetches.Err())
		all = append(all, fetches.Records()...)
	}
	return all
}

func (c *kafkaUpstream) produce(records ...*kgo.Record) {
	client := c.client(kgo.ProducerBatchCompression(kgo.NoCompression()))
	defer client.Close()
	for _, r := range records {
		r.Context = c.s.t.Context() // a record that was consumed carries a canceled context
	}
	c.must(client.ProduceSync(c.s.t.Context(), records...).FirstErr())
}

func (c *kafkaUpstream) delete(topics ...string) {
	client := c.client()
	defer client.Close()
	deleted, err := kadm.NewClient(client).DeleteTopics(c.s.t.Context(), topics...)
	c.must(errors.Join(err, deleted.Error()))
}

// recreate deletes a topic and creates it again.
func (c *kafkaUpstream) recreate(topic string) {
	client := c.client()
	defer client.Close()
	c.delete(topic)
	_, err := kadm.NewClient(client).CreateTopic(c.s.t.Context(), c.s.stream.Partitions, -1, nil, topic)
	c.must(err)
}
