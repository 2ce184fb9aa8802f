package bundle

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"time"

	"golang.org/x/sys/unix"

	"cistern/gossip/base/human"
)

// System writes the state of the host: its time, kernel version, memory and load, and the free space in the
// data directory.
func System(w io.Writer, data string) error {
	fmt.Fprintf(w, "time: %s\n", time.Now().Format(time.RFC3339))
	var disk unix.Statfs_t
	if err := unix.Statfs(data, &disk); err == nil {
		block := int64(disk.Bsize)
		fmt.Fprintf(w, "%s: %s free of %s\n", data, human.Bytes(int64(disk.Bavail)*block), human.Bytes(int64(disk.Blocks)*block))
	}
	var errs []error
	for _, file := range []string{"/proc/version", "/proc/uptime", "/proc/loadavg", "/proc/meminfo"} {
		text, err := os.ReadFile(file)
		errs = append(errs, err)
		fmt.Fprintf(w, "\n%s\n%s", file, text)
	}
	return errors.Join(errs...)
}

// hardwareLines matches kernel log lines about SD cards, disks, file systems, power, temperature and memory.
var hardwareLines = regexp.MustCompile(`(?im)^.*(?:\bmmc|\bnvme|\bsd[a-z]\b|I/O error|ext4|f2fs|voltage|thermal|out of memory|oom-kill).*\n`)

// Kernel writes the hardware-related lines of the kernel log.
func Kernel(w io.Writer) error {
	size, err := unix.Klogctl(unix.SYSLOG_ACTION_SIZE_BUFFER, nil)
	if err != nil {
		return fmt.Errorf("the kernel's log can't be read: %w; `sudo dmesg` shows it", err)
	}
	text := make([]byte, size)
	n, err := unix.Klogctl(unix.SYSLOG_ACTION_READ_ALL, text)
	if err != nil {
		return fmt.Errorf("the kernel's log can't be read: %w; `sudo dmesg` shows it", err)
	}
	_, err = w.Write(bytes.Join(hardwareLines.FindAll(text[:n], -1), nil))
	return err
}
