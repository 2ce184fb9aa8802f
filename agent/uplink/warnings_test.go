package uplink

import (
	"context"
	"errors"
	"math/rand/v2"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kmsg"

	"cistern/agent/api"
	"cistern/agent/health/warn"
	"cistern/bridge/drain"
	"cistern/bridge/drain/kafkasink"
	"cistern/bridge/drain/sinktest"
	"cistern/bridge/kafka"
	"cistern/segstore/batch"
)

// faultyUpstream is a Kafka cluster with a fault, in virtual time.
type faultyUpstream struct {
	fake     *kfake.Cluster
	dial     func(ctx context.Context, address string) (net.Conn, error)
	repaired atomic.Bool

	bytesPerSecond int // of the uplink; 0 without a limit
}

// reject makes the upstream respond to one kind of request with an error until it is repaired.
func (u *faultyUpstream) reject(key kmsg.Key, err *kerr.Error) {
	u.fake.Fault(kfake.Fault{Keys: []kmsg.Key{key}, Err: err, Count: -1, When: func(kmsg.Request) bool { return !u.repaired.Load() }})
}

// ignore makes the upstream ignore one kind of request until it is repaired.
func (u *faultyUpstream) ignore(key kmsg.Key) {
	u.fake.ControlKey(int16(key), func(kmsg.Request) (kmsg.Response, error, bool) {
		u.fake.KeepControl()
		if u.repaired.Load() {
			return nil, nil, false
		}
		return nil, nil, true
	})
}

// slowConn is a connection with a limited rate.
type slowConn struct {
	net.Conn
	bytesPerSecond int
}

func (c slowConn) Write(b []byte) (int, error) {
	time.Sleep(time.Duration(len(b)) * time.Second / time.Duration(c.bytesPerSecond))
	return c.Conn.Write(b)
}

// If the upstream accepts no records, a warning with the reason appears within a minute. It clears when
// records are drained again. A slow uplink causes no warning.
func TestDrainWarnings(t *testing.T) {
	unreachable := func(wait bool) func(c *faultyUpstream) {
		return func(c *faultyUpstream) {
			dial := c.dial
			c.dial = func(ctx context.Context, address string) (net.Conn, error) {
				switch {
				case address == "kafka1:9092":
					return dial(ctx, "localhost:9092")
				case c.repaired.Load():
					return dial(ctx, address)
				case wait:
					<-ctx.Done()
				}
				return nil, &net.OpError{Op: "dial", Net: "tcp", Err: errors.New("refused")}
			}
		}
	}
	for name, test := range map[string]struct {
		fault func(c *faultyUpstream)
		want  string // part of the warning's detail; "" for no warning
		bytes int    // size of a record
	}{
		"not authorized":                   {func(c *faultyUpstream) { c.reject(kmsg.Produce, kerr.TopicAuthorizationFailed) }, "kafka-acls.sh --bootstrap-server kafka1:9092", 10},
		"too few replicas":                 {func(c *faultyUpstream) { c.reject(kmsg.Produce, kerr.NotEnoughReplicas) }, "min.insync.replicas", 10},
		"a full disk":                      {func(c *faultyUpstream) { c.reject(kmsg.Produce, kerr.KafkaStorageError) }, "disk is full", 10},
		"an unknown error":                 {func(c *faultyUpstream) { c.reject(kmsg.Produce, kerr.UnknownServerError) }, "UNKNOWN_SERVER_ERROR", 10},
		"no leader":                        {func(c *faultyUpstream) { c.reject(kmsg.Metadata, kerr.LeaderNotAvailable) }, "has no leader", 10},
		"no offsets":                       {func(c *faultyUpstream) { c.reject(kmsg.ListOffsets, kerr.UnknownServerError) }, "UNKNOWN_SERVER_ERROR", 10},
		"no response to Produce":           {func(c *faultyUpstream) { c.ignore(kmsg.Produce) }, "no response in time", 10},
		"no response to ListOffsets":       {func(c *faultyUpstream) { c.ignore(kmsg.ListOffsets) }, "response", 10}, // after 30 s, or after the first attempt
		"no response to Metadata":          {func(c *faultyUpstream) { c.ignore(kmsg.Metadata) }, "no response in time", 10},
		"a wrong address of the broker":    {unreachable(false), "advertised.listeners", 10},
		"an address that does not respond": {unreachable(true), "advertised.listeners", 10},
		"a wrong address, and no topic": {func(c *faultyUpstream) {
			unreachable(false)(c)
			c.reject(kmsg.Metadata, kerr.UnknownTopicOrPartition)
		}, "advertised.listeners", 10},
		"a slow uplink": {func(c *faultyUpstream) { c.bytesPerSecond = 20_000 }, "", 900_000},
		"no fault":      {func(c *faultyUpstream) {}, "", 10},
	} {
		log := sinktest.NewLog("mqtt", 0)
		for range 3 {
			log.AppendRecords(t, 1, func(r *batch.Record) { r.Value = noise(test.bytes) })
		}
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := newFaultyUpstream(t)
				test.fault(c)
				c.checkWarning(t, log, test.bytes, test.want)
			})
		})
	}
}

