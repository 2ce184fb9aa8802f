package vm

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"cistern/cross/internal/rig"
)

// Machine types that the emulator supports.
const (
	Virt = "virt"    // a generic board with virtio devices
	Pi3  = "raspi3b" // a Raspberry Pi 3, without a disk and a network
)

// Config describes a machine and the kernel that it boots.
type Config struct {
	Machine     string // Virt or Pi3
	CPUs        int    // default 2; a Pi 3 always has 4
	Memory      int    // in MiB, default 512; a Pi 3 always has 1024
	Kernel      string
	Initrd      string
	DeviceTree  string // required for a Pi 3
	CommandLine string

	// Disk is the file of a raw image, or the address of an NBD server.
	Disk string
	// Forward maps the TCP ports of a Virt machine to addresses on the host. Use FreePorts to build it. If it
	// is empty, the machine has no network adapter.
	Forward map[int]string
}

// Host is the address at which processes in the guest can reach servers on the host's loopback address.
const Host = "10.0.2.2"

// FreePorts reserves a loopback address for each of the given guest ports, for the lifetime of this process.
func FreePorts(ports ...int) (map[int]string, error) {
	forward := make(map[int]string)
	for _, port := range ports {
		address, err := rig.FreeAddress()
		if err != nil {
			return nil, fmt.Errorf("vm: no free port for the machine's port %d: %w", port, err)
		}
		forward[port] = address
	}
	return forward, nil
}

// complete fills in the defaults and validates the configuration.
func (c *Config) complete() error {
	switch c.Machine {
	case Virt:
		c.CPUs = positive(c.CPUs, 2)
		c.Memory = positive(c.Memory, 512)
	case Pi3:
		c.CPUs = 4
		c.Memory = 1024
		if c.DeviceTree == "" {
			return errors.New("vm: a Raspberry Pi 3 needs a device tree")
		}
	default:
		return fmt.Errorf("vm: unknown machine %q: use %s or %s", c.Machine, Virt, Pi3)
	}
	if c.Kernel == "" {
		return errors.New("vm: a machine needs a kernel")
	}
	for _, f := range []string{c.Kernel, c.Initrd, c.DeviceTree, c.Disk} {
		if strings.Contains(f, ",") {
			return fmt.Errorf("vm: %q: file names must not contain commas", f)
		}
	}
	return nil
}

// positive returns n if it is positive, and defaultValue otherwise.
func positive(n, defaultValue int) int {
	if n > 0 {
		return n
	}
	return defaultValue
}

// arguments returns the emulator's command-line arguments. The -no-reboot flag makes it exit when the guest
// resets.
func (c *Config) arguments() []string {
	a := []string{
		"-no-reboot", "-nodefaults", "-no-user-config", "-display", "none",
		"-smp", fmt.Sprint(c.CPUs), "-m", fmt.Sprint(c.Memory),
		"-qmp", "stdio", "-serial", "file:/dev/fd/3",
		"-kernel", c.Kernel, "-append", c.CommandLine,
	}
	if c.Initrd != "" {
		a = append(a, "-initrd", c.Initrd)
	}
	if c.DeviceTree != "" {
		a = append(a, "-dtb", c.DeviceTree)
	}
	switch c.Machine {
	case Virt:
		a = append(a, "-machine", "virt", "-cpu", "cortex-a72")
	case Pi3:
		a = append(a, "-machine", "raspi3b")
	}
	if len(c.Forward) > 0 {
		a = append(a, "-device", "virtio-net-device,netdev=net", "-netdev", c.network())
	}
	if c.Disk != "" {
		a = append(a, "-drive", "format=raw,cache=writeback,if=virtio,file="+c.Disk) // the guest flushes it, as it would an SD card
	}
	return a
}

func (c *Config) network() string {
	n := "user,id=net"
	for _, port := range slices.Sorted(maps.Keys(c.Forward)) {
		n += fmt.Sprintf(",hostfwd=tcp:%s-:%d", c.Forward[port], port)
	}
	return n
}
