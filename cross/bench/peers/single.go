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

// single returns the start function of a server with one process.
func single(config func(address, data string) string, args ...string) func(context.Context, *processes) error {
	return func(ctx context.Context, p *processes) error {
		if err := p.add(config, args...); err != nil {
			return err
		}
		return p.awaitConfirm(ctx)
	}
}

// cisternConfig has no tuning. It ends in [gateway], so that a site can add the name.
func cisternConfig(address, data string) string {
	return fmt.Sprintf("[[mqtt.listener]]\naddress = %q\n[gateway]\ndata = %q\n", address, data)
}

// natsConfig syncs every write.
func natsConfig(replicas int) func(address, data string) string {
	return func(address, data string) string {
		return fmt.Sprintf(`server_name: bench-%s
listen: "127.0.0.1:-1"
jetstream { store_dir: %q, sync_interval: always }
mqtt { listen: %q, stream_replicas: %d }
`, filepath.Base(data), data, address, replicas)
	}
}

// mosquittoConfig has the persistence settings of Debian's package: the state is saved every 30 minutes.
func mosquittoConfig(address, data string) string {
	host, port, _ := net.SplitHostPort(address)
	return fmt.Sprintf("listener %s %s\nallow_anonymous true\npersistence true\npersistence_file %s.db\n", port, host, data)
}
