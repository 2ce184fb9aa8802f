package main

import (
	"context"
	"fmt"
	"net"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"cistern/agent/status"
	"cistern/gossip/porttest"
)

const (
	members          = 3
	streamPartitions = 1000 // at most; a stream can have 1,024
)

// freeAddress reserves a loopback address until this process ends. The kernel does not use its port for
// outgoing connections.
func freeAddress() (string, error) {
	port, _, err := porttest.Claim()
	return fmt.Sprintf("127.0.0.1:%d", port), err
}

// cisternSite starts a site of three gateways. A PUBACK is sent when all in-sync replicas have the record, at
// least two.
func cisternSite(partitions int, partitioner string) startFunc {
	return func(binary, dir string) (*processes, error) { return startSite(binary, dir, partitions, partitioner) }
}

func startSite(binary, dir string, partitions int, partitioner string) (*processes, error) {
	r := &processes{dir: dir}
	key := filepath.Join(dir, "site.key")
	if out, err := exec.Command(binary, "site", "init", "--key", key, "--operator-key", filepath.Join(dir, "operator.key")).CombinedOutput(); err != nil {
		return r, fmt.Errorf("cistern site init: %w: %s", err, out)
	}
	var gossip [members]string
	for i := range gossip {
		var err error
		if gossip[i], err = freeAddress(); err != nil {
			return r, err
		}
	}
	for i := range members {
		address, err := freeAddress()
		if err != nil {
			return r, err
		}
		listen, err := freeAddress()
		if err != nil {
			return r, err
		}
		if err := r.add(address, binary, memberConfig(dir, i, address, gossip[:], listen, partitions, partitioner), "run", "--config"); err != nil {
			return r, err
		}
	}
	r.awaitReady = func(ctx context.Context) error { return awaitSync(ctx, socket(dir, 0), partitions) }
	return r, nil
}

func socket(dir string, i int) string { return filepath.Join(dir, fmt.Sprintf("s%d", i+1)) }

func memberConfig(dir string, i int, address string, gossip []string, listen string, partitions int, partitioner string) string {
	return fmt.Sprintf(`[gateway]
name = "gateway-%d"
data = %q
[[mqtt.listener]]
address = %q
anonymous = true
[status]
socket = %q
[site]
key_file = %q
gossip = %q
listen = %q
join = ["%s"]
bootstrap_expect = %d
%s`, i+1, filepath.Join(dir, fmt.Sprintf("data%d", i+1)), address, socket(dir, i), filepath.Join(dir, "site.key"),
		gossip[i], listen, strings.Join(gossip, `", "`), members, streams(partitions, partitioner))
}

// streams returns the configuration of streams that have this number of partitions together. All messages go to the first.
func streams(partitions int, partitioner string) (config string) {
	for name := "mqtt"; partitions > 0; name = fmt.Sprint("idle-", partitions) {
		n := min(partitions, streamPartitions)
		config += fmt.Sprintf("[[stream]]\nname = %q\npartitions = %d\npartitioner = %q\n", name, n, partitioner)
		partitions -= n
	}
	return config
}

// awaitSync waits until all partitions have all replicas in sync and are led by their preferred leader.
func awaitSync(ctx context.Context, socket string, partitions int) error {
	client := status.NewClient(socket)
	for {
		d, err := client.Status(ctx)
		if err == nil && isInSync(d, partitions) {
			return nil
		}
		select {
		case <-ctx.Done():
			return fmt.Errorf("replicas are not in sync, or partitions do not have their preferred leader: %w", ctx.Err())
		case <-time.After(100 * time.Millisecond):
		}
	}
}

func isInSync(d *status.Document, partitions int) bool {
	n := 0
	for _, s := range d.Streams {
		for i := range s.Partitions {
			p := &s.Partitions[i]
			if len(p.ISR) < members || p.UnderReplicated || p.Leader == "" || p.Leader != p.Replicas[0] {
				return false
			}
			n++
		}
	}
	return n >= partitions
}

// natsCluster starts a JetStream cluster of three servers. With sync_interval "always", a PUBACK means that
// two of them have synced the message in their raft log. There are no subscribers, so NATS does not store
// messages outside of the raft log. This is a little less work than in normal use.
func natsCluster(binary, dir string) (*processes, error) {
	r := &processes{dir: dir}
	var routes [members]string
	for i := range routes {
		address, err := freeAddress()
		if err != nil {
			return r, err
		}
		routes[i] = "nats://" + address
	}
	for i := range members {
		address, err := freeAddress()
		if err != nil {
			return r, err
		}
		host, port, _ := net.SplitHostPort(address)
		config := fmt.Sprintf(`server_name: bench-%d
listen: "127.0.0.1:-1"
jetstream { store_dir: %q, sync_interval: always }
cluster { name: bench, listen: %q, routes: [%s] }
mqtt { host: %q, port: %s, stream_replicas: %d }
`, i+1, filepath.Join(dir, fmt.Sprintf("data%d", i+1)), strings.TrimPrefix(routes[i], "nats://"),
			strings.Join(routes[:], ", "), host, port, members)
		if err := r.add(address, binary, config, "-c"); err != nil {
			return r, err
		}
	}
	return r, nil
}
