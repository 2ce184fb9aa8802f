// Package rig runs gateways, a central cluster and devices on one machine, for
// the demo, the end-to-end tests and the benchmarks. Gateways and the centre are
// processes that can be killed. The uplink between them can be cut. A ledger
// records which messages were published and confirmed, and compares them with
// the records at the centre.
//
//	devices ──MQTT──▶ Gateway ──Kafka──▶ Uplink ──▶ Central
//	   │                                               │
//	   └── published, confirmed ──▶ Ledger ◀── records ──┘
//
// Begin with [Site], which starts all of it.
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

// Build compiles the main packages with the given import paths into dir. module is the
// folder of their module. The flags are those of the tests, so that Go finds most of the
// agent in its build cache.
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
	for _, name := range []string{"mosquitto", "/usr/sbin/mosquitto"} { // not in the PATH of all users
		if path, err := exec.LookPath(name); err == nil {
			return path, nil
		}
	}
	return "", errors.New("mosquitto is not installed (Debian: apt-get install mosquitto)")
}

// FreeAddress returns a loopback address that no other process uses while this one
// runs. A gateway that is killed and started again needs the same address, so the
// port cannot be chosen by the kernel at each start.
func FreeAddress() (string, error) { return freeAddress("127.0.0.1") }

func freeAddress(host string) (string, error) {
	port, err := FreePort()
	return net.JoinHostPort(host, strconv.Itoa(port)), err
}

// claims keeps the claimed ports until the process ends. Without a reference the
// garbage collector would release them.
var claims struct {
	sync.Mutex
	release []func()
}

// FreePort returns a port that no other process uses while this one runs.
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
