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

// Bounds on heap growth between two collections, in percent of the live heap. Halving the growth doubles the
// collector's work. Go's own memory limit puts no lower bound on the growth, so near that limit the collector
// runs continuously.
const (
	maxHeapGrowth = 100 // Go's default
	minHeapGrowth = 50  // above the limit
)

// heapLimit adjusts the heap growth (GOGC) to keep the process below a memory limit. If the live heap is too
// large for that, the growth is minHeapGrowth.
type heapLimit struct {
	bytes   uint64
	growth  int // as last set
	samples []metrics.Sample
	quiet   *time.Timer // calls releaseIfQuiet

	allocated atomic.Uint64 // allocatedBytes when quiet was set
}

// LimitMemory retunes the garbage collector after each collection to stay below limit, and frees memory after
// bursts. GOMEMLIMIT and GOGC in the environment take precedence. A limit of 0 means no limit.
func LimitMemory(limit int64) {
	if limit <= 0 || os.Getenv("GOMEMLIMIT") != "" || os.Getenv("GOGC") != "" {
		return
	}
	// Close to the host's limit, frequent collections are better than being killed. The rest is for sockets and code.
	debug.SetMemoryLimit(int64(min(hostMemory()/3*2, math.MaxInt64)))
	h := &heapLimit{bytes: uint64(limit), growth: maxHeapGrowth}
	for _, name := range []string{"/gc/heap/live:bytes", "/memory/classes/total:bytes",
		"/memory/classes/heap/released:bytes", "/memory/classes/heap/free:bytes", "/memory/classes/heap/objects:bytes"} {
		h.samples = append(h.samples, metrics.Sample{Name: name})
	}
	h.quiet = time.AfterFunc(math.MaxInt64, h.releaseIfQuiet)
	h.awaitQuiet()
	h.afterCollection()
}

// afterCollection calls adjust after the next collection, and after each one that follows.
func (h *heapLimit) afterCollection() {
	type garbage struct{ _ [32]byte }
	runtime.AddCleanup(new(garbage), func(h *heapLimit) {
		h.adjust()
		h.awaitQuiet()
		h.afterCollection()
	}, h)
}

// adjust recomputes the growth. It uses coarse steps, because each change briefly stops all goroutines.
func (h *heapLimit) adjust() {
	metrics.Read(h.samples)
	value := func(i int) uint64 { return h.samples[i].Value.Uint64() }
	live := value(0)
	others := value(1) - value(2) - value(3) - value(4)
	growth := heapGrowth(h.bytes, live, others) / 10 * 10
	if growth != h.growth {
		h.growth = growth
		debug.SetGCPercent(growth)
	}
}

// If the process allocates little after a burst, Go holds on to the burst's memory for minutes: only a
// collection frees garbage and the stacks of finished goroutines, and only allocations trigger one.
const (
	quietTime  = time.Second
	quietBytes = 256 << 10 // a process is quiet if it allocates less in quietTime
	minUnused  = 2 << 20   // less is not worth a collection
)

// readMetric returns the value of a metric of the Go runtime.
func readMetric(name string) uint64 {
	sample := []metrics.Sample{{Name: name}}
	metrics.Read(sample)
	return sample[0].Value.Uint64()
}

func allocatedBytes() uint64 { return readMetric("/gc/heap/allocs:bytes") }

func (h *heapLimit) awaitQuiet() {
	h.allocated.Store(allocatedBytes())
	h.quiet.Reset(quietTime)
}

// releaseIfQuiet returns unused memory to the system, if the process is above its limit and has become quiet.
func (h *heapLimit) releaseIfQuiet() {
	if allocatedBytes()-h.allocated.Load() >= quietBytes {
		h.awaitQuiet()
		return
	}
	total := readMetric("/memory/classes/total:bytes") - readMetric("/memory/classes/heap/released:bytes")
	heap := readMetric("/memory/classes/heap/objects:bytes") + readMetric("/memory/classes/heap/free:bytes")
	unused := int64(heap) - int64(readMetric("/gc/heap/live:bytes"))
	if total > h.bytes && unused >= minUnused {
		debug.FreeOSMemory()
	}
}

// heapGrowth returns the percentage by which the heap may grow between two collections. If possible, the sum
// of the live heap, the growth and the process's other memory stays below limit.
func heapGrowth(limit, live, others uint64) int {
	if live == 0 || live+others >= limit {
		return minHeapGrowth
	}
	headroom := (limit - live - others) * 100 / live
	return int(min(max(headroom, minHeapGrowth), maxHeapGrowth))
}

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
