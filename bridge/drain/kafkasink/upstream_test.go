package kafkasink

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"math/rand/v2"
	"net"
	"os"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	gocmp "github.com/google/go-cmp/cmp"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/status"
	"cistern/gossip/base/await"
	"cistern/segstore/batch"
)

// realUpstream is the address (host:port) of a real cluster, which is used by tests that don't need kfake's
// features. If it is empty, all tests use kfake.
var realUpstream = os.Getenv("UPSTREAM")

// virtual runs a test in virtual time, in parallel with others. With a real cluster it runs in real time.
//
// A test in virtual time must not use zstd; see sinktest.Log.
func virtual(t *testing.T, test func(*testing.T)) {
	t.Helper()
	t.Parallel()
	if realUpstream != "" {
		test(t)
		return
	}
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // virtual time; lets requests in flight arrive or time out
		test(t)
	})
}

// run runs a subtest in virtual time.
func run(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) { virtual(t, test) })
}

// inEachMode runs a subtest for each mode of the sink.
func inEachMode(t *testing.T, test func(*testing.T, Mode)) {
	t.Parallel()
	for _, mode := range modes {
		run(t, mode.String(), func(t *testing.T) { test(t, mode) })
	}
}

var modes = []Mode{ModeSequence, ModeAtLeastOnce}

// releases lists the cluster versions that the main tests run against.
var releases = map[string][]kfake.Opt{"kafka 2.8": {kfake.MaxVersions(kversion.V2_8_0())}, "latest": latest()}

// latest returns no options if there is a real cluster, so that newUpstream uses it.
func latest() []kfake.Opt {
	if realUpstream != "" {
		return nil
	}
	return []kfake.Opt{kfake.MaxVersions(kversion.Stable())}
}

// testUpstream is the Kafka cluster of a test.
type testUpstream struct {
	t        testing.TB
	seeds    []string
	dial     func(ctx context.Context, network, address string) (net.Conn, error)
	fake     *kfake.Cluster // nil for a real cluster
	opts     []kfake.Opt    // options for fake
	realTime bool           // gateways get long timeouts
	dropsIDs bool           // see withoutIDs
	mode     Mode           // default for gateways whose setup has no mode; with ModeAtLeastOnce, read drops duplicates
}

// newUpstream returns the real cluster if there is one, and otherwise kfake.
func newUpstream(t testing.TB, opts ...kfake.Opt) *testUpstream {
	t.Helper()
	if realUpstream != "" && len(opts) == 0 {
		return &testUpstream{t: t, seeds: []string{realUpstream}, dial: new(net.Dialer).DialContext, realTime: true}
	}
	return fakeUpstream(t, opts...)
}

// tcpUpstream is like newUpstream, for tests that run in real time over TCP.
func tcpUpstream(t testing.TB, opts ...kfake.Opt) *testUpstream {
	t.Helper()
	if realUpstream != "" {
		return newUpstream(t, opts...)
	}
	c := &testUpstream{t: t, dial: new(net.Dialer).DialContext, opts: append(opts, kfake.NumBrokers(1)), realTime: true}
	c.start()
	return c
}

// withoutZstd returns the API versions of a broker that does not support zstd; see virtual.
func withoutZstd() *kversion.Versions {
	v := kversion.Stable()
	v.SetMaxKeyVersion(int16(kmsg.Produce), produceZstd-1)
	return v
}

// fakeUpstream returns a single-broker kfake cluster on an in-memory network.
func fakeUpstream(t testing.TB, opts ...kfake.Opt) *testUpstream {
	t.Helper()
	return fakeUpstreamOn(t, new(kfake.VirtualNetwork), opts...)
}

func fakeUpstreamOn(t testing.TB, network *kfake.VirtualNetwork, opts ...kfake.Opt) *testUpstream {
	t.Helper()
	if realUpstream != "" {
		t.Skip("not applicable to a real broker (UPSTREAM is set)")
	}
	dial := func(ctx context.Context, protocol, address string) (net.Conn, error) {
		nc, err := network.DialContext(ctx, protocol, address)
		if err == nil {
			nc = sinktest.Buffered(nc, 0)
		}
		return nc, err
	}
	c := &testUpstream{t: t, dial: dial, opts: append([]kfake.Opt{kfake.Ports(9092), kfake.ListenFn(network.Listen), kfake.MaxVersions(withoutZstd())}, opts...)}
	c.start()
	return c
}

// start starts the kfake cluster, or restarts it after Close.
func (tu *testUpstream) start() {
	tu.t.Helper()
	fake, err := kfake.NewCluster(tu.opts...)
	await.NoError(tu.t, err)
	tu.t.Cleanup(fake.Close)
	tu.fake, tu.seeds = fake, fake.ListenAddrs()
}

