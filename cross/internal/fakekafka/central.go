// Package fakekafka has a fake Kafka broker (kfake) in place of the central cluster, for the demo,
// the tests and the benchmarks. [Serve] runs it, and [Reader] reads its records. The command
// standin runs it in its own process.
//
// The broker can keep its data in a folder, so that it can be killed and started again. Its
// metadata can have the address of a proxy, because clients connect to that address after the
// first request.
package fakekafka

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"

	"github.com/twmb/franz-go/pkg/kfake"
	"github.com/twmb/franz-go/pkg/kversion"
)

// Options are the options of a broker.
type Options struct {
	Listen     string // host:port; port 0 means a free one
	Advertise  string // host:port in the metadata; if empty, the listener's address
	Dir        string // data folder; if empty, the data are in memory
	Partitions int    // of topics that are created automatically
	Cluster    string // cluster ID; if empty, clusterDefault
}

const clusterDefault = "cistern-central"

// Serve runs a broker until ctx ends. It calls ready with the address when it listens.
func Serve(ctx context.Context, o Options, ready func(address string)) error {
	host, _, err := net.SplitHostPort(o.Listen)
	if err != nil {
		return fmt.Errorf("central: listen address %q: %w", o.Listen, err)
	}
	if ip := net.ParseIP(host); ip == nil || !ip.IsLoopback() {
		return fmt.Errorf("central: listen address %q is not on loopback; this broker has no authentication", o.Listen)
	}

	var listener *advertised
	opts := []kfake.Opt{
		kfake.NumBrokers(1),
		kfake.AllowAutoTopicCreation(),
		kfake.DefaultNumPartitions(max(1, o.Partitions)),
		kfake.ClusterID(cmp.Or(o.Cluster, clusterDefault)),
		kfake.MaxVersions(kversion.V4_2_0()), // the newest release
		kfake.ListenFn(func(network, _ string) (net.Listener, error) {
			l, err := net.Listen(network, o.Listen)
			if err != nil {
				return nil, err
			}
			listener = &advertised{Listener: l, as: o.Advertise}
			return listener, nil
		}),
	}
	if o.Dir != "" {
		opts = append(opts, kfake.DataDir(o.Dir))
	}
	cluster, err := kfake.NewCluster(opts...)
	if err != nil {
		return fmt.Errorf("central: %w", err)
	}
	defer cluster.Close()
	if listener == nil {
		return errors.New("central: kfake opened no listener")
	}
	ready(listener.Listener.Addr().String())
	<-ctx.Done()
	return nil
}

// advertised is a listener that returns another address than its own. kfake puts the address of
// its listener into the metadata.
type advertised struct {
	net.Listener
	as string
}

func (a *advertised) Addr() net.Addr {
	if a.as == "" {
		return a.Listener.Addr()
	}
	return address(a.as)
}

type address string

func (address) Network() string  { return "tcp" }
func (a address) String() string { return string(a) }
