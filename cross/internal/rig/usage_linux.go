package rig

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Usage is the CPU time and memory usage of a process.
type Usage struct {
	CPU       time.Duration // user and system time of all threads
	RSS       int64         // resident memory in bytes
	Anonymous int64         // the part of RSS that is not backed by a file
	PeakRSS   int64         // highest RSS since the process started
}

// Usage returns the process's resource usage.
func (p *Process) Usage() (Usage, error) { return UsageOf(p.PID()) }

// UsageOf returns the resource usage of a process. The CPU time comes from the scheduler's nanosecond clock,
// because the ticks in /proc are too coarse for an idle process.
func UsageOf(pid int) (Usage, error) {
	const schedulerClock = 2 // CPUCLOCK_SCHED; the clock ID is built as in clock_getcpuclockid(3)
	var cpu unix.Timespec
	if err := unix.ClockGettime(int32(^pid<<3|schedulerClock), &cpu); err != nil {
		return Usage{}, fmt.Errorf("reading the CPU time of process %d: %w", pid, err)
	}
	text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return Usage{}, err
	}
	bytesOf := func(field string) (kib int64) {
		_, rest, _ := strings.Cut(string(text), field)
		_, _ = fmt.Sscan(rest, &kib) // a process that has exited reports no memory
		return kib << 10
	}
	return Usage{CPU: time.Duration(cpu.Nano()), RSS: bytesOf("\nVmRSS:"), Anonymous: bytesOf("\nRssAnon:"), PeakRSS: bytesOf("\nVmHWM:")}, nil
}

// DeviceOf returns the name of the block device that holds dir. If that device is a partition, it returns the
// whole disk.
func DeviceOf(dir string) (string, error) {
	var st syscall.Stat_t
	if err := syscall.Stat(dir, &st); err != nil {
		return "", &os.PathError{Op: "stat", Path: dir, Err: err}
	}
	link, err := filepath.EvalSymlinks(fmt.Sprintf("/sys/dev/block/%d:%d", unix.Major(uint64(st.Dev)), unix.Minor(uint64(st.Dev))))
	if err != nil {
		return "", fmt.Errorf("%s is not on a block device: %w", dir, err)
	}
	if _, err := os.Stat(filepath.Join(link, "partition")); err == nil {
		link = filepath.Dir(link)
	}
	return filepath.Base(link), nil
}
