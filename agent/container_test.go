package agent

import (
	"math"
	"testing"
	"testing/fstest"
)

func TestIsOnVolume(t *testing.T) {
	const mounts = "overlay / overlay rw 0 0\n/dev/sda1 /data ext4 rw 0 0\n/dev/sda1 /my\\040data ext4 rw 0 0\n/dev/sda1 /own/cistern.toml ext4 ro 0 0\n"
	for dir, want := range map[string]bool{"/data": true, "/data/cistern-data": true, "/my data/x": true, "/database": false, "/own": false, "/": false} {
		if got := isOnVolume(dir, mounts); got != want {
			t.Errorf("%s: got %t, want %t", dir, got, want)
		}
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
