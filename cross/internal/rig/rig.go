// Package rig runs gateways, an upstream and devices on a single host, for the demo, the end-to-end tests and
// the benchmarks. The gateways and the upstream are processes that can be killed, and the uplink between them
// can be cut. A ledger records which messages were published and acknowledged, and compares them with the
// records upstream.
//
//	devices ──MQTT──▶ Gateway ──Kafka──▶ Uplink ──▶ Upstream
//	   │                                               │
//	   └── published, acked ───▶ Ledger ◀─── records ──┘
//
// Start with [Site], which sets all of this up.
package rig

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"

	"cistern/gossip/base/porttest"
)

// Build compiles the main packages with the given import paths into dir. module is the root directory of
// their module. Build uses the same flags as the tests, so that most of the agent is already in Go's build
// cache.
func Build(ctx context.Context, module, dir string, packages ...string) error {
	dir, err := filepath.Abs(dir)
	if err != nil {
		return err
	}
	if err := os.MkdirAll(dir, 0o755); err != nil {
		return err
	}
	args := append([]string{"build", "-C", module, "-ldflags=-s -w", "-o", dir + string(filepath.Separator)}, packages...)
	compile := exec.CommandContext(ctx, "go", args...)
	compile.Env = append(os.Environ(), "CGO_ENABLED=0")
	if out, err := compile.CombinedOutput(); err != nil {
		return fmt.Errorf("go build %v: %w\n%s", packages, err, out)
	}
	return nil
}

// FindMosquitto returns the path of the Mosquitto broker, or an error that says how to install it.
func FindMosquitto() (string, error) {
	for _, name := range []string{"mosquitto", "/usr/sbin/mosquitto"} { // /usr/sbin is not in every user's PATH
		if path, err := exec.LookPath(name); err == nil {
			return path, nil
		}
	}
	return "", errors.New("mosquitto is not installed (Debian: apt-get install mosquitto)")
}

// FreeAddress returns a loopback address that is reserved for the lifetime of this process. A gateway that is
// killed and restarted needs the same address, so the kernel cannot be left to pick a port at each start.
func FreeAddress() (string, error) { return freeAddress("127.0.0.1") }

func freeAddress(host string) (string, error) {
	port, err := FreePort()
	return net.JoinHostPort(host, strconv.Itoa(port)), err
}

// claims holds on to the claimed ports until the process exits. Without a reference, the garbage collector
// would release them.
var claims struct {
	sync.Mutex
	release []func()
}

// FreePort returns a port that is reserved for the lifetime of this process.
func FreePort() (int, error) {
	port, release, err := porttest.Claim()
	if err != nil {
		return 0, err
	}
	claims.Lock()
	defer claims.Unlock()
	claims.release = append(claims.release, release)
	return port, nil
}
