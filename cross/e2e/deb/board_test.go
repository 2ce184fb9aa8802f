//go:build verify

package deb

import (
	"os"
	"path/filepath"
	"testing"

	"cistern/cross/internal/vm"
	"cistern/cross/internal/vm/nbd"
)

// board is an emulated arm64 machine with a simulated SD card. Its power can be cut.
type board struct {
	guest
	card    *nbd.Card
	server  *nbd.Server
	options string // kernel command line options
	ports   map[int]string
}

// newBoard puts a disk into a board. Call boot next.
func newBoard(t *testing.T, disk, options string) *board {
	t.Helper()
	ports, err := vm.FreePorts(shellPort, mqttPort)
	must(t, err)
	card, err := nbd.Open(disk)
	must(t, err)
	b := &board{guest: guest{t: t, shell: ports[shellPort]}, card: card, options: options, ports: ports}
	t.Cleanup(func() {
		if b.vm != nil {
			b.vm.Kill()
			_ = b.server.Close()
		}
		_ = card.Close()
	})
	return b
}

// emulatorFriendly are kernel options that save the emulator from flushing its TLB in each system call, and from translating
// a library again in each process.
const emulatorFriendly = "mitigations=off nokaslr norandmaps"

// powerOn starts the machine. Without ports it has no network adapter.
func (b *board) powerOn(ports map[int]string, options string) {
	b.t.Helper()
	kernel, err := vm.KernelDir(b.t.Context())
	must(b.t, err)
	dir, err := os.MkdirTemp("", "card-") // short, for a unix socket
	must(b.t, err)
	b.t.Cleanup(func() { os.RemoveAll(dir) })
	b.server, err = nbd.Listen(b.card, filepath.Join(dir, "s"))
	must(b.t, err)
	config := vm.Config{
		Machine: vm.Virt, CPUs: 1, Kernel: filepath.Join(kernel, "vmlinuz"), Disk: b.server.Address(), Forward: ports,
		CommandLine: "rw console=ttyAMA0 loglevel=3 panic=-1 " + emulatorFriendly + " " + b.options + " " + options,
	}
	must(b.t, b.inNetwork(func() (err error) {
		b.vm, err = vm.Start(b.t.Context(), config)
		return err
	}))
}

// boot starts the machine, and waits for its shell.
func (b *board) boot() {
	b.t.Helper()
	b.powerOn(b.ports, "")
	b.awaitShell()
}

// cutPower cuts power to the SD card and the machine, unless nbd.Card.CutAfter already has. The card is then
// ready for the next boot.
func (b *board) cutPower(seed uint64) nbd.Cut {
	select {
	case <-b.card.PowerLost():
	default:
		b.card.PowerCut(seed)
	}
	b.vm.Kill()
	must(b.t, b.server.Close())
	return b.card.Restore()
}

// cutPowerDuringWrite cuts the power after this many more writes to the SD card.
func (b *board) cutPowerDuringWrite(writes int64, seed uint64) {
	b.t.Helper()
	b.card.CutAfter(writes, seed)
	select {
	case <-b.card.PowerLost():
	case <-within(b.t, maxStep).Done():
		b.t.Fatalf("too few writes to the disk for the power cut\n%s", b.tail())
	}
	b.t.Logf("power cut: %v", b.cutPower(0))
}
