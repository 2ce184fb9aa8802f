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

func TestHaltedPartitionsHaveNoRate(t *testing.T) {
	for state, want := range map[string]float64{status.DrainActive: 30, status.DrainPaused: 10, status.DrainStopped: 10} {
		partition := func(state string, rate float64) Partition {
			return Partition{PartitionDrain: status.PartitionDrain{State: state, Throughput: status.Throughput{RecordsPerSecond: rate}}}
		}
		d := Document{Streams: []Stream{{Partitions: []Partition{partition(state, 20), partition(status.DrainActive, 10)}}}}
		d.Uplink.RecordsPerSecond = 30
		d.Complete()
		if got, own := d.Uplink.RecordsPerSecond, d.Streams[0].Partitions[0].RecordsPerSecond; got != want || own != want-10 {
			t.Errorf("%s: got %g/s in all and %g/s from the partition, want %g and %g", state, got, own, want, want-10)
		}
	}
}