// client returns a Kafka client, which is closed at the end of the test.
func (tu *testUpstream) client(opts ...kgo.Opt) *kgo.Client {
	tu.t.Helper()
	client, err := kgo.NewClient(append(opts, kgo.SeedBrokers(tu.seeds...), kgo.Dialer(tu.dial), kgo.DisableClientMetrics())...)
	await.NoError(tu.t, err)
	tu.t.Cleanup(client.Close)
	return client
}

func (tu *testUpstream) admin() *kadm.Client { return kadm.NewClient(tu.client()) }

func (tu *testUpstream) create(topic string, partitions int32) {
	tu.t.Helper()
	client := tu.client()
	defer client.Close()
	_, err := kadm.NewClient(client).CreateTopic(tu.t.Context(), partitions, -1, nil, topic)
	await.NoError(tu.t, err)
}

var names atomic.Int64

// uniqueName returns a stream name that no other test or run uses.
func uniqueName() string { return fmt.Sprintf("s-%d-%d", os.Getpid(), names.Add(1)) }

// newLog returns a log with batches of ten records, and creates a single-partition upstream topic for it.
func (tu *testUpstream) newLog(batches int) *sinktest.Log {
	log := sinktest.NewLog(uniqueName(), 0).Fill(tu.t, batches, 10)
	tu.create(log.ID.Stream, 1)
	return log
}

// fakeTopic returns a kfake cluster with a single-partition topic "t", and a log for it with batches of ten
// records.
func fakeTopic(t *testing.T, batches int, opts ...kfake.Opt) (*testUpstream, *sinktest.Log) {
	return fakeUpstream(t, append(opts, kfake.SeedTopics(1, "t"))...), sinktest.NewLog("t", 0).Fill(t, batches, 10)
}

// appendAt appends a batch of count records with the given timestamp.
func appendAt(t testing.TB, log *sinktest.Log, count int, at time.Time) {
	log.AppendRecords(t, count, func(r *batch.Record) { r.Timestamp = at.UnixMilli() })
}

// appendLarge appends a batch of one record with an incompressible value.
func appendLarge(t testing.TB, log *sinktest.Log, bytes int) {
	log.AppendRecords(t, 1, func(r *batch.Record) {
		r.Value = make([]byte, bytes)
		rand.NewChaCha8([32]byte{byte(r.Offset)}).Read(r.Value)
	})
}

// stored returns all batches of a log.
func stored(t testing.TB, log *sinktest.Log) []byte {
	b, err := log.Read(0, nil, math.MaxInt)
	await.NoError(t, err)
	return b
}

// fail makes the upstream respond to the given request types with an error until the fault is removed.
func (tu *testUpstream) fail(e *kerr.Error, keys ...kmsg.Key) *kfake.FaultHandle {
	return tu.fake.Fault(kfake.Fault{Keys: keys, Err: e, Count: -1})
}

// failProduce makes the upstream reject count batches that match when, or all of them if count is -1.
func (tu *testUpstream) failProduce(e *kerr.Error, count int, when func(b []byte) bool) *kfake.FaultHandle {
	return tu.fake.Fault(kfake.Fault{Keys: []kmsg.Key{kmsg.Produce}, Err: e, Count: count, When: func(req kmsg.Request) bool {
		return when == nil || when(req.(*kmsg.ProduceRequest).Topics[0].Partitions[0].Records)
	}})
}

// count counts requests of the given types.
func (tu *testUpstream) count(keys ...kmsg.Key) *kfake.FaultHandle {
	return tu.fake.Fault(kfake.Fault{Keys: keys, Observe: true, Count: -1})
}

// control intercepts all requests of a type. If the handler returns nil, the upstream handles the request
// normally.
func (tu *testUpstream) control(key kmsg.Key, response func(kmsg.Request) kmsg.Response) {
	tu.fake.ControlKey(int16(key), func(req kmsg.Request) (kmsg.Response, error, bool) {
		tu.fake.KeepControl()
		resp := response(req)
		return resp, nil, resp != nil
	})
}

// produceResponse returns the response to a Produce request for one partition.
func produceResponse(req kmsg.Request, response kmsg.ProduceResponseTopicPartition) *kmsg.ProduceResponse {
	resp, topic := req.ResponseKind().(*kmsg.ProduceResponse), req.(*kmsg.ProduceRequest).Topics[0]
	resp.Topics = []kmsg.ProduceResponseTopic{{Topic: topic.Topic, TopicID: topic.TopicID, Partitions: []kmsg.ProduceResponseTopicPartition{response}}}
	return resp
}

// alter changes a topic config.
func (tu *testUpstream) alter(topic, key, value string) {
	tu.t.Helper()
	change := []kadm.AlterConfig{{Name: key, Value: &value}}
	_, err := tu.admin().AlterTopicConfigs(tu.t.Context(), change, topic)
	await.NoError(tu.t, err)
}

