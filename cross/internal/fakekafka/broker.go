// Package fakekafka provides a fake Kafka broker (kfake) that stands in for the upstream cluster in the demo,
// tests and benchmarks. [Serve] runs the broker, and [Reader] reads its records. The standin command runs it
// as a separate process.
//
// The broker can keep its data in a directory, so that it can be killed and restarted. It can also advertise
// the address of a proxy in its metadata, which is where clients connect after their first request.
//
// It enforces the quotas that AlterClientQuotas sets for client IDs, as package quotatest describes.
package fakekafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"time"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kversion"

	"cistern/bridge/kafka/quotatest"
)

// Options configures a broker.
type Options struct {
	Listen     string // host:port; port 0 picks a free port
	Advertise  string // host:port to advertise in the metadata; defaults to the listener's address
	Dir        string // data directory; if empty, the data is kept in memory
	Partitions int    // partition count for automatically created topics
	Cluster    string // cluster ID; defaults to defaultClusterID

	// RetentionBytes limits the size of each partition: once a minute, the oldest records above it are deleted.
	// That also bounds the index, which is in memory even with Dir. 0 means no limit.
	RetentionBytes int
}

const defaultClusterID = "cistern-central"

// Serve runs a broker until ctx is canceled. Once the broker is listening, it calls ready with the address.
func Serve(ctx context.Context, o Options, ready func(address string)) error {
	host, _, err := net.SplitHostPort(o.Listen)
	if err != nil {
		return fmt.Errorf("fakekafka: listen address %q: %w", o.Listen, err)
	}
	if ip := net.ParseIP(host); ip == nil || !ip.IsLoopback() {
		return fmt.Errorf("fakekafka: listen address %q is not on loopback; this broker has no authentication", o.Listen)
	}

	var listener *advertisedListener
	opts := []kfake.Opt{
		kfake.NumBrokers(1),
		kfake.AllowAutoTopicCreation(),
		kfake.DefaultNumPartitions(max(1, o.Partitions)),
		kfake.ClusterID(cmp.Or(o.Cluster, defaultClusterID)),
		kfake.MaxVersions(kversion.V4_2_0()), // the latest release
		kfake.ListenFn(new(quotatest.Quotas).Listen(func(network, _ string) (net.Listener, error) {
			config := net.ListenConfig{KeepAlive: 2 * time.Hour} // like Kafka on Linux; Go would probe every 15 s
			l, err := config.Listen(ctx, network, o.Listen)
			if err != nil {
				return nil, err
			}
			listener = &advertisedListener{Listener: l, advertise: o.Advertise}
			return listener, nil
		})),
	}
	if o.Dir != "" {
		opts = append(opts, kfake.DataDir(o.Dir))
	}
	if o.RetentionBytes > 0 {
		opts = append(opts, kfake.BrokerConfigs(map[string]string{
			"log.retention.bytes":    strconv.Itoa(o.RetentionBytes),
			"log.segment.bytes":      strconv.Itoa(o.RetentionBytes / 8), // space is freed a segment at a time
			"log.cleaner.backoff.ms": "60000",
		}))
	}
	cluster, err := kfake.NewCluster(opts...)
	if err != nil {
		return fmt.Errorf("fakekafka: %w", err)
	}
	defer cluster.Close()
	if listener == nil {
		return errors.New("fakekafka: kfake did not open a listener")
	}
	address := listener.Listener.Addr().String()
	forwarder, err := reportAppendTime(ctx, cluster, address)
	if err != nil {
		return fmt.Errorf("fakekafka: %w", err)
	}
	defer forwarder.Close()
	ready(address)
	<-ctx.Done()
	return nil
}

// advertisedListener is a listener that reports an address other than its own, because kfake advertises its
// listener's address in the metadata.
type advertisedListener struct {
	net.Listener
	advertise string
}

func (a *advertisedListener) Addr() net.Addr {
	if a.advertise == "" {
		return a.Listener.Addr()
	}
	return address(a.advertise)
}

type address string

func (address) Network() string  { return "tcp" }
func (a address) String() string { return string(a) }
