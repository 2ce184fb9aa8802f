package fullstack

import (
	"context"
	"errors"
	"net"
	"syscall"
	"time"

	"cistern/gossip/metadata"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"
)

// kafkaUpstream is an in-memory Kafka broker. It tracks producers and rejects out-of-order sequence numbers.
type kafkaUpstream struct {
	s       *site
	cluster *kfake.Cluster
	refusal *kerr.Error // the response to the main stream's records, or nil to store them
}

func newUpstream(s *site) *kafkaUpstream {
	versions := kversion.Stable()
	versions.SetMaxKeyVersion(int16(kmsg.Produce), 6) // rules out zstd, whose encoders take much memory
	u := &kafkaUpstream{s: s}
	listen := func(network, _ string) (net.Listener, error) { return net.Listen(network, upstreamAddr.String()) }
	var err error
	u.cluster, err = kfake.NewCluster(kfake.Ports(9092), kfake.ListenFn(listen), kfake.MaxVersions(versions),
		kfake.SeedTopics(s.stream.Partitions, s.stream.Name, otherTopic, commandsTopic), kfake.SeedTopics(1, receiptsTopic, stateStream))
	u.must(err)
	u.cluster.ControlKey(int16(kmsg.Produce), u.acceptReport)
	u.cluster.ControlKey(int16(kmsg.Produce), u.refuse)
	return u
}

// refuse responds to the main stream's records with u.refusal.
func (u *kafkaUpstream) refuse(r kmsg.Request) (_ kmsg.Response, _ error, handled bool) {
	u.cluster.KeepControl()
	to := r.(*kmsg.ProduceRequest).Topics[0]
	if u.refusal == nil || to.Topic != u.s.stream.Name {
		return nil, nil, false
	}
	refused := kmsg.ProduceResponseTopic{Topic: to.Topic}
	for _, p := range to.Partitions {
		refused.Partitions = append(refused.Partitions, kmsg.ProduceResponseTopicPartition{Partition: p.Partition, ErrorCode: u.refusal.Code})
	}
	response := r.ResponseKind().(*kmsg.ProduceResponse)
	response.Topics = append(response.Topics, refused)
	return response, nil, true
}

// acceptReport responds to a status report with the time, which is how gateways learn it. kfake ignores the topic's
// LogAppendTime.
func (u *kafkaUpstream) acceptReport(r kmsg.Request) (_ kmsg.Response, _ error, handled bool) {
	u.cluster.KeepControl()
	to := r.(*kmsg.ProduceRequest).Topics[0]
	if to.Topic != metadata.StatusStream {
		return nil, nil, false
	}
	u.s.traffic.timeToldAt = append(u.s.traffic.timeToldAt, time.Now())
	response := r.ResponseKind().(*kmsg.ProduceResponse)
	stored := kmsg.ProduceResponseTopicPartition{Partition: to.Partitions[0].Partition, LogAppendTime: time.Now().UnixMilli()}
	response.Topics = []kmsg.ProduceResponseTopic{{Topic: to.Topic, Partitions: []kmsg.ProduceResponseTopicPartition{stored}}}
	return response, nil, true
}

func (u *kafkaUpstream) must(err error) {
	if err != nil {
		u.s.t.Fatalf("upstream: %v", err)
	}
}

// closeUplinks breaks the process's connections to the upstream.
func (p *process) closeUplinks() {
	for _, s := range p.sockets() {
		if s.peer != nil && endpointOf(s.remote).AddrPort == upstreamAddr {
			s.forget(syscall.ENETUNREACH)
		}
	}
}

func (u *kafkaUpstream) client(opts ...kgo.Opt) *kgo.Client {
	client, err := kgo.NewClient(append(opts, kgo.SeedBrokers(u.cluster.ListenAddrs()...), kgo.DisableClientMetrics())...)
	u.must(err)
	return client
}

// read returns all records of a topic, in order within each partition.
func (u *kafkaUpstream) read(topic string) (all []*kgo.Record) {
	ctx, cancel := context.WithTimeout(u.s.t.Context(), time.Minute)
	defer cancel()
	client := u.client(kgo.ConsumeTopics(topic))
	defer client.Close()
	ends, err := kadm.NewClient(client).ListEndOffsets(ctx, topic)
	u.must(err)
	total := 0
	ends.Each(func(o kadm.ListedOffset) { total += int(o.Offset) })
	for len(all) < total {
		fetches := client.PollFetches(ctx)
		u.must(fetches.Err())
		all = append(all, fetches.Records()...)
	}
	return all
}

func (u *kafkaUpstream) produce(records ...*kgo.Record) {
	client := u.client(kgo.ProducerBatchCompression(kgo.NoCompression()))
	defer client.Close()
	for _, r := range records {
		r.Context = u.s.t.Context() // a record that was consumed carries a canceled context
	}
	u.must(client.ProduceSync(u.s.t.Context(), records...).FirstErr())
}

func (u *kafkaUpstream) delete(topics ...string) {
	client := u.client()
	defer client.Close()
	deleted, err := kadm.NewClient(client).DeleteTopics(u.s.t.Context(), topics...)
	u.must(errors.Join(err, deleted.Error()))
}

// recreate deletes a topic and creates it again.
func (u *kafkaUpstream) recreate(topic string) {
	client := u.client()
	defer client.Close()
	u.delete(topic)
	_, err := kadm.NewClient(client).CreateTopic(u.s.t.Context(), u.s.stream.Partitions, -1, nil, topic)
	u.must(err)
}