func (tu *testUpstream) remove(topic string) {
	tu.t.Helper()
	client := tu.client()
	defer client.Close()
	_, err := kadm.NewClient(client).DeleteTopic(tu.t.Context(), topic)
	await.NoError(tu.t, err)
}

func (tu *testUpstream) forMode(m Mode) *testUpstream { tu.mode = m; return tu }

// read returns the values in an upstream partition, as a consumer would see them in the cluster's mode.
func (tu *testUpstream) read(topic string, partition int32) []string {
	tu.t.Helper()
	var values []string
	seen := map[string]bool{}
	for _, r := range tu.records(topic, partition) {
		if tu.mode == ModeAtLeastOnce && seen[string(r.Value)] {
			continue
		}
		seen[string(r.Value)] = true
		values = append(values, string(r.Value))
	}
	return values
}

// records returns the records in an upstream partition.
func (tu *testUpstream) records(topic string, partition int32) []*kgo.Record {
	tu.t.Helper()
	ctx := await.Context(tu.t)
	opts := []kgo.Opt{kgo.FetchMaxWait(10 * time.Millisecond),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {partition: kgo.NewOffset().AtStart()}})}
	client := tu.client(opts...)
	defer client.Close()
	admin := kadm.NewClient(client)
	ends, err := admin.ListEndOffsets(ctx, topic)
	await.NoError(tu.t, err)
	end, _ := ends.Lookup(topic, partition)
	var records []*kgo.Record
	for next := int64(0); next < end.Offset; {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			tu.t.Fatalf("reading upstream partition %s/%d at offset %d of %d: %v", topic, partition, next, end.Offset, err)
		}
		fetches.EachRecord(func(r *kgo.Record) {
			next = r.Offset + 1
			records = append(records, r)
		})
	}
	return records
}

// expect checks that an upstream partition contains exactly these values, in order.
func (tu *testUpstream) expect(topic string, partition int32, want []string) {
	tu.t.Helper()
	if got := tu.read(topic, partition); !slices.Equal(got, want) {
		different := len(slices.Compact(slices.Sorted(slices.Values(got))))
		tu.t.Errorf("upstream partition %s/%d: got %d records, %d distinct; want %d in order", topic, partition, len(got), different, len(want))
	}
}

// expectAll checks that a log's upstream partition contains its records exactly once and in order, except for
// those at the given offsets.
func (tu *testUpstream) expectAll(log *sinktest.Log, except ...int64) {
	tu.t.Helper()
	tu.expect(log.ID.Stream, log.ID.Partition, log.Values(except...))
}

// othersValue is the prefix of the records written by writeOthers.
const othersValue = "other"

// writeOthers writes single-record batches to topic "t", like another site that does not use an idempotent
// producer.
func (tu *testUpstream) writeOthers(batches, bytes int) {
	tu.t.Helper()
	client := tu.client(kgo.DisableIdempotentWrite(), kgo.ProducerBatchCompression(kgo.NoCompression()))
	defer client.Close()
	for range batches {
		r := &kgo.Record{Topic: "t", Value: fmt.Appendf(nil, "%-*s", bytes, othersValue)}
		await.NoError(tu.t, client.ProduceSync(tu.t.Context(), r).FirstErr())
	}
}

// expectReported checks that a log's upstream partition contains its records in order, except for those at
// the given offsets, and that the gateway has reported every duplicate. It ignores records written by
// writeOthers.
func (tu *testUpstream) expectReported(log *sinktest.Log, reported []status.InDoubtRange, except ...int64) {
	tu.t.Helper()
	mayRepeat := map[string]bool{}
	for _, u := range reported {
		for offset := u.First; offset <= u.Last; offset++ {
			mayRepeat[string(log.Value(offset))] = true
		}
	}
	seen := map[string]bool{}
	got := slices.DeleteFunc(tu.read(log.ID.Stream, log.ID.Partition), func(v string) bool {
		excused := seen[v] && mayRepeat[v]
		seen[v] = true
		return excused || strings.HasPrefix(v, othersValue)
	})
	if want := log.Values(except...); !slices.Equal(got, want) {
		tu.t.Errorf("%s: the reports are %+v; records besides reported duplicates (-want +got):\n%s", log.ID, reported, gocmp.Diff(want, got))
	}
}

// expectEach checks an upstream partition that is shared by several logs: each record must appear exactly
// once, in order per log.
func (tu *testUpstream) expectEach(partition int32, logs ...*sinktest.Log) {
	tu.t.Helper()
	rest := tu.read(logs[0].ID.Stream, partition)
	for _, l := range logs {
		isOwn := func(v string) bool { return strings.HasPrefix(v, l.ID.String()+"@") }
		own := slices.DeleteFunc(slices.Clone(rest), func(v string) bool { return !isOwn(v) })
		if !slices.Equal(own, l.Values()) {
			tu.t.Errorf("%s has %d records upstream, want %d in order", l.ID, len(own), l.HighWatermark())
		}
		rest = slices.DeleteFunc(rest, isOwn)
	}
	if len(rest) > 0 {
		tu.t.Errorf("%d upstream records belong to no log", len(rest))
	}
}

