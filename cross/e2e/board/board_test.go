//go:build verify

package board

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"cistern/cross/internal/vm"
)

// timeout is long enough for an emulated machine on a busy host.
const timeout = 100 * time.Second

var consoles = map[string]string{vm.Virt: "ttyAMA0", vm.Pi3: "ttyAMA1,115200"}

// start boots a machine with the guest program as its init process. options are appended to the kernel
// command line.
func start(t *testing.T, c vm.Config, options string) *vm.VM {
	t.Helper()
	kernel, err := vm.KernelDir(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	guest := filepath.Join(dir, "init")
	build := exec.Command("go", "build", "-trimpath", "-ldflags=-s -w", "-o", guest, "./guest")
	build.Env = append(os.Environ(), "CGO_ENABLED=0", "GOOS=linux", "GOARCH=arm64")
	if out, err := build.CombinedOutput(); err != nil {
		t.Fatalf("building the guest: %v\n%s", err, out)
	}
	c.Kernel, c.Initrd = filepath.Join(kernel, "vmlinuz"), filepath.Join(dir, "initramfs")
	if c.DeviceTree != "" {
		c.DeviceTree = filepath.Join(kernel, c.DeviceTree)
	}
	pack := exec.Command("sh", "-ec", "mkdir dev proc sys; mknod dev/console c 5 1; mknod dev/null c 1 3; find init dev proc sys | cpio -o -H newc >initramfs")
	pack.Dir = dir
	if out, err := pack.CombinedOutput(); err != nil {
		t.Fatalf("packing the guest (root, cpio): %v\n%s", err, out)
	}
	c.CommandLine = "console=" + consoles[c.Machine] + " panic=10 loglevel=3 rdinit=/init " + options
	m, err := vm.Start(context.Background(), c)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		m.Kill()
		if t.Failed() {
			t.Log(m.Tail())
		}
	})
	return m
}

// checkLine waits for a console line that contains marker and checks that it also contains all of texts.
func checkLine(t *testing.T, m *vm.VM, marker string, texts ...string) {
	t.Helper()
	ctx, stop := context.WithTimeout(t.Context(), timeout)
	defer stop()
	line, err := m.Await(ctx, marker)
	if err != nil {
		t.Fatal(err)
	}
	for _, text := range texts {
		if !strings.Contains(line, text) {
			t.Errorf("%q is not in: %s", text, line)
		}
	}
}

// The emulator releases its button after 0.1 s. On a busy host the guest may see both edges at once and
// ignore them because the line was not stable, so the button is pressed repeatedly.
const (
	maxPresses = 10
	pressTime  = 3 * time.Second // until the next press
)

// press presses the button repeatedly until the guest prints a line.
func press(t *testing.T, m *vm.VM, line string) {
	t.Helper()
	for range maxPresses {
		if err := m.PressPowerButton(); err != nil {
			t.Fatal(err)
		}
		ctx, stop := context.WithTimeout(t.Context(), pressTime)
		_, err := m.Await(ctx, line)
		stop()
		if err == nil {
			return
		}
	}
}

// The emulator's power button is connected to the power-fail line. The GPIO chip has two names, as on a Pi 5.
func TestPowerFailLine(t *testing.T) {
	m := start(t, vm.Config{Machine: vm.Virt}, "CHIP=9030000.pl061 LINE=3 UNBIND=gpio-keys TWO_NAMES=yes")
	checkLine(t, m, "CHIPS", "[{Device:gpiochip0 Label:9030000.pl061 Lines:8}] <nil>")
	checkLine(t, m, "OPENED", "problems []")
	checkLine(t, m, "STDIN", "<nil>")
	checkLine(t, m, "SECOND_OPEN", "line 3 of 9030000.pl061: the line is in use by")
	checkLine(t, m, "WAITING")
	press(t, m, "EVENT power failed")
	checkLine(t, m, "EVENT power failed", "want power failed")
	checkLine(t, m, "EVENT power back", "want power back")
	checkLine(t, m, "STOPPED")
}

func TestLineAndLEDOfRaspberryPi3(t *testing.T) {
	m := start(t, vm.Config{Machine: vm.Pi3, DeviceTree: "bcm2710-rpi-3-b.dtb"}, "CHIP=pinctrl-bcm2835 LINE=17 LED=default-on")
	checkLine(t, m, "REPORT", `{"model":"Raspberry Pi 3 Model B`)
	checkLine(t, m, "OPENED", "problems []")
	checkLine(t, m, "BLINKS", "true")
	checkLine(t, m, "LED trigger", "[default-on]")
	checkLine(t, m, "DONE")
}
