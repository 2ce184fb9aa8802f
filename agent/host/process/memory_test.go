package process

import (
	"math"
	"runtime"
	"testing"
	"testing/fstest"
	"time"

	"cistern/gossip/base/await"
)

// TestHeapGrowth: the growth is smaller near the limit, but never below minHeapGrowth.
func TestHeapGrowth(t *testing.T) {
	for _, c := range []struct{ limit, live, others, want uint64 }{
		{28 << 20, 4 << 20, 6 << 20, 100},
		{28 << 20, 12 << 20, 7 << 20, 75},
		{28 << 20, 18 << 20, 9 << 20, 50},
		{28 << 20, 70 << 20, 20 << 20, 50},
		{28 << 20, 0, 6 << 20, 50},
		{1 << 40, 1 << 30, 1 << 20, 100},
	} {
		if got := heapGrowth(c.limit, c.live, c.others); got != int(c.want) {
			t.Errorf("limit %d, live %d, others %d: got %d %%, want %d", c.limit, c.live, c.others, got, c.want)
		}
	}
}

// The garbage of a burst is freed when the process is quiet, unless the process is below its limit.
func TestReleaseAfterBurst(t *testing.T) {
	collects := func(limit uint64, quiet bool) bool {
		h := &heapLimit{bytes: limit, quiet: time.NewTimer(time.Hour)}
		defer h.quiet.Stop()
		h.awaitQuiet()
		burst := make([]byte, 4*minUnused)
		runtime.KeepAlive(&burst)
		if quiet {
			h.awaitQuiet()
		}
		before := readMetric("/gc/cycles/forced:gc-cycles")
		h.releaseIfQuiet()
		return readMetric("/gc/cycles/forced:gc-cycles") > before
	}
	await.True(t, func() bool { return collects(1, true) }, "a collection")
	if collects(1, false) {
		t.Error("a collection during the burst")
	}
	if collects(1<<40, true) {
		t.Error("a collection below the limit")
	}
}

func TestCgroupMemory(t *testing.T) {
	for _, c := range []struct {
		groups, file, limit string
		want                uint64
	}{
		{"0::/system.slice/cistern.service\n", "system.slice/cistern.service/memory.max", "64\n", 64},
		{"0::/\n", "memory.max", "64\n", 64},
		{"0::/docker/1\n", "memory.max", "64\n", 64},
		{"4:memory:/docker/1\n", "memory/memory.limit_in_bytes", "64\n", 64},
		{"0::/edge.slice/cistern.service\n", "edge.slice/memory.max", "64\n", 64},
		{"5:cpu:/\n4:memory:/system.slice/cistern.service\n0::/\n", "memory/system.slice/cistern.service/memory.limit_in_bytes", "64\n", 64},
		{"4:memory:/edge.slice/cistern.service\n", "memory/edge.slice/memory.limit_in_bytes", "64\n", 64},
		{"0::/\n", "memory.max", "max\n", math.MaxUint64},
	} {
		root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(c.groups)}, "sys/fs/cgroup/" + c.file: {Data: []byte(c.limit)}}
		if got := cgroupMemory(root); got != c.want {
			t.Errorf("%q with %s: got %d, want %d", c.groups, c.file, got, c.want)
		}
	}
}
