package board

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"unsafe"

	"golang.org/x/sys/unix"
	"periph.io/x/conn/v3/driver/driverreg"
	"periph.io/x/conn/v3/gpio"
	"periph.io/x/host/v3/gpioioctl"
)

// Chips returns the GPIO chips.
func Chips() (list []Chip, err error) {
	list = []Chip{}
	err = findChips()
	for _, c := range gpioioctl.Chips {
		list = append(list, Chip{c.Name(), c.Label(), c.LineCount()})
	}
	return list, err
}

// openLine opens a GPIO line.
func openLine(l Line) (gpio.PinIO, func(), error) {
	if err := findChips(); err != nil {
		return nil, nil, err
	}
	chip, err := findChip(l.Chip)
	if err != nil {
		return nil, nil, err
	}
	if l.Offset >= chip.LineCount() {
		return nil, nil, fmt.Errorf("the chip has lines 0 to %d", chip.LineCount()-1)
	}
	p := chip.ByNumber(l.Offset)
	if user := p.Consumer(); user != "" {
		return nil, nil, fmt.Errorf("the line is in use by %q", user)
	}
	return p, p.Close, nil
}

// findChips has gpioioctl open all chips, once. It works around two cases in which gpioioctl closes
// descriptors that it did not open, and that could belong to the journal:
//
//   - If a chip does not support GPIO v2, gpioioctl keeps two os.Files for the same descriptor. The garbage
//     collector closes both, and the second close may hit an unrelated file. To avoid this, checkChip runs
//     first, and no chip is opened if any of them fails the check.
//   - A chip may have two names: on a Pi 5, Raspberry Pi OS links /dev/gpiochip4 to gpiochip0. gpioioctl then
//     closes the chip twice, followed by descriptor 0. The next line to be opened would get descriptor 0, for
//     which gpioioctl reports no edges. This is why Open must run before other files are opened, and why
//     descriptor 0 is restored here. The test is in cross/e2e/board.
var findChips = sync.OnceValue(func() error {
	paths, _ := filepath.Glob("/dev/gpiochip*") // the pattern is valid
	for _, path := range paths {
		if err := checkChip(path); err != nil {
			return err
		}
	}
	stdin, err := unix.FcntlInt(0, unix.F_DUPFD_CLOEXEC, 3)
	if err != nil {
		return fmt.Errorf("duplicating standard input: %w", err)
	}
	defer unix.Close(stdin)
	_, err = driverreg.Init()
	if _, closed := unix.FcntlInt(0, unix.F_GETFD, 0); closed != nil {
		err = errors.Join(err, unix.Dup3(stdin, 0, 0))
	}
	return err
})

// checkChip returns an error if the chip does not support GPIO v2.
func checkChip(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	defer f.Close()
	var line unix.GPIOV2LineInfo
	if _, _, errno := unix.Syscall(unix.SYS_IOCTL, f.Fd(), unix.GPIO_V2_GET_LINEINFO_IOCTL, uintptr(unsafe.Pointer(&line))); errno != 0 {
		return fmt.Errorf("%s: %w: GPIO needs Linux 5.10 or newer", path, errno)
	}
	return nil
}

// findChip returns the chip with the given label or device name.
func findChip(name string) (*gpioioctl.GPIOChip, error) {
	device := strings.TrimPrefix(name, "/dev/")
	if real, err := filepath.EvalSymlinks("/dev/" + device); err == nil {
		device = filepath.Base(real)
	}
	var found []*gpioioctl.GPIOChip
	var have []string
	for _, c := range gpioioctl.Chips {
		if c.Name() == device {
			return c, nil
		}
		if c.Label() == name {
			found = append(found, c)
		}
		have = append(have, fmt.Sprintf("%s (%s)", c.Name(), c.Label()))
	}
	switch {
	case len(found) == 1:
		return found[0], nil
	case len(have) == 0:
		return nil, errors.New("this host has no GPIO chip (/dev/gpiochip*)")
	case len(found) == 0:
		return nil, fmt.Errorf("there is no such GPIO chip; this host has %s", strings.Join(have, ", "))
	}
	return nil, fmt.Errorf("%d GPIO chips have this label; use one of these device names instead: %s", len(found), strings.Join(have, ", "))
}
