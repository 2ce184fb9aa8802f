package process

import (
	"math"
	"os"
	"runtime"

	"golang.org/x/sys/unix"
)

// cpuSeconds returns the processor time of this process.
func cpuSeconds() float64 {
	var u unix.Rusage
	if unix.Getrusage(unix.RUSAGE_SELF, &u) != nil {
		return 0
	}
	return float64(u.Utime.Nano()+u.Stime.Nano()) / 1e9
}

// UnmapProgram removes the pages of the program file from the resident memory, since many were only needed for the start or
// for a burst. They stay in the page cache until the system needs the memory, and return when they are used. Errors are ignored.
func UnmapProgram() {
	maps, _ := os.ReadFile("/proc/self/smaps")
	code, _, _, _ := runtime.Caller(0)
	for _, r := range cleanMappings(string(maps), code) {
		unix.Syscall(unix.SYS_MADVISE, r.start, r.end-r.start, unix.MADV_DONTNEED)
	}
}

// totalMemory returns the computer's memory in bytes, or math.MaxUint64 if that is not known.
func totalMemory() uint64 {
	var info unix.Sysinfo_t
	if unix.Sysinfo(&info) != nil {
		return math.MaxUint64
	}
	return uint64(info.Totalram) * uint64(info.Unit)
}
