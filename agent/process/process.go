// Package process is about the gateway's process as its system sees it: its memory and processor time, its messages to the
// service manager, the watchdogs that end it when it is stuck, and its restart.
package process

import (
	"bytes"
	"errors"
	"os"
	"runtime"
	"runtime/metrics"
	"strconv"
	"syscall"

	"cistern/agent/status"
)

// Status returns the memory and processor time of this process.
func Status() status.Process {
	sample := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
	metrics.Read(sample)
	return status.Process{
		PID:        os.Getpid(),
		RSSBytes:   residentBytes(),
		HeapBytes:  int64(sample[0].Value.Uint64()),
		Goroutines: runtime.NumGoroutine(),
		CPUSeconds: cpuSeconds(),
	}
}

// residentBytes returns the resident memory of this process, or 0 if there is no /proc.
func residentBytes() int64 {
	b, err := os.ReadFile("/proc/self/statm") // pages: size resident shared ...
	fields := bytes.Fields(b)
	if err != nil || len(fields) < 2 {
		return 0
	}
	pages, err := strconv.ParseInt(string(fields[1]), 10, 64)
	if err != nil {
		return 0
	}
	return pages * int64(os.Getpagesize())
}

// ErrRestart is the error of a part after which the gateway has to stop and start again: for an event of the board, new
// settings, or another site.
var ErrRestart = errors.New("the gateway has to start again")

// Restart executes this program again. It returns only if that fails.
func Restart() error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	return syscall.Exec(program, os.Args, os.Environ())
}

// InContainer reports whether the gateway has a container of its own: it runs from our image, or as process 1. Marks
// like /.dockerenv don't count, since containers for development and CI have them, too.
func InContainer() bool { return os.Getenv("CISTERN_CONTAINER") != "" || os.Getpid() == 1 }
