package watchdog

import (
	"bytes"
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// kernelDevice is an open /dev/watchdog.
type kernelDevice struct{ f *os.File }

func openDevice(path string) (device, error) {
	// Not os.Create, which would create a plain file if there is no watchdog. O_NONBLOCK
	// has no effect on a watchdog; without it, opening a named pipe would block.
	f, err := os.OpenFile(path, os.O_WRONLY|unix.O_NONBLOCK, 0)
	return kernelDevice{f}, err
}

func (d kernelDevice) fd() int { return int(d.f.Fd()) }

func (d kernelDevice) support() (identity string, options uint32, err error) {
	info, err := unix.IoctlGetWatchdogInfo(d.fd())
	if err != nil {
		return "", 0, err
	}
	name, _, _ := bytes.Cut(info.Identity[:], []byte{0})
	return string(name), info.Options, nil
}

func (d kernelDevice) setTimeout(seconds int) error {
	return unix.IoctlSetPointerInt(d.fd(), unix.WDIOC_SETTIMEOUT, seconds)
}

func (d kernelDevice) timeout() (int, error) { return unix.IoctlGetInt(d.fd(), unix.WDIOC_GETTIMEOUT) }

func (d kernelDevice) wasReset() bool {
	flags, err := unix.IoctlGetUint32(d.fd(), unix.WDIOC_GETBOOTSTATUS)
	return err == nil && flags&unix.WDIOF_CARDRESET != 0
}

func (d kernelDevice) feed() error { return unix.IoctlWatchdogKeepalive(d.fd()) }

// disarm stops the watchdog in two ways. After the letter V, the next close stops it;
// all drivers support that. WDIOS_DISABLECARD stops it at once, and returns an error if
// it can't be stopped.
func (d kernelDevice) disarm() error {
	if _, err := d.f.Write([]byte("V")); err != nil {
		return err
	}
	err := unix.IoctlSetPointerInt(d.fd(), unix.WDIOC_SETOPTIONS, unix.WDIOS_DISABLECARD)
	if errors.Is(err, unix.EBUSY) {
		return ErrKeepsRunning
	}
	return nil
}

func (d kernelDevice) close() error { return d.f.Close() }
