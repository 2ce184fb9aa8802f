package datadir

import (
	"testing"
)

func TestIsOnVolume(t *testing.T) {
	const mounts = "overlay / overlay rw 0 0\n/dev/sda1 /data ext4 rw 0 0\n/dev/sda1 /my\\040data ext4 rw 0 0\n/dev/sda1 /own/cistern.toml ext4 ro 0 0\n"
	for dir, want := range map[string]bool{"/data": true, "/data/cistern-data": true, "/my data/x": true, "/database": false, "/own": false, "/": false} {
		if got := isOnVolume(dir, mounts); got != want {
			t.Errorf("%s: got %t, want %t", dir, got, want)
		}
	}
}
