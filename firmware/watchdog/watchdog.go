// Package watchdog feeds a hardware watchdog: a timer in the chip that resets the
// computer unless it is restarted ("fed") in time.
//
// [Open] starts the watchdog. Call Feed at least three times in each Timeout, until Close
// stops it. If the process ends without Close, the computer is reset.
package watchdog

import (
	"errors"
	"fmt"
	"os"
	"sync"
	"syscall"
	"time"
)

// TimeoutMin is the shortest timeout that is useful.
const TimeoutMin = 2 * time.Second

// ErrKeepsRunning is returned by Close if the watchdog can't be stopped. It will then
// reset the computer.
var ErrKeepsRunning = errors.New("it can't be stopped (the driver's option nowayout), and will reset the gateway unless it is fed")

// device has the kernel's operations on a watchdog. Tests replace it.
type device interface {
	support() (identity string, options uint32, err error)
	setTimeout(seconds int) error
	timeout() (seconds int, err error)
	wasReset() bool // false also if the driver does not support it
	feed() error
	disarm() error // stops the watchdog, or returns ErrKeepsRunning
	close() error
}

const magicClose = 0x100 // the option WDIOF_MAGICCLOSE

// Watchdog is a running watchdog.
type Watchdog struct {
	path     string
	identity string
	options  uint32
	timeout  time.Duration
	wasReset bool

	mu  sync.Mutex
	dev device // nil after Close
}

// Open starts the watchdog at path ("/dev/watchdog"). If the hardware does not support
// the timeout, it uses another; see Timeout.
func Open(path string, timeout time.Duration) (*Watchdog, error) {
	dev, err := openDevice(path)
	switch {
	case errors.Is(err, os.ErrPermission):
		return nil, fmt.Errorf("%w: only root can open it; with systemd use RuntimeWatchdogSec instead", err)
	case errors.Is(err, syscall.EBUSY):
		return nil, fmt.Errorf("%w: another process feeds it (systemd's RuntimeWatchdogSec, watchdogd)", err)
	case err != nil:
		return nil, err
	}
	return start(path, dev, timeout)
}

func start(path string, dev device, timeout time.Duration) (*Watchdog, error) {
	w := &Watchdog{path: path, dev: dev}
	var err error
	if w.identity, w.options, err = dev.support(); err != nil {
		// It may be a plain file, so don't write to it.
		return nil, errors.Join(fmt.Errorf("%s: not a watchdog: %w", path, err), dev.close())
	}
	w.wasReset = dev.wasReset()
	if err := w.arm(timeout); err != nil {
		// Opening has started it, so it must be stopped.
		return nil, errors.Join(fmt.Errorf("%s: %w", path, err), dev.disarm(), dev.close())
	}
	return w, nil
}

// arm sets the timeout, or gets the hardware's if that is fixed, and feeds the watchdog.
func (w *Watchdog) arm(timeout time.Duration) error {
	setErr := w.dev.setTimeout(int((timeout + time.Second - 1) / time.Second))
	seconds, err := w.dev.timeout()
	if err != nil && setErr == nil {
		seconds, err = int(timeout/time.Second), nil
	}
	if err != nil {
		return fmt.Errorf("its timeout can neither be set nor read: %w", errors.Join(setErr, err))
	}
	if seconds <= 0 {
		return fmt.Errorf("it has a timeout of %d s", seconds)
	}
	w.timeout = time.Duration(seconds) * time.Second
	return w.dev.feed()
}

// Timeout returns the longest time between two calls of Feed. It may differ from the
// timeout given to Open.
func (w *Watchdog) Timeout() time.Duration { return w.timeout }

// Identity returns the name of the driver.
func (w *Watchdog) Identity() string { return w.identity }

// Feed delays the reset by Timeout.
func (w *Watchdog) Feed() error { return w.with(device.feed) }

// WasReset reports whether the watchdog caused the last reset. Many drivers always
// report false.
func (w *Watchdog) WasReset() bool { return w.wasReset }

// Close stops the watchdog and closes its device. If the watchdog can't be stopped, the
// error wraps ErrKeepsRunning.
func (w *Watchdog) Close() error {
	return w.with(func(d device) error {
		w.dev = nil
		if w.options&magicClose == 0 {
			return errors.Join(ErrKeepsRunning, d.close())
		}
		return errors.Join(d.disarm(), d.close())
	})
}

// with calls f with the open device, and adds the path to its error.
func (w *Watchdog) with(f func(device) error) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	err := os.ErrClosed
	if w.dev != nil {
		err = f(w.dev)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", w.path, err)
	}
	return nil
}
