package main

import (
	"context"
	"fmt"
	"net"
	"path/filepath"
)

var (
	singleCistern   = server{"cistern", cistern, single(cisternConfig, "run", "--config")}
	singleNATS      = server{"nats", nats, single(natsConfig(1), "-c")}
	singleMosquitto = server{"mosquitto", mosquitto, single(mosquittoConfig, "-c")}
)

// single returns the start function for a single-process server.
func single(config func(address, data string) string, args ...string) func(context.Context, *processes) error {
	return func(ctx context.Context, p *processes) error {
		if err := p.add(config, args...); err != nil {
			return err
		}
		return p.awaitAck(ctx)
	}
}

// cisternConfig returns an untuned config. It ends with the [gateway] table so that a site can append the
// gateway's name.
func cisternConfig(address, data string) string {
	return fmt.Sprintf("[[mqtt.listener]]\naddress = %q\n[gateway]\ndata = %q\n", address, data)
}

// natsConfig returns a config generator for a server that syncs every write.
func natsConfig(replicas int) func(address, data string) string {
	return func(address, data string) string {
		return fmt.Sprintf(`server_name: bench-%s
listen: "127.0.0.1:-1"
jetstream { store_dir: %q, sync_interval: always }
mqtt { listen: %q, stream_replicas: %d }
`, filepath.Base(data), data, address, replicas)
	}
}

// mosquittoConfig returns a config with the persistence settings of the Debian package, which saves state
// every 30 minutes.
func mosquittoConfig(address, data string) string {
	host, port, _ := net.SplitHostPort(address)
	return fmt.Sprintf("listener %s %s\nallow_anonymous true\npersistence true\npersistence_file %s.db\n", port, host, data)
}
