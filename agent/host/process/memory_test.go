package process

import (
	"math"
	"runtime"
	"testing"
	"testing/fstest"
	"time"

	"cistern/gossip/base/await"
)

// The garbage of a burst is freed when the process is quiet, unless the process is small.
func TestReleaseAfterBurst(t *testing.T) {
	collects := func(above uint64, quiet bool) bool {
		r := &releaser{above: above, quiet: time.NewTimer(time.Hour)}
		defer r.quiet.Stop()
		r.awaitQuiet()
		burst := make([]byte, 4*minUnused)
		runtime.KeepAlive(&burst)
		if quiet {
			r.awaitQuiet()
		}
		before := readMetric("/gc/cycles/forced:gc-cycles")
		r.releaseIfQuiet()
		return readMetric("/gc/cycles/forced:gc-cycles") > before
	}
	await.True(t, func() bool { return collects(1, true) }, "a collection")
	if collects(1, false) {
		t.Error("a collection during the burst")
	}
	if collects(1<<40, true) {
		t.Error("a collection in a small process")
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
