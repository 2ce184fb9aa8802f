package api

import (
	"testing"

	"cistern/bridge/status"
)

func TestSecondsLeft(t *testing.T) {
	up, backlog := status.Uplink{State: "up"}, Backlog{Records: 3600, OldestSeconds: 7500}
	for state, known := range map[string]bool{status.DrainActive: true, status.DrainPaused: false, status.DrainRetrying: false} {
		p := Partition{Backlog: backlog, PartitionDrain: status.PartitionDrain{State: state}}
		p.RecordsPerSecond = 100
		d := Document{Uplink: up, Streams: []Stream{{Partitions: []Partition{p}}}}
		d.Complete()
		if left := d.Streams[0].Partitions[0].SecondsLeft; (left != nil) != known {
			t.Errorf("%s: the time left is known: %t, want %t", state, left != nil, known)
		}
	}
}
