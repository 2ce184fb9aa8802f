package kafkasink

import (
	"cmp"
	"context"
	"fmt"
	"io"
	"log/slog"
	"net"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/kversion"

	"cistern/bridge/drain"
	"cistern/bridge/drain/sinktest"
	"cistern/gossip/await"
	"cistern/gossip/metadata"
)

// realCentre is the address (host:port) of a real cluster. Tests use it if they don't need the features of
// kfake. If it is empty, all tests use kfake.
var realCentre = os.Getenv("CENTRAL")

// virtual runs a test in virtual time, in parallel with others. With a real cluster it runs in real time.
//
// A test in virtual time must not use zstd: its encoders are pooled and have channels, and synctest forbids
// the use of a channel in two bubbles.
func virtual(t *testing.T, test func(*testing.T)) {
	t.Helper()
	t.Parallel()
	if realCentre != "" {
		test(t)
		return
	}
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // virtual time, in which requests in flight arrive or time out
		test(t)
	})
}

// run runs a subtest in virtual time.
func run(t *testing.T, name string, test func(*testing.T)) {
	t.Run(name, func(t *testing.T) { virtual(t, test) })
}

// testCentre is the Kafka cluster of a test.
type testCentre struct {
	t        testing.TB
	seeds    []string
	dial     func(ctx context.Context, network, address string) (net.Conn, error)
	fake     *kfake.Cluster // nil for a real cluster
	opts     []kfake.Opt    // of fake
	realTime bool           // gateways get long timeouts

	dropsDuplicates bool // read drops duplicates
}

// newCentre returns the real cluster if there is one, and otherwise kfake.
func newCentre(t testing.TB, opts ...kfake.Opt) *testCentre {
	t.Helper()
	if realCentre != "" && len(opts) == 0 {
		return &testCentre{t: t, seeds: []string{realCentre}, dial: new(net.Dialer).DialContext, realTime: true}
	}
	return fakeCentre(t, opts...)
}

// tcpCentre is newCentre for tests in real time with TCP connections.
func tcpCentre(t testing.TB, opts ...kfake.Opt) *testCentre {
	t.Helper()
	if realCentre != "" {
		return newCentre(t, opts...)
	}
	c := &testCentre{t: t, dial: new(net.Dialer).DialContext, opts: append(opts, kfake.NumBrokers(1)), realTime: true}
	c.start()
	return c
}

// withoutZstd returns the request versions of a broker without zstd: see virtual.
func withoutZstd() *kversion.Versions {
	v := kversion.Stable()
	v.SetMaxKeyVersion(int16(kmsg.Produce), produceZstd-1)
	return v
}

// fakeCentre returns a kfake cluster with one broker, in a network in memory.
func fakeCentre(t testing.TB, opts ...kfake.Opt) *testCentre {
	t.Helper()
	if realCentre != "" {
		t.Skip("needs kfake, CENTRAL is set")
	}
	var network kfake.VirtualNetwork
	dial := func(ctx context.Context, protocol, address string) (net.Conn, error) {
		nc, err := network.DialContext(ctx, protocol, address)
		if err == nil {
			nc = sinktest.Buffered(nc, 0)
		}
		return nc, err
	}
	c := &testCentre{t: t, dial: dial, opts: append([]kfake.Opt{kfake.Ports(9092), kfake.ListenFn(network.Listen), kfake.MaxVersions(withoutZstd())}, opts...)}
	c.start()
	return c
}

// start starts the kfake cluster, also again after Close.
func (c *testCentre) start() {
	c.t.Helper()
	fake, err := kfake.NewCluster(c.opts...)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(fake.Close)
	c.fake, c.seeds = fake, fake.ListenAddrs()
}

// client returns a Kafka client, which is closed at the end of the test.
func (c *testCentre) client(opts ...kgo.Opt) *kgo.Client {
	c.t.Helper()
	client, err := kgo.NewClient(append(opts, kgo.SeedBrokers(c.seeds...), kgo.Dialer(c.dial), kgo.DisableClientMetrics())...)
	if err != nil {
		c.t.Fatal(err)
	}
	c.t.Cleanup(client.Close)
	return client
}

func (c *testCentre) admin() *kadm.Client { return kadm.NewClient(c.client()) }

