package api

import (
	"testing"

	"cistern/bridge/status"
)

// A gateway still has a cursor after another one has taken over the drain.
func TestDrains(t *testing.T) {
	d := &Document{Gateway: Gateway{Name: "a"}, Site: &Site{}}
	for drainer, want := range map[string]bool{"a": true, "b": false, "": false} {
		p := Partition{PartitionDrain: status.PartitionDrain{Cursor: 5}, Replication: Replication{Drainer: drainer}}
		if d.Drains(&p) != want {
			t.Errorf("drained by %q: got %t, want %t", drainer, !want, want)
		}
	}
}