// gateway is a running drain with its sink.
type gateway struct {
	*sinktest.Gateway
	t    testing.TB
	sink *Sink
}

// setup holds the options for a gateway. The zero value selects the defaults.
type setup struct {
	sink  Config // its Logger and Now are also used by the drain
	state *sinktest.State
	dlq   *sinktest.DLQ
	drain drain.Config
	alone bool
	wrap  func(net.Conn) net.Conn // wraps the sink's connections if not nil
	// batchBytes limits the preferred size of merged batches. It defaults to smallBatches.
	batchBytes int
}

// Values for setup.batchBytes. Most tests have such short logs that the sink would otherwise send a single
// batch.
const (
	smallBatches = 250 // two or three stored batches
	otherBatches = 400 // for a second gateway, so that its batch boundaries differ
	sinkDecides  = -1
)

// unmerged is the setup of a gateway that sends each stored batch separately.
var unmerged = setup{batchBytes: sinktest.Unmerged}

// gateway starts a gateway.
func (tu *testUpstream) gateway(s setup, logs ...*sinktest.Log) *gateway {
	tu.t.Helper()
	s.sink.Client.Brokers, s.sink.Client.ClientID = tu.seeds, "cistern-test"
	s.sink.Client.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		nc, err := tu.dial(ctx, network, address)
		if err == nil && s.wrap != nil {
			nc = sinktest.Buffered(s.wrap(nc), 0)
		}
		return nc, err
	}
	if tu.realTime {
		s.sink.Client.DialTimeout, s.sink.Client.RequestTimeout = await.Limit, await.Limit
	}
	s.sink.Mode, s.sink.Site, s.sink.Logger = cmp.Or(s.sink.Mode, tu.mode), "plant", cmp.Or(s.sink.Logger, sinktest.Logger())
	s.drain.Logger, s.drain.Now = s.sink.Logger, s.sink.Now
	if s.batchBytes == 0 && s.sink.Mode == ModeAtLeastOnce {
		s.batchBytes = 2 * smallBatches // the IDs double the size of the records
	}
	sink, err := New(s.sink)
	await.NoError(tu.t, err)
	var wrapped drain.Sink = sink
	if tu.dropsIDs {
		wrapped = withoutIDs{sink}
	}
	return &gateway{sinktest.Start(tu.t, wrapped, sinktest.Setup{State: s.state, DLQ: s.dlq, Config: s.drain, Standalone: s.alone,
		PreferredBytes: cmp.Or(s.batchBytes, smallBatches)}, logs...), tu.t, sink}
}

// drain drains logs with a new gateway, and stops it.
func (tu *testUpstream) drain(s setup, logs ...*sinktest.Log) *gateway {
	tu.t.Helper()
	return tu.gateway(s, logs...).finish(logs...)
}

// drainAndCrash drains a log with a new gateway and returns the gateway's state without its unsynced writes.
func (tu *testUpstream) drainAndCrash(s setup, log *sinktest.Log) *sinktest.State {
	tu.t.Helper()
	g := tu.gateway(s, log)
	defer g.Stop()
	g.AwaitDrained(nil, log)
	return g.State.Survive(false)
}

// finish waits until logs are drained, and stops the gateway.
func (g *gateway) finish(logs ...*sinktest.Log) *gateway {
	g.t.Helper()
	g.AwaitDrained(nil, logs...)
	g.Stop()
	return g
}

// partition returns the status of the first partition.
func (g *gateway) partition() status.PartitionDrain { return g.Drainer.Status().Partitions[0] }

func (g *gateway) awaitState(state string) status.PartitionDrain {
	g.t.Helper()
	return g.Until("the partition is "+state, func(s drain.Status) bool { return s.Partitions[0].State == state }).Partitions[0]
}

func (g *gateway) awaitUplink(state string) status.Uplink {
	g.t.Helper()
	return g.Until("the uplink is "+state, func(s drain.Status) bool { return s.Uplink.State == state }).Uplink
}

func (g *gateway) expectNoReport() {
	g.t.Helper()
	if got := g.Reported(); len(got) > 0 {
		g.t.Errorf("got the reports %+v, want none", got)
	}
}

// expectDeadLetters checks the names of all batches in the dead-letter queue.
func (g *gateway) expectDeadLetters(want ...string) {
	g.t.Helper()
	if got := g.DLQ.Names(); !slices.Equal(got, want) {
		g.t.Errorf("the dead-letter queue holds %v, want %v", got, want)
	}
}