func (c *testCentre) create(topic string, partitions int32) {
	c.t.Helper()
	client := c.client()
	defer client.Close()
	if _, err := kadm.NewClient(client).CreateTopic(c.t.Context(), partitions, -1, nil, topic); err != nil {
		c.t.Fatal(err)
	}
}

// alter changes a topic's setting.
func (c *testCentre) alter(topic, key, value string) {
	c.t.Helper()
	change := []kadm.AlterConfig{{Name: key, Value: &value}}
	if _, err := c.admin().AlterTopicConfigs(c.t.Context(), change, topic); err != nil {
		c.t.Fatal(err)
	}
}

func (c *testCentre) remove(topic string) {
	c.t.Helper()
	client := c.client()
	defer client.Close()
	if _, err := kadm.NewClient(client).DeleteTopic(c.t.Context(), topic); err != nil {
		c.t.Fatal(err)
	}
}

// forMode returns c with the consumers that a mode needs.
func (c *testCentre) forMode(m Mode) *testCentre {
	n := *c
	n.dropsDuplicates = m == ModeAtLeastOnce
	return &n
}

// read returns the values of a partition at the centre, as a consumer sees them: see dropsDuplicates.
func (c *testCentre) read(topic string, partition int32) []string {
	c.t.Helper()
	var values []string
	seen := map[string]bool{}
	for _, r := range c.records(topic, partition) {
		if c.dropsDuplicates && seen[string(r.Value)] {
			continue
		}
		seen[string(r.Value)] = true
		values = append(values, string(r.Value))
	}
	return values
}

// records returns the records of a partition at the centre.
func (c *testCentre) records(topic string, partition int32) []*kgo.Record {
	c.t.Helper()
	ctx := await.Context(c.t)
	opts := []kgo.Opt{kgo.FetchMaxWait(10 * time.Millisecond),
		kgo.ConsumePartitions(map[string]map[int32]kgo.Offset{topic: {partition: kgo.NewOffset().AtStart()}})}
	client := c.client(opts...)
	defer client.Close()
	admin := kadm.NewClient(client)
	ends, err := admin.ListEndOffsets(ctx, topic)
	if err != nil {
		c.t.Fatal(err)
	}
	end, _ := ends.Lookup(topic, partition)
	var records []*kgo.Record
	for next := int64(0); next < end.Offset; {
		fetches := client.PollFetches(ctx)
		if err := fetches.Err(); err != nil {
			c.t.Fatalf("reading %s/%d at the centre at offset %d of %d: %v", topic, partition, next, end.Offset, err)
		}
		fetches.EachRecord(func(r *kgo.Record) {
			next = r.Offset + 1
			records = append(records, r)
		})
	}
	return records
}

// expect checks that a partition at the centre has exactly
// the records of one log with these offsets, in order.
func (c *testCentre) expect(topic string, partition int32, id metadata.PartitionID, offsets []int64) {
	c.t.Helper()
	got := c.read(topic, partition)
	want := make([]string, 0, len(offsets))
	for _, o := range offsets {
		want = append(want, value(id, o))
	}
	if slices.Equal(got, want) {
		return
	}
	count := map[string]int{}
	for _, v := range got {
		count[v]++
	}
	lost, duplicated := 0, 0
	for _, v := range want {
		if count[v] == 0 {
			lost++
		}
		duplicated += max(0, count[v]-1)
	}
	c.t.Fatalf("%s/%d at the centre: got %d records, want %d: %d lost, %d duplicated", topic, partition, len(got), len(want), lost, duplicated)
}

// expectEach checks a partition at the centre that has the records
// of several logs: each record once, and in order for each log.
func (c *testCentre) expectEach(topic string, partition int32, when string, logs ...*fakeLog) {
	c.t.Helper()
	got := c.read(topic, partition)
	total := 0
	for _, l := range logs {
		own := slices.DeleteFunc(slices.Clone(got), func(v string) bool {
			return !strings.Contains(v, fmt.Sprintf("%q", l.id))
		})
		total += len(own)
		var want []string
		for _, o := range offsets(0, l.HighWatermark()) {
			want = append(want, value(l.id, o))
		}
		if !slices.Equal(own, want) {
			c.t.Fatalf("%s: %s has %d records at the centre, want %d in order", when, l.id, len(own), len(want))
		}
	}
	if total != len(got) {
		c.t.Fatalf("%s: %d records at the centre are of no log", when, len(got)-total)
	}
}

