// Package process manages the gateway's process as the operating system sees it: its memory and CPU time, its
// notifications to the service manager, the watchdog that kills it when it is stuck, and restarts.
package process

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"syscall"

	"cistern/agent/api"
)

// Status returns the memory usage and CPU time of this process.
func Status() api.Process {
	rss, anonymous := residentBytes()
	return api.Process{
		PID:            os.Getpid(),
		RSSBytes:       rss,
		AnonymousBytes: anonymous,
		HeapBytes:      int64(readMetric("/memory/classes/heap/objects:bytes")),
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

// ErrRestart is returned by a component when the gateway has to restart: because of a board event, a new site
// config, or a change of site.
var ErrRestart = errors.New("the gateway has to start again")

// Restart re-executes the current binary. It returns only if that fails.
func Restart() error {
	executable, err := os.Executable()
	if err != nil {
		return err
	}
	return syscall.Exec(executable, os.Args, os.Environ())
}

// InContainer reports whether the gateway runs in a dedicated container, meaning that it runs from our image
// or as PID 1. Markers such as /.dockerenv are ignored, because development and CI containers have them too.
func InContainer() bool { return os.Getenv("CISTERN_CONTAINER") != "" || os.Getpid() == 1 }

// ShareCPU keeps a single-CPU host responsive during a long computation. Go would run the computing
// goroutine for 10 ms at a time without polling the network, and each message would be delayed several times.
// With a second thread, the kernel schedules the message first. That costs some throughput, so call it again
// with computing set to false afterward.
func ShareCPU(computing bool) {
	switch {
	case runtime.NumCPU() > 1:
	case computing:
		runtime.GOMAXPROCS(2)
	default:
		runtime.SetDefaultGOMAXPROCS()
	}
}