// noise returns bytes that can't be compressed.
func noise(bytes int) []byte {
	b := make([]byte, bytes)
	rand.NewChaCha8([32]byte{}).Read(b)
	return b
}

func newFaultyUpstream(t *testing.T) *faultyUpstream {
	var network kfake.VirtualNetwork
	fake, err := kfake.NewCluster(kfake.Ports(9092), kfake.ListenFn(network.Listen))
	if err == nil {
		err = fake.CreateTopic("mqtt", 1, map[string]string{"retention.ms": "-1"}) // a limit would cause a note
	}
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { time.Sleep(time.Minute) }) // in virtual time; the last requests arrive or time out
	t.Cleanup(fake.Close)
	return &faultyUpstream{fake: fake, dial: func(ctx context.Context, address string) (net.Conn, error) {
		return network.DialContext(ctx, "tcp", strings.Replace(address, "kafka1", "localhost", 1))
	}}
}

// checkWarning drains a log upstream, and checks the warning after a minute. Then it repairs the upstream,
// and checks that the warning clears.
func (u *faultyUpstream) checkWarning(t *testing.T, log *sinktest.Log, bytes int, want string) {
	sink, err := kafkasink.New(kafkasink.Config{Logger: sinktest.Logger(), CreateTopics: true, Client: kafka.Config{Brokers: []string{"kafka1:9092"},
		Dial: func(ctx context.Context, _, address string) (net.Conn, error) {
			nc, err := u.dial(ctx, address)
			if err == nil && u.bytesPerSecond > 0 {
				nc = slowConn{nc, u.bytesPerSecond}
			}
			if err != nil {
				return nil, err
			}
			return sinktest.Buffered(nc, 0), nil
		}}})
	if err != nil {
		t.Fatal(err)
	}
	g := sinktest.Start(t, sink, sinktest.Setup{}, log)
	var h warn.Health
	nextWarning := func() (details string) {
		time.Sleep(5 * time.Second)
		h.Update(&warn.Facts{Document: statusDocument(g.Drainer.Status(), int64(bytes))})
		for _, a := range h.Active() {
			details += a.Detail
		}
		return details
	}
	got := ""
	for range 12 {
		got = nextWarning()
	}
	if want == "" {
		for g.Cursor(log) < log.HighWatermark() {
			got += nextWarning()
		}
	}
	if !strings.Contains(got, want) || (want == "" && got != "") {
		t.Errorf("after a minute: got warning %q, want %q", got, want)
	}
	u.repaired.Store(true)
	g.AwaitDrained(nil, log)
	if got := nextWarning(); got != "" {
		t.Errorf("after all records were drained: got warning %q, want none", got)
	}
	g.Stop()
}

// statusDocument returns a status with the state of a drain. bytes is the size of a record.
func statusDocument(s drain.Status, bytes int64) *api.Document {
	d := &api.Document{Uplink: s.Uplink}
	d.Uplink.Kind = "kafka"
	for _, p := range s.Partitions {
		d.Streams = append(d.Streams, api.Stream{Name: p.Partition.Stream, Backlog: api.Backlog{Records: p.Lag, Bytes: bytes * p.Lag},
			Partitions: []api.Partition{{Partition: p.Partition.Partition, PartitionDrain: p}}})
	}
	return d
}
