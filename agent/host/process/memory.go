package process

import (
	"bytes"
	"io/fs"
	"math"
	"os"
	"path"
	"runtime"
	"runtime/debug"
	"runtime/metrics"
	"strconv"
	"strings"
	"sync/atomic"
	"time"
)

// gcPercent is the heap's growth between two collections (GOGC). With 128 clients at full speed, the peak RSS is
// 53 MiB. Go's default of 100 would save about a tenth of the CPU time, but take 61 MiB.
const gcPercent = 50

// LimitMemory sets up the garbage collector for a small host, and frees memory after bursts. It affects the whole
// process, and does nothing if GOMEMLIMIT or GOGC is set in the environment.
func LimitMemory() {
	if os.Getenv("GOMEMLIMIT") != "" || os.Getenv("GOGC") != "" {
		return
	}
	debug.SetGCPercent(gcPercent)
	// Close to the host's limit, frequent collections are better than being killed. The rest is for sockets and code.
	// A lower limit is no substitute for gcPercent: once the live heap reaches it, the collector runs continuously.
	debug.SetMemoryLimit(int64(min(hostMemory()/3*2, math.MaxInt64)))
	r := &releaser{above: releaseAbove}
	r.quiet = time.AfterFunc(math.MaxInt64, r.releaseIfQuiet)
	r.watchCollections()
}

// releaser returns the memory of a burst to the system. If the process allocates little afterward, Go holds on to
// it for minutes: only a collection frees garbage and the stacks of finished goroutines, and only allocations
// trigger one. After 10,000 clients have connected, that is 6 MiB.
type releaser struct {
	above     uint64        // releaseAbove, except in tests
	quiet     *time.Timer   // calls releaseIfQuiet
	allocated atomic.Uint64 // allocatedBytes when quiet was set
}

const (
	quietTime    = time.Second
	quietBytes   = 256 << 10 // a process is quiet if it allocates less in quietTime
	releaseAbove = 28 << 20  // a process whose runtime holds less may keep it
	minUnused    = 2 << 20   // less is not worth a collection
)

// watchCollections calls awaitQuiet now and after each collection. Every burst causes a collection, so an idle
// process needs no timer.
func (r *releaser) watchCollections() {
	r.awaitQuiet()
	type garbage struct{ _ [32]byte } // large enough not to share its allocation with a live object
	runtime.AddCleanup(new(garbage), (*releaser).watchCollections, r)
}

func (r *releaser) awaitQuiet() {
	r.allocated.Store(allocatedBytes())
	r.quiet.Reset(quietTime)
}

// releaseIfQuiet returns unused memory to the system, if the process is large and has become quiet.
func (r *releaser) releaseIfQuiet() {
	if allocatedBytes()-r.allocated.Load() >= quietBytes {
		r.awaitQuiet()
		return
	}
	total := readMetric("/memory/classes/total:bytes") - readMetric("/memory/classes/heap/released:bytes")
	heap := readMetric("/memory/classes/heap/objects:bytes") + readMetric("/memory/classes/heap/free:bytes")
	unused := int64(heap) - int64(readMetric("/gc/heap/live:bytes"))
	if total > r.above && unused >= minUnused {
		debug.FreeOSMemory()
	}
}

// readMetric returns the value of a metric of the Go runtime.
func readMetric(name string) uint64 {
	sample := []metrics.Sample{{Name: name}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}

func allocatedBytes() uint64 { return readMetric("/gc/heap/allocs:bytes") }

// bufferDivisor limits the memory for device messages to 1/bufferDivisor of the host's memory.
const bufferDivisor = 8

// DeviceMemory returns the memory budget for device messages in bytes, or 0 to use the MQTT server's default.
func DeviceMemory() int {
	ram := hostMemory()
	if ram == math.MaxUint64 { // unknown
		return 0
	}
	return int(min(ram/bufferDivisor, maxDeviceMemory))
}

const maxDeviceMemory = 64 << 20

// ConnectionMemory returns the memory budget for the state of device connections in bytes.
func ConnectionMemory() int {
	const otherUses = 32 << 20
	ram := max(hostMemory(), 2*otherUses)
	return int(min((ram-otherUses)/3*2, math.MaxInt32))
}

// hostMemory returns the memory that this process can use in bytes, or math.MaxUint64 if that is unknown.
func hostMemory() uint64 { return min(totalMemory(), cgroupMemory(os.DirFS("/"))) }

// cgroupMemory returns the lowest memory limit of this process's cgroup and its ancestors in bytes, or
// math.MaxUint64 if there is none. Such a limit comes from systemd's MemoryMax or from a container. A
// container may have only its own cgroup mounted, as the root.
func cgroupMemory(root fs.FS) uint64 {
	groups, _ := fs.ReadFile(root, "proc/self/cgroup")
	limit := uint64(math.MaxUint64)
	for _, version := range []struct{ label, mount, file string }{
		{"0::", "sys/fs/cgroup", "memory.max"},
		{":memory:", "sys/fs/cgroup/memory", "memory.limit_in_bytes"},
	} {
		_, group, _ := strings.Cut(string(groups), version.label)
		group, _, _ = strings.Cut(group, "\n")
		dir := version.mount
		for name := range strings.SplitSeq(group, "/") { // the first name is empty
			dir = path.Join(dir, name)
			text, _ := fs.ReadFile(root, path.Join(dir, version.file))
			if n, err := strconv.ParseUint(string(bytes.TrimSpace(text)), 10, 64); err == nil {
				limit = min(limit, n)
			}
		}
	}
	return limit
}
