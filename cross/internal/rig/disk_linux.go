package rig

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Disk is a small ext4 file system on a RAM-backed loop device. Tests can fill it up, make it read-only, and
// find out from the device's counters how much was written.
type Disk struct {
	Dir     string // mount point
	device  string // /dev/loopN
	backing string
}

// NewDisk creates and mounts a disk. It requires root, mkfs.ext4 and loop devices.
func NewDisk(size int64) (*Disk, error) { return NewDiskIn(ramDir(), size) }

// NewDiskIn is like NewDisk, but puts the loop device's backing file in dir.
func NewDiskIn(dir string, size int64) (*Disk, error) {
	if os.Geteuid() != 0 {
		return nil, fmt.Errorf("a loop-mounted disk requires root; running as user %d", os.Geteuid())
	}
	backing, err := os.CreateTemp(dir, "cistern-disk-*")
	if err != nil {
		return nil, err
	}
	defer backing.Close()
	d := &Disk{backing: backing.Name()}
	if err := d.create(backing, size); err != nil {
		d.Close()
		return nil, err
	}
	return d, nil
}

func (d *Disk) create(backing *os.File, size int64) error {
	if err := backing.Truncate(size); err != nil {
		return err
	}
	// Without nodiscard, the first write to each block would have to allocate it in the backing file. Lazy
	// initialization is disabled because the kernel would do it in the background, and its writes would show
	// up in the counters.
	if _, err := command("mkfs.ext4", "-q", "-F", "-E", "nodiscard,lazy_itable_init=0,lazy_journal_init=0", d.backing); err != nil {
		return err
	}
	device, err := command("losetup", "--find", "--show", d.backing)
	if err != nil {
		return err
	}
	d.device = strings.TrimSpace(device)
	dir, err := os.MkdirTemp("", "cistern-mnt-")
	if err != nil {
		return err
	}
	d.Dir = dir
	_, err = command("mount", "-t", "ext4", "-o", "noatime,nodiscard", d.device, d.Dir)
	return err
}

// ramDir returns a RAM-backed directory, so that the speed of the host's disk does not matter.
func ramDir() string {
	if info, err := os.Stat("/dev/shm"); err == nil && info.IsDir() {
		return "/dev/shm"
	}
	return ""
}

// Remount changes a mount option, such as "ro" or "rw".
func (d *Disk) Remount(option string) error {
	_, err := command("mount", "-o", "remount,"+option, d.Dir)
	return err
}

// Close unmounts the disk and removes its loop device and its files.
func (d *Disk) Close() {
	if d.Dir != "" {
		_ = syscall.Unmount(d.Dir, syscall.MNT_DETACH)
		_ = os.Remove(d.Dir)
	}
	if d.device != "" {
		_, _ = command("losetup", "--detach", d.device)
	}
	_ = os.Remove(d.backing)
}

// Counters are the statistics of a block device.
type Counters struct {
	BytesRead, Writes, BytesWritten, Flushes int64
}

// Minus returns the increase since an earlier reading of the counters.
func (c Counters) Minus(before Counters) Counters {
	return Counters{
		c.BytesRead - before.BytesRead, c.Writes - before.Writes,
		c.BytesWritten - before.BytesWritten, c.Flushes - before.Flushes,
	}
}

// Counters reads the statistics of the disk's device.
func (d *Disk) Counters() (Counters, error) { return DeviceCounters(d.Device()) }

// Device returns the name of the disk's device, such as "loop0".
func (d *Disk) Device() string { return filepath.Base(d.device) }

// DeviceCounters reads the statistics of a block device. /proc/self/io is no substitute, because its byte
// counts are not exact and exclude the file system's journal.
func DeviceCounters(device string) (Counters, error) {
	const sector = 512
	name := filepath.Join("/sys/block", device, "stat")
	text, err := os.ReadFile(name)
	if err != nil {
		return Counters{}, err
	}
	fields := strings.Fields(string(text))
	if len(fields) < 17 {
		return Counters{}, fmt.Errorf("%s has %d fields; the flush count is field 16, which requires Linux 5.5", name, len(fields))
	}
	var n [17]int64
	for i := range n {
		if n[i], err = strconv.ParseInt(fields[i], 10, 64); err != nil {
			return Counters{}, fmt.Errorf("%s: %w", name, err)
		}
	}
	return Counters{BytesRead: n[2] * sector, Writes: n[4], BytesWritten: n[6] * sector, Flushes: n[15]}, nil
}

// Abort makes the file system read-only immediately, even if files are open, as ext4 does after an I/O error.
// Unsynced data is lost. So may be the data of an fdatasync that is in progress, although ext4 reports success for it. To
// simulate a power cut, kill the writers first.
func (d *Disk) Abort() error {
	_, err := command("mount", "-o", "remount,abort", d.Dir)
	return err
}

// Reattach recovers from an Abort by unmounting, repairing and remounting the file system. No files may be
// open.
func (d *Disk) Reattach() error {
	if err := d.unmount(); err != nil {
		return fmt.Errorf("unmounting %s: %w", d.Dir, err)
	}
	if err := d.repair(); err != nil {
		return err
	}
	_, err := command("mount", "-t", "ext4", "-o", "noatime,nodiscard", d.device, d.Dir)
	return err
}

// busyTimeout is how long to keep retrying while the device is busy because another process, such as udev, is
// reading it.
const busyTimeout = 10 * time.Second

func (d *Disk) repair() error {
	const (
		corrected = 1 // exit status after errors were corrected
		inUse     = 8 // exit status if the device is in use, or for another operational error
	)
	for deadline := time.Now().Add(busyTimeout); ; time.Sleep(20 * time.Millisecond) {
		_, err := command("fsck.ext4", "-p", d.device)
		var exit *exec.ExitError
		switch {
		case err == nil, errors.As(err, &exit) && exit.ExitCode() == corrected:
			return nil
		case exit == nil || exit.ExitCode() != inUse || time.Now().After(deadline):
			return err
		}
	}
}

func (d *Disk) unmount() error {
	for deadline := time.Now().Add(busyTimeout); ; time.Sleep(20 * time.Millisecond) {
		err := syscall.Unmount(d.Dir, 0)
		if !errors.Is(err, syscall.EBUSY) || time.Now().After(deadline) {
			return err
		}
	}
}
