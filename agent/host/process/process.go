// Package process is about the gateway's process as its system sees it: its memory and processor time, its messages to the
// service manager, the watchdog that ends it when it is stuck, and its restart.
package process

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"runtime/metrics"
	"syscall"

	"cistern/agent/api"
)

// Status returns the memory and processor time of this process.
func Status() api.Process {
	sample := []metrics.Sample{{Name: "/memory/classes/heap/objects:bytes"}}
	metrics.Read(sample)
	rss, anonymous := residentBytes()
	return api.Process{
		PID:            os.Getpid(),
		RSSBytes:       rss,
		AnonymousBytes: anonymous,
		HeapBytes:      int64(sample[0].Value.Uint64()),
		Goroutines:     runtime.NumGoroutine(),
		CPUSeconds:     cpuSeconds(),
	}
}

// residentBytes returns the RSS of this process and its anonymous part, or zeros if there is no /proc.
func residentBytes() (rss, anonymous int64) {
	statm, _ := os.ReadFile("/proc/self/statm")
	var size, resident, fileBacked int64 // pages
	if _, err := fmt.Sscan(string(statm), &size, &resident, &fileBacked); err != nil {
		return 0, 0
	}
	page := int64(os.Getpagesize())
	return resident * page, (resident - fileBacked) * page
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

// ShareProcessor is for a machine with one processor, while a goroutine computes for long. Go would let that goroutine run for 10 ms
// at a time without looking at the network, and each message would wait several times. With a second thread, the kernel lets the
// message go first. That costs some speed, so computing = false undoes it.
func ShareProcessor(computing bool) {
	switch {
	case runtime.NumCPU() > 1:
	case computing:
		runtime.GOMAXPROCS(2)
	default:
		runtime.SetDefaultGOMAXPROCS()
	}
}