// uniqueName returns a stream name that no other test or run uses.
func uniqueName(prefix string) string {
	return fmt.Sprintf("%s-%d-%d", prefix, os.Getpid(), names.Add(1))
}

// offsets returns the numbers in [from, to).
func offsets(from, to int64) []int64 {
	var all []int64
	for ; from < to; from++ {
		all = append(all, from)
	}
	return all
}

// gateway is a running drain with its sink.
type gateway struct {
	t          testing.TB
	drainer    *drain.Drainer
	sink       *Sink
	state      *fakeState
	quarantine *fakeQuarantine
	cancel     context.CancelFunc
	done       chan struct{}
}

// setup has the options of a gateway. The zero value has defaults.
type setup struct {
	sink       Config
	state      *fakeState
	quarantine *fakeQuarantine
	logger     *slog.Logger
	now        func() time.Time
	buffer     int
	order      drain.Order
	tenure     drain.Tenure
	wrap       func(net.Conn) net.Conn // wraps the sink's connections if not nil
}

func (c *testCentre) gateway(s setup, logs ...*fakeLog) *gateway {
	c.t.Helper()
	if s.sink.Client.Brokers == nil {
		s.sink.Client.Brokers = c.seeds
	}
	s.sink.Client.Dial = func(ctx context.Context, network, address string) (net.Conn, error) {
		nc, err := c.dial(ctx, network, address)
		if err == nil && s.wrap != nil {
			nc = sinktest.Buffered(s.wrap(nc), 0)
		}
		return nc, err
	}
	if c.realTime {
		s.sink.Client.DialTimeout, s.sink.Client.RequestTimeout = await.Limit, await.Limit
	}
	s.sink.Client.ClientID = "cistern-test"
	if s.logger == nil {
		s.logger = slog.New(slog.NewTextHandler(logWriter(), nil))
	}
	s.sink.Logger, s.sink.Now = s.logger, s.now
	g := &gateway{t: c.t, state: cmp.Or(s.state, newState()), quarantine: cmp.Or(s.quarantine, &fakeQuarantine{}), done: make(chan struct{})}
	var err error
	if g.sink, err = New(s.sink); err != nil {
		c.t.Fatal(err)
	}
	g.drainer = drain.New(drain.Config{Sink: g.sink, State: g.state, Quarantine: g.quarantine,
		BufferBytes: s.buffer, Order: s.order, Logger: s.logger, Now: s.now})
	s.tenure.Epoch = logEpoch
	for _, l := range logs {
		if err := g.drainer.Add(l, s.tenure); err != nil {
			c.t.Fatal(err)
		}
	}
	ctx, cancel := context.WithCancel(context.Background())
	g.cancel = cancel
	go func() {
		defer close(g.done)
		g.drainer.Run(ctx)
	}()
	c.t.Cleanup(g.stop)
	return g
}

func logWriter() io.Writer {
	if testing.Verbose() && os.Getenv("DRAIN_LOG") != "" {
		return os.Stderr
	}
	return io.Discard
}

// awaitDrained waits until all records of logs are drained.
func (g *gateway) awaitDrained(logs ...*fakeLog) {
	g.t.Helper()
	g.awaitDrainedOr(nil, logs...)
}

// awaitDrainedOr is awaitDrained, but also returns when stop is closed.
func (g *gateway) awaitDrainedOr(stop <-chan struct{}, logs ...*fakeLog) {
	g.t.Helper()
	g.waitUntil("all records are drained", func(drain.Status) bool {
		select {
		case <-stop:
			return true
		default:
			return !slices.ContainsFunc(logs, g.lags)
		}
	})
}

func (g *gateway) lags(l *fakeLog) bool {
	at, _ := g.drainer.Cursor(l.id)
	return at != l.HighWatermark()
}

// waitUntil waits until a condition holds for the drain's status.
// The condition's name is used in the failure message.
func (g *gateway) waitUntil(condition string, holds func(drain.Status) bool) (s drain.Status) {
	g.t.Helper()
	if !await.Until(func() bool { s = g.drainer.Status(); return holds(s) }) {
		g.t.Fatalf("timeout while waiting until %s; status %+v", condition, s)
	}
	return s
}

func (g *gateway) stop() {
	g.cancel()
	await.Value(g.t, g.done, "the drainer to stop")
}
