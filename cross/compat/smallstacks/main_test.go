//go:build e2e && verify && linux

package smallstacks

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"cistern/cross/internal/rig"
	"cistern/cross/internal/rig/rigtest"
)

// The network has the gateway, and the namespace deviceHost with avahi and lwIP.
const (
	deviceHost     = "device"
	gatewayAddress = "10.7.0.11"
	virtualIP      = "10.7.0.10"
	lwIPAddress    = "10.7.0.51"
)

const (
	repository = "../../.."
	// isolatedEnv is set for the copy of this process that has its own network, mounts and host name.
	isolatedEnv = "SMALLSTACKS_ISOLATED"
)

// bin has the programs.
var bin string

func TestMain(m *testing.M) {
	if os.Getenv(isolatedEnv) != "" {
		rigtest.Main(m, prepare, nil)
		return
	}
	c := exec.Command(os.Args[0], os.Args[1:]...)
	c.Env = append(os.Environ(), isolatedEnv+"=1")
	c.Stdout, c.Stderr = os.Stdout, os.Stderr
	c.SysProcAttr = &syscall.SysProcAttr{Unshareflags: syscall.CLONE_NEWNET | syscall.CLONE_NEWNS | syscall.CLONE_NEWUTS, Pdeathsig: syscall.SIGKILL}
	if err := c.Run(); err != nil {
		fmt.Println("the tests, which need root:", err)
		os.Exit(1)
	}
}

func prepare(ctx context.Context, dir string) error {
	bin = dir
	if err := rig.Build(ctx, repository, bin, "cistern/agent/cistern", "cistern/cross/card"); err != nil {
		return err
	}
	if err := compile(ctx); err != nil {
		return err
	}
	return run(ctx, "sh", "-ec", `
		mount -t tmpfs none /run
		ip link set lo up
		ip netns add $0
		ip link add eth0 type veth peer name eth0 netns $0
		ip address add $1/24 dev eth0
		ip address add fe80::11/64 dev eth0 nodad
		ip link set eth0 up
		ip -n $0 address add 10.7.0.50/24 dev eth0
		ip -n $0 link set eth0 up`, deviceHost, gatewayAddress)
}

// compile builds the programs in C.
func compile(ctx context.Context) error {
	flags, err := os.ReadFile("programs/compile_flags.txt") // clang-tidy reads it too
	if err != nil {
		return err
	}
	lwIP := filepath.Join(repository, "build/lwip/src")
	core, _ := filepath.Glob(lwIP + "/core/*.c") // the patterns are valid
	ip, _ := filepath.Glob(lwIP + "/core/ipv?/*.c")
	if len(core) == 0 {
		return fmt.Errorf("%s is missing: run `make verify CHECKS=small-stacks`", lwIP)
	}
	cc := func(output string, args ...string) error {
		return run(ctx, cmp.Or(os.Getenv("CC"), "gcc"), slices.Concat([]string{"-o", filepath.Join(bin, output), "-Iprograms", "-isystem", lwIP + "/include"}, args)...)
	}
	strict := strings.Fields(string(flags))
	if err := cc("resolver.o", append(strict, "-c", "programs/resolver.c")...); err != nil {
		return err
	}
	if err := cc("resolver", slices.Concat(core, ip, []string{lwIP + "/netif/ethernet.c", filepath.Join(bin, "resolver.o")})...); err != nil {
		return err
	}
	return cc("device", append(strict, "programs/device.c", "programs/bearssl.c", "programs/mbedtls.c", "programs/wolfssl.c",
		"-lbearssl", "-lmbedtls", "-lmbedx509", "-lmbedcrypto", "-lwolfssl")...)
}

func run(ctx context.Context, name string, args ...string) error {
	if out, err := exec.CommandContext(ctx, name, args...).CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", name, err, out)
	}
	return nil
}
