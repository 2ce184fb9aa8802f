package quotatest

import (
	"context"
	"net"
	"testing"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kgo"
)

// Cluster is a single broker with quotas on an in-memory network, for tests in virtual time.
type Cluster struct {
	*kfake.Cluster
	Quotas
	Dial func(ctx context.Context, network, address string) (net.Conn, error)
}

// NewCluster starts a cluster that runs until the end of the test.
func NewCluster(t testing.TB, opts ...kfake.Opt) *Cluster {
	t.Helper()
	var network kfake.VirtualNetwork
	c := &Cluster{Dial: network.DialContext}
	var err error
	c.Cluster, err = kfake.NewCluster(append(opts, kfake.NumBrokers(1), kfake.Ports(9092), kfake.ListenFn(c.Listen(network.Listen)))...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.Close)
	return c
}

// Produce stores each record in an uncompressed batch of its own.
func (c *Cluster) Produce(t testing.TB, records ...*kgo.Record) {
	t.Helper()
	client, err := kgo.NewClient(kgo.SeedBrokers(c.ListenAddrs()...), kgo.Dialer(c.Dial), kgo.DisableClientMetrics(), kgo.ProducerBatchCompression(kgo.NoCompression()))
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	for _, r := range records {
		if err := client.ProduceSync(t.Context(), r).FirstErr(); err != nil {
			t.Fatal(err)
		}
	}
}
