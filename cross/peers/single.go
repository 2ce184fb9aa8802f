package main

import (
	"fmt"
	"net"
	"path/filepath"
	"time"

	"cistern/cross/rig"
)

// startTimeout is long enough for a cluster to form on a busy computer.
const startTimeout = 60 * time.Second

// single returns a start function for a server of one process. config makes the text of its configuration file.
func single(config func(address, dir string) string, args ...string) startFunc {
	return func(binary, dir string) (*processes, error) {
		r := &processes{dir: dir}
		address, err := rig.FreeAddress()
		if err != nil {
			return r, err
		}
		return r, r.add(address, binary, config(address, dir), args...)
	}
}

var (
	singleCistern   = single(cisternConfig, "run", "--config")
	singleMosquitto = single(mosquittoConfig, "-c")
)

// singleNATS syncs its data at this interval, or with every write if it is "always".
func singleNATS(interval string) startFunc {
	return single(func(address, dir string) string {
		host, port, _ := net.SplitHostPort(address)
		return fmt.Sprintf(`server_name: bench
listen: "127.0.0.1:-1"
jetstream { store_dir: %q, sync_interval: %s }
mqtt { host: %q, port: %s }
`, filepath.Join(dir, "data"), interval, host, port)
	}, "-c")
}

func cisternConfig(address, dir string) string {
	return fmt.Sprintf(`[gateway]
data = %q
[[mqtt.listener]]
address = %q
anonymous = true
`, filepath.Join(dir, "data"), address)
}

// mosquittoConfig has the persistence settings of Debian's package: the state is saved every 30 minutes.
func mosquittoConfig(address, dir string) string {
	host, port, _ := net.SplitHostPort(address)
	return fmt.Sprintf("listener %s %s\nallow_anonymous true\npersistence true\npersistence_location %s/\n", port, host, dir)
}
